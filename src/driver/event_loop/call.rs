//! Requests from the API to the event loop.

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use crate::driver::apply::{Machine, ProposeAnswer, ReadAnswer};
use crate::driver::monitor::publisher::Publisher;
use crate::replica::event::{GroupNumber, LocalGroup};
use crate::state_machine::audit::SessionAudit;

/// A call of the API.
pub(crate) enum Call {
    Propose {
        group: GroupNumber,
        data: Bytes,
        answer: ProposeAnswer,
        permits: Permits,
    },
    Read {
        group: GroupNumber,
        query: Bytes,
        answer: ReadAnswer,
        permits: Permits,
    },
    Join(Box<Join>),
    HandOver {
        group: GroupNumber,
    },
    ShutDown,
    /// Stops immediately: the node was dropped, or its shutdown timed out.
    Abort,
}

/// Admission permits that a call holds until the core has processed it.
pub(crate) type Permits = [OwnedSemaphorePermit; 2];

/// A group to be hosted.
pub(crate) struct Join {
    pub(crate) group: GroupNumber,
    pub(crate) name: String,
    pub(crate) local: Option<Box<LocalGroup>>,
    pub(crate) applied: u64,
    pub(crate) audit: Option<SessionAudit>,
    pub(crate) machine: Machine,
    pub(crate) status: Publisher,
}
