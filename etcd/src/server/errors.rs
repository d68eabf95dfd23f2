//! etcd's error codes and texts. Clients compare the texts, so they cannot carry details.

use tonic::{Code, Status};

use crate::store::StoreError;
use crate::{BackendError, ProposalError};

const TOO_LARGE: &str = "etcdserver: request is too large";
const NO_LEADER: &str = "etcdserver: no leader";
const TIMED_OUT: &str = "etcdserver: request timed out";
const STOPPED: &str = "etcdserver: server stopped";

pub(super) fn too_large() -> Status {
    Status::invalid_argument(TOO_LARGE)
}

pub(super) fn busy() -> Status {
    busy_because("overloaded")
}

fn busy_because(cause: &str) -> Status {
    let mut status = Status::resource_exhausted("etcdserver: too many requests");
    if let Ok(cause) = cause.parse() {
        status.metadata_mut().insert("bequest-busy-cause", cause);
    }
    status
}

pub(super) fn no_leader() -> Status {
    Status::unavailable(NO_LEADER)
}

pub(super) fn timed_out() -> Status {
    Status::unavailable(TIMED_OUT)
}

pub(super) fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

pub(super) fn stopped() -> Status {
    Status::unavailable(STOPPED)
}

/// A write had no effect because this node is starting or stopping. On this text alone, etcd's Go client repeats a
/// write at its next endpoint.
pub(super) fn try_another_node() -> Status {
    Status::unavailable("there is no connection available")
}

pub(super) fn permission_denied() -> Status {
    Status::permission_denied("etcdserver: permission denied")
}

pub(super) fn invalid_token() -> Status {
    Status::unauthenticated("etcdserver: invalid auth token")
}

/// The store answered a command with the answer to another kind of command.
pub(super) fn mismatched_answer() -> Status {
    Status::internal("the store's answer does not match the request")
}

/// Whether a limit on size or load caused the failure.
pub(super) fn is_refusal(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted || status.message() == TOO_LARGE
}

/// Whether the request asks for more than a limit that etcd does not have allows. Unlike load, that does not pass.
pub(super) fn exceeds_own_limit(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted && status.message().starts_with("bequest: ")
}

pub(super) fn is_no_leader(status: &Status) -> bool {
    status.message() == NO_LEADER
}

/// Whether a client may conclude from the error that its call had no effect.
///
/// A call of several steps must not pass on such an error once an earlier step has had an effect, or a later one may.
pub(super) fn denies_effect(status: &Status) -> bool {
    !matches!(status.code(), Code::DeadlineExceeded | Code::Unknown | Code::Internal)
        && !matches!(status.message(), TIMED_OUT | STOPPED)
}

pub(super) fn of_store(error: StoreError) -> Status {
    Status::new(error.code(), error.to_string())
}

pub(super) fn of_proposal(error: ProposalError) -> Status {
    match (error.kind, error.busy_cause) {
        (BackendError::Stopped, _) => try_another_node(),
        (BackendError::Busy, Some(cause)) => busy_because(cause),
        (kind, _) => of_backend(kind),
    }
}

pub(super) fn of_backend(error: BackendError) -> Status {
    match error {
        BackendError::NoLeader => no_leader(),
        BackendError::Busy => busy(),
        BackendError::TooLarge => too_large(),
        BackendError::Full => of_store(StoreError::NoSpace),
        BackendError::Unknown | BackendError::TimedOut => timed_out(),
        BackendError::BadTransferee => Status::failed_precondition("etcdserver: bad leader transferee"),
        BackendError::Stopped => stopped(),
    }
}
