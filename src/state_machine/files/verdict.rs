//! Tells a copy that is corrupt from one that could not be checked.

use std::error::Error as StdError;
use std::io;

use rustix::io::Errno;

use super::Error;

/// Engines in C++ pass these on only as text.
const SHORTAGES: [Errno; 5] = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOSPC, Errno::DQUOT];

/// The error of a [`verify_copy`](crate::durable::DurableStateMachine::verify_copy) that could not complete its check.
///
/// It says nothing about the copy, so no state counts as corrupt because of it.
#[derive(Debug, thiserror::Error)]
#[error("could not check the copy")]
#[non_exhaustive]
pub struct CouldNotCheck {
    source: Error,
}

impl CouldNotCheck {
    /// Wraps the cause, such as the engine's I/O error.
    pub fn new(cause: impl Into<Error>) -> Self {
        Self { source: cause.into() }
    }
}

/// Whether the error of a verification says that the copy is corrupt.
pub(super) fn is_corruption(error: &(dyn StdError + 'static)) -> bool {
    !std::iter::successors(Some(error), |error| cause_of(*error)).any(is_host_fault)
}

fn cause_of<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a (dyn StdError + 'static)> {
    // The `source` of an `io::Error` skips the error that it wraps.
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(wrapped) => Some(wrapped),
        None => error.source(),
    }
}

fn is_host_fault(error: &(dyn StdError + 'static)) -> bool {
    use io::ErrorKind::{InvalidData, InvalidInput, NotFound, Other, UnexpectedEof};
    let may_concern_the_copy = |kind| matches!(kind, InvalidData | InvalidInput | NotFound | Other | UnexpectedEof);
    error.is::<CouldNotCheck>()
        || error.downcast_ref::<io::Error>().is_some_and(|error| !may_concern_the_copy(error.kind()))
        || names_a_shortage(&error.to_string())
}

fn names_a_shortage(message: &str) -> bool {
    SHORTAGES.iter().any(|shortage| {
        let text = shortage.to_string();
        let description = text.split(" (os error").next().unwrap_or(&text);
        message.contains(description)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_that_may_concern_the_copy_is_corruption() {
        let descriptors = io::Error::from(Errno::MFILE);
        let unchecked: [Error; 6] = [
            CouldNotCheck::new("IO error: lock held").into(),
            io::Error::other(CouldNotCheck::new("timed out")).into(),
            io::Error::from(io::ErrorKind::PermissionDenied).into(),
            format!("IO error: While open a file for random read: 000012.sst: {descriptors}").into(),
            io::Error::other("IO error: While appending to file: LOG: No space left on device").into(),
            descriptors.into(),
        ];
        for error in &unchecked {
            assert!(!is_corruption(&**error), "{error}");
        }
        let corrupt: [Error; 4] = [
            "Corruption: block checksum mismatch".into(),
            io::Error::other("bad page").into(),
            io::Error::from(Errno::NOENT).into(),
            io::Error::from(io::ErrorKind::UnexpectedEof).into(),
        ];
        for error in &corrupt {
            assert!(is_corruption(&**error), "{error}");
        }
    }
}
