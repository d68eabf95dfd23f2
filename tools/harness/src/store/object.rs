//! An entry of a store's listing.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};

/// What is escaped where an object's name or a directory is part of a URL.
pub(super) const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');

/// An object in a [`TestStore`](crate::TestStore).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredObject {
    /// Its name below the store's URL.
    pub name: String,
    /// Its size.
    pub bytes: u64,
}
