//! Runs reads whose responses have an unknown size, with rising limits.

use tonic::Status;

use super::caller::Caller;
use super::errors;
use super::memory::{Class, Reply, ORDINARY_BYTES_MAX, SMALL_BYTES_MAX};
use super::replica::Lane;
use crate::store::{Reader, StoreError};

/// The limit on the response of one attempt.
#[derive(Clone, Copy)]
pub(super) enum Limit {
    /// A larger response gets another attempt.
    Provisional(usize),
    /// The node's response limit.
    Final(usize),
}

/// Tries `read` in each class of response memory until its response fits.
///
/// A read of one key runs inline, since it costs less than a handoff to another thread.
pub(super) async fn read<T, F>(caller: &Caller, is_one_key: bool, mut read: F) -> Result<Reply<T>, Status>
where
    T: Send + 'static,
    F: Fn(&Reader, Limit) -> Result<T, StoreError> + Send + 'static,
{
    let (replica, bytes_max) = (&caller.replica, caller.replica.config.response_bytes_max);
    // A small attempt at a range repeats its scan, which pays only if it can avoid a wait.
    let mut class =
        if is_one_key || !caller.account.has_room(Class::Ordinary) { Class::Small } else { Class::Ordinary };
    loop {
        let (bytes, lane, next) = match class {
            Class::Small => (SMALL_BYTES_MAX.min(bytes_max), Lane::OrdinaryRead, Class::Ordinary),
            Class::Ordinary => (ORDINARY_BYTES_MAX.min(bytes_max), Lane::OrdinaryRead, Class::Large),
            _ => (bytes_max, Lane::LargeRead, class),
        };
        let limit = if bytes < bytes_max { Limit::Provisional(bytes) } else { Limit::Final(bytes) };
        let memory = if class == Class::Small { None } else { Some(caller.reserve(class, bytes).await?) };
        let result;
        (result, read) = if is_one_key && class != Class::Large {
            (read(&replica.reader, limit), read)
        } else {
            replica.run(lane, move |reader| (read(reader, limit), read)).await?
        };
        match (result, limit) {
            (Ok(message), _) => return Ok(Reply { message, memory }),
            (Err(StoreError::ResponseTooLarge { .. }), Limit::Provisional(_)) => class = next,
            (Err(error @ StoreError::ResponseTooLarge { .. }), Limit::Final(_)) => {
                let remedy = "A range with a limit is read in pages, and --response-bytes raises the node's limit";
                return Err(Status::new(error.code(), format!("{error}. {remedy}")));
            }
            (Err(error), _) => return Err(errors::of_store(error)),
        }
    }
}
