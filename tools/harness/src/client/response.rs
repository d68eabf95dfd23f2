//! The JSON bodies of the HTTP API.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Debug, Deserialize)]
pub(super) struct Written {
    pub(super) index: u64,
}

#[derive(Debug, Deserialize)]
pub(super) struct Conflict {
    pub(super) current: Option<String>,
}

/// One page of a listing.
#[derive(Clone, Debug, Deserialize)]
pub struct Listing {
    /// Entries in ascending key order.
    pub entries: Vec<Item>,
    /// Whether more keys follow.
    pub more: bool,
}

/// One entry of a listing.
#[derive(Clone, Debug, Deserialize)]
pub struct Item {
    /// The key.
    pub key: String,
    /// The value; `None` if it is not UTF-8.
    #[serde(default)]
    pub value: Option<String>,
}

/// A node's self-reported status. History checkers do not rely on it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Status {
    /// `leader`, `follower`, ...
    pub role: String,
    /// The Raft term.
    pub term: u64,
    /// `full`, `solo`, ...
    pub mode: String,
    /// The reason for the mode.
    pub reason: String,
    /// The last applied index.
    pub applied: u64,
    /// The index of the newest snapshot; 0 if there is none.
    pub snapshot: u64,
    /// The size of the WAL.
    pub wal: Wal,
    /// The number of proposals rejected as busy.
    pub busy: u64,
    /// The last failover that this node won.
    pub succession: Succession,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { role, term, mode, reason, applied, snapshot, busy, .. } = self;
        write!(f, "role={role} term={term} mode={mode} reason={reason:?} ")?;
        write!(f, "applied={applied} snapshot={snapshot} busy={busy}")
    }
}

/// [`Status`] plus the fields that only the client itself uses.
#[derive(Debug, Deserialize)]
pub(super) struct StatusDetails {
    #[serde(flatten)]
    pub(super) status: Status,
    pub(super) leader: Option<Leader>,
    pub(super) stopped: Option<String>,
}

#[derive(Debug, PartialEq, Deserialize)]
pub(super) struct Leader {
    node: u64,
}

/// The size of the WAL.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Wal {
    /// Bytes of entries.
    pub bytes: u64,
    /// The number of segments.
    pub segments: u64,
}

/// The work and the phase durations of one failover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Succession {
    /// WAL entries replayed.
    pub entries: u64,
    /// Bytes read from the WAL and the snapshot.
    pub bytes: u64,
    /// Microseconds to detect the old leader's failure.
    pub detect_us: u64,
    /// Microseconds to seal the WAL.
    pub seal_us: u64,
    /// Microseconds to read it.
    pub read_us: u64,
    /// Microseconds to replay it into the local log.
    pub replay_us: u64,
    /// Microseconds to campaign and commit the term's first entry.
    pub stand_us: u64,
}
