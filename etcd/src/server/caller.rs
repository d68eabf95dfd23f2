//! Who makes a call, and what they may do.

use std::future::Future;
use std::sync::Arc;

use http::request::Parts;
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
}

impl Caller {
    pub(super) fn new(replica: Arc<Replica>, request: &Parts) -> Self {
        let is_set = |name: &str| request.headers.get(name).is_some_and(|value| value == "true");
        let needs_leader = is_set("hasleader") || is_set("grpc-metadata-hasleader");
        let account = replica.response_memory.account(request.extensions.get());
        Self { replica, account, access: request.extensions.get().copied().unwrap_or_default(), needs_leader }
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
        self.replica.commit(command).await
    }

    /// Like [`propose`](Self::propose), for a command whose answer may contain keys.
    pub(super) async fn write(&self, command: Command) -> Result<Reply<Answer>, Status> {
        self.check_write()?;
        let memory = match answer::bytes_max(&command) {
            ..=SMALL_BYTES_MAX => None,
            bytes => Some(self.reserve(Class::Ordinary, bytes).await?),
        };
        Ok(Reply { message: self.replica.commit(command).await?, memory })
    }

    /// Waits for memory for a response. A write must have it before it is proposed.
    pub(super) async fn reserve(&self, class: Class, bytes: usize) -> Result<Reservation, Status> {
        self.account.reserve(class, bytes, self.replica.config.request_timeout).await.ok_or_else(errors::busy)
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
