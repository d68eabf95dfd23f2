//! The HTTP status of each error of a call. Those of reads and writes have no wildcard, so that a new one needs a
//! decision here.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};

#[cfg(feature = "node")]
use crate::KvClientError;
use crate::admin::{AdminError, BootstrapError};
use crate::busy::BusyCause;
use crate::state_machine::applier::without_panic_text;
use crate::{GroupError, JoinError, ProposeError, ReadError, TypedError};

/// A failed request. Return it from a handler, in which `?` then converts the errors of every client.
///
/// | Status | Errors | Did a write take effect? |
/// |---|---|---|
/// | 400 | `BadSessionRequest`, `Codec`, `Query`, `Invalid` | No |
/// | 404 | A [hosted](crate::admin::Hosted::get) group that does not exist | No |
/// | 409 | `SessionGone`, `Superseded`, `SequenceReused`, `OtherGroup` | Not this attempt |
/// | 412 | `Conflict`, `VersionTooLow` | No |
/// | 413 | `ProposalTooLarge` | No |
/// | 500 | `AnswerLost` | Yes, so it must not be repeated |
/// | 500 | `WrongMachine` | Possibly |
/// | 500 | `Query`, if the query panicked | No |
/// | 503 | `NotLeader`, `Busy`, `Stopped`, `ShuttingDown`, `Unreadable`, an empty [slot](super::ClientSlot) | No |
/// | 504 | `Unknown` | Possibly |
/// | 507 | `StateFull` | No |
///
/// An error of [`Admin`](crate::Admin) is 400 for an invalid argument, 404 for a missing group, 409 for a group that differs
/// from the request, 504 without an answer from ZooKeeper, and otherwise 500.
///
/// The response is the message as one line of plain text, without the text of a state machine's panic. It has
/// `Retry-After` for `Busy` and for an empty slot. For another format, build your own from [`status`](Self::status) and `to_string`.
///
/// The status describes one call, and says nothing about an earlier attempt of the same request. A handler that makes
/// several writes must not report a refusal once one has succeeded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct HttpError {
    status: StatusCode,
    message: String,
    busy_cause: Option<BusyCause>,
    is_starting: bool,
}

impl HttpError {
    /// Returns an error of the service's own.
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), busy_cause: None, is_starting: false }
    }

    /// Returns the status of the response.
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// Replaces the status of the response.
    #[must_use]
    pub fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Returns the cause if the call failed with `Busy`.
    pub fn busy_cause(&self) -> Option<BusyCause> {
        self.busy_cause
    }

    /// `error` makes the call's error from the cause of the stop.
    fn stopped<E: ToString>(error: impl FnOnce(GroupError) -> E, cause: GroupError) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error(cause.for_clients()).to_string())
    }

    pub(super) fn starting() -> Self {
        let message = "node is starting; try again later, or use another node";
        Self { is_starting: true, ..Self::new(StatusCode::SERVICE_UNAVAILABLE, message) }
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let retry = (self.is_starting || self.busy_cause.is_some()).then_some([(header::RETRY_AFTER, "1")]);
        (self.status, retry, self.message + "\n").into_response()
    }
}

impl From<ProposeError> for HttpError {
    fn from(error: ProposeError) -> Self {
        let status = match error {
            ProposeError::Stopped(cause) => return Self::stopped(ProposeError::Stopped, cause),
            ProposeError::Unknown => StatusCode::GATEWAY_TIMEOUT,
            ProposeError::NotLeader { .. } | ProposeError::Busy { .. } | ProposeError::ShuttingDown => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            ProposeError::SessionGone { .. }
            | ProposeError::Superseded { .. }
            | ProposeError::SequenceReused { .. }
            | ProposeError::OtherGroup { .. } => StatusCode::CONFLICT,
            ProposeError::VersionTooLow { .. } => StatusCode::PRECONDITION_FAILED,
            ProposeError::BadSessionRequest { .. } => StatusCode::BAD_REQUEST,
            ProposeError::ProposalTooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
        };
        Self { busy_cause: error.busy_cause(), ..Self::new(status, error.to_string()) }
    }
}

impl From<ReadError> for HttpError {
    fn from(error: ReadError) -> Self {
        let status = match &error {
            ReadError::Stopped(cause) => return Self::stopped(ReadError::Stopped, cause.clone()),
            ReadError::NotLeader { .. }
            | ReadError::Busy { .. }
            | ReadError::Unreadable { .. }
            | ReadError::ShuttingDown => StatusCode::SERVICE_UNAVAILABLE,
            ReadError::Query { message } => match without_panic_text(message) {
                Some(message) => return Self::new(StatusCode::INTERNAL_SERVER_ERROR, message),
                None => StatusCode::BAD_REQUEST,
            },
        };
        Self { busy_cause: error.busy_cause(), ..Self::new(status, error.to_string()) }
    }
}

impl From<TypedError> for HttpError {
    fn from(error: TypedError) -> Self {
        let status = match error {
            TypedError::Propose(error) => return error.into(),
            TypedError::Read(error) => return error.into(),
            TypedError::Remote { is_retryable: true, .. } => StatusCode::SERVICE_UNAVAILABLE,
            TypedError::Codec(_) | TypedError::Remote { .. } => StatusCode::BAD_REQUEST,
            TypedError::AnswerLost { .. } | TypedError::WrongMachine { .. } => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.to_string())
    }
}

impl From<JoinError> for HttpError {
    fn from(error: JoinError) -> Self {
        let status = if error.is_not_found() { StatusCode::NOT_FOUND } else { StatusCode::SERVICE_UNAVAILABLE };
        Self::new(status, error.for_clients())
    }
}

impl From<AdminError> for HttpError {
    fn from(error: AdminError) -> Self {
        let status = match error {
            AdminError::Name { .. } | AdminError::Api { .. } | AdminError::NodeId { .. } | AdminError::Limit { .. } => {
                StatusCode::BAD_REQUEST
            }
            AdminError::NoSuchGroup { .. } | AdminError::Deleted { .. } => StatusCode::NOT_FOUND,
            AdminError::OtherGroup { .. } | AdminError::Conflict { .. } => StatusCode::CONFLICT,
            AdminError::NoAnswer { .. } => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.to_string())
    }
}

impl From<BootstrapError> for HttpError {
    fn from(error: BootstrapError) -> Self {
        use BootstrapError::*;
        let status = match error {
            Name { .. } | Api { .. } | Voters { .. } | Priorities { .. } | Limit { .. } => StatusCode::BAD_REQUEST,
            OtherApi { .. }
            | OtherVoters { .. }
            | OtherPriorities { .. }
            | NoPriorities { .. }
            | OtherLimits { .. }
            | OtherStore { .. } => StatusCode::CONFLICT,
            NoAnswer { .. } => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.to_string())
    }
}

#[cfg(feature = "node")]
impl From<KvClientError> for HttpError {
    fn from(error: KvClientError) -> Self {
        let status = match error {
            KvClientError::Propose(error) => return error.into(),
            KvClientError::Read(error) => return error.into(),
            KvClientError::Conflict { .. } => StatusCode::PRECONDITION_FAILED,
            KvClientError::StateFull { .. } => StatusCode::INSUFFICIENT_STORAGE,
            KvClientError::Invalid { .. } => StatusCode::BAD_REQUEST,
            KvClientError::WrongMachine => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.to_string())
    }
}
