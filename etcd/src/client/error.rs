//! The client's errors.

use tonic::{Code, Status};

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting or an argument is invalid. Nothing was sent.
    #[error("{problem}")]
    Invalid {
        /// What is wrong, and the remedy.
        problem: String,
    },
    /// No endpoint answered within the timeout. No key was changed.
    #[error("no endpoint answered: {causes}; check that a node of an etcd group runs there")]
    Unavailable {
        /// The last failure of each endpoint.
        causes: String,
    },
    /// A write was sent and not answered. It may have taken effect, or may still do so.
    #[error("the outcome of the write is unknown: {causes}")]
    Unknown {
        /// The last failure of each endpoint.
        causes: String,
    },
    /// The server refused the request.
    #[error("{message}")]
    Refused {
        /// The gRPC status code.
        code: Code,
        /// The server's text.
        message: String,
    },
    /// A watch needs events that were compacted, or another cluster now answers. Read the keys again, and watch from that
    /// revision.
    #[error("the events of the watch were compacted: compact_revision={revision}")]
    Compacted {
        /// The oldest revision that can be watched.
        revision: i64,
    },
}

impl Error {
    /// Returns whether the cause is an outage or overload, so that the same call may succeed later.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unavailable { .. } | Self::Unknown { .. } => true,
            Self::Refused { code, message } => {
                *code == Code::ResourceExhausted && message.contains("too many requests")
            }
            Self::Invalid { .. } | Self::Compacted { .. } => false,
        }
    }

    pub(crate) fn invalid(problem: impl Into<String>) -> Self {
        Self::Invalid { problem: problem.into() }
    }

    /// Returns the refusal that `status` reports, or `None` if the node or the connection failed.
    pub(super) fn refusal(status: &Status) -> Option<Self> {
        use Code::{Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};
        let is_failure = matches!(status.code(), Cancelled | DeadlineExceeded | Internal | Unavailable | Unknown)
            || std::error::Error::source(status).is_some();
        (!is_failure).then(|| Self::Refused { code: status.code(), message: status.message().to_owned() })
    }
}
