//! Access to the object store that holds a group's snapshots and older log.
//!
//! The protocol code only returns [`Request`]s and receives [`Reply`]s. It assumes that a stored object can be read at
//! once, and nothing about order: a request that failed may still take effect at any later time.

#[cfg(feature = "object-store")]
mod client;
mod location;

#[cfg(all(feature = "object-store", fuzzing))]
pub use self::client::fuzz_documents;
#[cfg(feature = "object-store")]
pub use self::client::{Client, ClientError, Settings, Traffic};
pub use self::location::{Location, LocationError, URL_BYTES_MAX};
use crate::format::pack::{ObjectName, Pack};
use crate::format::record::Uuid;

/// The number of objects in one [`Request::Delete`], which is S3's limit.
pub const DELETE_NAMES_MAX: usize = 1_000;

/// A request to a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Writes an object durably, reads it back and verifies it. It may be repeated with the same contents.
    Put(ObjectName, Pack),
    /// Reads and verifies an object.
    Get(ObjectName),
    /// Begins to read an object, to test that it exists and may be read.
    Peek(ObjectName),
    /// Lists the objects of a group.
    List(Uuid),
    /// Deletes these objects, if they exist.
    Delete(Vec<ObjectName>),
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A `Put`, `Peek` or `Delete` has succeeded.
    Done,
    /// The object that a `Get` asked for.
    Pack(Pack),
    /// The store works, and has no such object.
    Missing,
    /// The store returned other bytes than were written.
    Corrupt(String),
    /// The result of a `List`, without names that no writer of this format uses.
    Names(Vec<ObjectName>),
    /// The store has refused a `Put` because it has no space left, or because of a quota.
    Full(String),
    /// The store did not answer, or refused. The outcome is unknown.
    Failed(String),
}
