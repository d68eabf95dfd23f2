//! The output of the reader, the writer and the archive.

use crate::zk::keeper::Request;

/// A request for the caller to send. The caller returns the tag with the outcome.
#[derive(Clone, Debug)]
pub struct Ask {
    /// Unique among the requests of the component that issued it.
    pub tag: u64,
    /// The request.
    pub request: Request,
}
