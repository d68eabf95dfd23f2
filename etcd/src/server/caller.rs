//! Who makes a call, and what they may do.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use tokio::time::Instant;
use tonic::Status;

use super::budget::Charge;
use super::memory::{Account, Class, Reply, Reservation, SMALL_BYTES_MAX};
use super::replica::Replica;
use super::{answer, errors};
use crate::store::{Answer, Command};

/// What a caller may do. A layer around the router sets it as a request extension; without one, all is allowed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Access {
    /// Reads and watches. Other calls fail with PermissionDenied.
    ReadOnly,
    /// All calls.
    #[default]
    ReadWrite,
}

#[derive(Clone)]
pub(super) struct Caller {
    pub(super) replica: Arc<Replica>,
    pub(super) account: Arc<Account>,
    access: Access,
    needs_leader: bool,
    /// Cleared for work that must be done even if the client has left.
    pub(super) deadline: Option<Instant>,
}

impl Caller {
    pub(super) fn new(replica: Arc<Replica>, request: &Parts) -> Self {
        let is_set = |name: &str| request.headers.get(name).is_some_and(|value| value == "true");
        let needs_leader = is_set("hasleader") || is_set("grpc-metadata-hasleader");
        let account = replica.response_memory.account(request.extensions.get());
        let timeout = request.headers.get("grpc-timeout").and_then(|value| parse_timeout(value.as_bytes()));
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        Self { replica, account, deadline, access: request.extensions.get().copied().unwrap_or_default(), needs_leader }
    }

    pub(super) fn check_write(&self) -> Result<(), Status> {
        match self.access {
            Access::ReadWrite => Ok(()),
            Access::ReadOnly => Err(errors::permission_denied()),
        }
    }

    pub(super) fn check_leader(&self) -> Result<(), Status> {
        if self.needs_leader && self.replica.health.is_leader_overdue() {
            return Err(errors::no_leader());
        }
        Ok(())
    }

    pub(super) async fn propose(&self, command: Command) -> Result<Answer, Status> {
        self.check_write()?;
        self.replica.commit(command, Arc::as_ptr(&self.account).addr() as u64, self.deadline).await
    }

    /// Like [`propose`](Self::propose), for a command whose answer may contain keys.
    pub(super) async fn write(&self, command: Command) -> Result<Reply<Answer>, Status> {
        self.check_write()?;
        let memory = match answer::bytes_max(&command) {
            ..=SMALL_BYTES_MAX => None,
            bytes => Some(self.reserve(Class::Ordinary, bytes).await?),
        };
        Ok(Reply { message: self.propose(command).await?, memory })
    }

    /// Waits for memory for a response. A write must have it before it is proposed.
    pub(super) async fn reserve(&self, class: Class, bytes: usize) -> Result<Reservation, Status> {
        let left = self.deadline.map_or(Duration::MAX, |deadline| deadline.duration_since(Instant::now()));
        let reservation = self.account.reserve(class, bytes, left.min(self.replica.config.request_timeout)).await;
        reservation.ok_or_else(|| self.replica.overloaded())
    }

    /// Counts the call as a stream until the charge is dropped.
    pub(super) fn admit_stream(&self) -> Result<Charge, Status> {
        self.replica.streams.charge(1).ok_or_else(|| {
            Status::resource_exhausted(format!(
                "too many streams and lock waiters on this node: limit={}; share streams, or use another node",
                self.replica.config.streams_max
            ))
        })
    }

    /// Completes, with the reason, when this caller's stream or open-ended wait must end.
    pub(super) fn interruption(&self) -> impl Future<Output = Status> + Send + 'static {
        self.replica.health.interruption(self.needs_leader)
    }
}

/// Parses gRPC's timeout: up to eight digits and a unit. The server's own timeout applies if it is malformed.
fn parse_timeout(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    let digits = Some(digits).filter(|digits| digits.len() <= 8 && digits.iter().all(u8::is_ascii_digit))?;
    let count: u64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_secs(count * 3600),
        b'M' => Duration::from_secs(count * 60),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn timeouts_are_read_as_a_client_writes_them() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..1_000 {
            let (timeout, mut request) =
                (Duration::from_nanos(random.random::<u64>() >> random.random_range(0..64)), tonic::Request::new(()));
            request.set_timeout(timeout);
            let parsed = request.metadata().get("grpc-timeout").and_then(|value| parse_timeout(value.as_bytes()));
            assert!(parsed.is_some_and(|parsed| timeout - parsed <= timeout / 10_000), "{timeout:?} {parsed:?}");
        }
        for malformed in ["", "S", "5", "+5S", "-5S", "5s", "1.5S", "123456789S", "5é"] {
            assert_eq!(parse_timeout(malformed.as_bytes()), None, "{malformed}");
        }
    }
}
