//! Why a request has an unknown outcome, or ZooKeeper is unusable.

use std::fmt;

/// The cause of a failure. It never says whether a request was applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Cause {
    /// What callers may act on. It is `None` for a failure that a retry may overcome, or whose reason is unknown.
    pub fault: Option<Fault>,
    /// The explanation for operators.
    pub text: String,
}

impl From<String> for Cause {
    fn from(text: String) -> Self {
        Self { fault: None, text }
    }
}

impl From<&str> for Cause {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

/// A cause that needs an operator if it repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The credentials are wrong or missing.
    Authentication,
    /// The server closed the connection during a large request.
    RequestSize,
    /// The server refuses ephemeral znodes on this session.
    LocalSession,
    /// A reply does not follow ZooKeeper's protocol.
    MalformedReply,
}

impl Fault {
    /// Returns a cause with this fault.
    pub fn cause(self, text: impl Into<String>) -> Cause {
        Cause { fault: Some(self), text: text.into() }
    }

    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Authentication => "authentication failed",
            Self::RequestSize => "if this repeats, check its jute.maxbuffer and largeRequestMaxBytes",
            Self::LocalSession => {
                "the session may not create ephemeral znodes; if this repeats, set localSessionsEnabled=false on \
                 every server"
            }
            Self::MalformedReply => {
                "the server's reply cannot be parsed; if this repeats, use Apache ZooKeeper (ClickHouse Keeper and \
                 other implementations are not supported)"
            }
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}
