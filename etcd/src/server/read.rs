//! Runs reads, each of which reserves its memory once the index has given its size, and before it loads any value.

use std::sync::Arc;

use tonic::Status;

use super::caller::Caller;
use super::errors;
use super::lane::Lane;
use super::memory::{Account, Purpose, Reply, Reservation};
use super::wire::Wire;
use crate::store::{Allowance, Fit, Reader, StoreError};

/// A read whose response exceeds this starts again in [`Lane::LargeRead`].
const ORDINARY_BYTES_MAX: usize = 4 << 20;

struct Attempt<F> {
    read: F,
    account: Arc<Account>,
    wire: Wire,
    memory: Option<Reservation>,
}

impl<T, F: Fn(&Reader, Allowance<'_>) -> Result<Fit<T>, StoreError>> Attempt<F> {
    fn run(&mut self, reader: &Reader, bytes_max: usize, shortens: bool) -> Result<Fit<T>, StoreError> {
        let reserve = &mut |size| {
            let bytes = self.wire.encoded_bytes(size);
            self.memory.as_mut().is_some_and(|memory| memory.stretch(bytes))
                || self.account.try_reserve(Purpose::Read, bytes).map(|memory| self.memory = Some(memory)).is_some()
        };
        (self.read)(reader, Allowance { bytes_max, shortens, reserve })
    }
}

/// Repeats `read` until it has the memory for its response. It waits without any.
///
/// A read of one key runs inline, since it costs less than a handoff to another thread.
pub(super) async fn read<T, F>(caller: &Caller, is_one_key: bool, read: F) -> Result<Reply<T>, Status>
where
    T: Send + 'static,
    F: Fn(&Reader, Allowance<'_>) -> Result<Fit<T>, StoreError> + Send + 'static,
{
    let replica = &caller.replica;
    let node_bytes_max = caller.replica.config.response_bytes_max;
    let mut attempt = Attempt { read, account: caller.account.clone(), wire: caller.wire, memory: None };
    let mut lane = Lane::OrdinaryRead;
    let mut limit = ORDINARY_BYTES_MAX.min(node_bytes_max);
    loop {
        let is_final = limit == node_bytes_max;
        let result;
        (result, attempt) = if is_one_key && limit <= ORDINARY_BYTES_MAX {
            (attempt.run(&replica.reader, limit, is_final), attempt)
        } else {
            let _share = caller.account.enter(lane).await;
            let work = move |reader: &Reader, permit| {
                let result = attempt.run(reader, limit, is_final);
                if let (Lane::LargeRead, Some(memory)) = (lane, &mut attempt.memory) {
                    memory.lane = Some(permit);
                }
                (result, attempt)
            };
            replica.run_holding(lane, work).await?
        };
        let memory = attempt.memory.take().filter(|_| matches!(result, Ok(Fit::Built(_))));
        match (result, memory) {
            (Ok(Fit::Built(message)), Some(memory)) => return Ok(Reply { message, memory }),
            (Ok(Fit::Built(message)), None) => return Ok(Reply { message, memory: caller.reserve_read(0).await? }),
            (Ok(Fit::Needs(size)), _) => {
                attempt.memory = Some(caller.reserve_read(caller.wire.encoded_bytes(size)).await?);
            }
            (Err(StoreError::ResponseTooLarge { .. }), _) if !is_final => {
                lane = Lane::LargeRead;
                limit = node_bytes_max;
            }
            (Err(error @ StoreError::ResponseTooLarge { bytes_max }), _) if bytes_max == limit => {
                let remedy = "A range with a limit is read in pages, and --response-bytes raises the node's limit";
                return Err(Status::new(error.code(), format!("{error}. {remedy}")));
            }
            (Err(error), _) => return Err(errors::of_store(error)),
        }
    }
}
