//! The causes of failures that callers act on.
//!
//! `KeeperEvent::Trouble` and `Outcome::Unknown` are released and carry only text. This is the one conversion to and
//! from that text.

use std::fmt;

/// A cause that needs an operator if it repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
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
    /// Returns the fault that the client has described in `cause`.
    pub fn of(cause: &str) -> Option<Self> {
        let all = [Self::Authentication, Self::RequestSize, Self::LocalSession, Self::MalformedReply];
        all.into_iter().find(|fault| cause.contains(fault.text()))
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
