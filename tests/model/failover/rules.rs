//! The bounds of a search, and the rules that it may remove.

/// The removal of one rule of the protocol, to show why that rule is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Broken {
    /// Appends do not check the ballot.
    NoFence,
    /// Appends do not check the segment before them.
    NoPredecessor,
    /// A candidate reads the WALs before it seals.
    ReadBeforeSeal,
    /// The leader trims up to its applied index, instead of the previous snapshot.
    TrimByApplied,
    /// A proposal is acknowledged once it is in the leader's own log.
    AcknowledgeEarly,
    /// An append checks only that its segment does not exist yet.
    CreateIfAbsent,
    /// The ballot's holder campaigns with its local log, without replaying the WALs.
    NoReplay,
    /// A read pass is not opened by a transaction on its own session.
    BelieveAnyServer,
    /// A gap in a read pass counts as corruption without another check of the ballot.
    NoClosingCheck,
    /// A proposal with an unknown outcome is reported as failed.
    UnknownIsFailed,
    /// A proposal with an unknown outcome is reported as successful.
    UnknownIsDone,
    /// A process takes any ballot of its node for its own, regardless of the incarnation.
    BallotByNode,
    /// A reader skips segments up to the end of its local log, whether or not that is committed.
    SkipByIndex,
    /// A term's first append puts no end marker into the previous WAL.
    NoMark,
}

/// The limits of a search.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bounds {
    /// Terms, at most three.
    pub terms: u8,
    /// Proposals, at most three.
    pub proposals: u8,
    /// Requests of one process that may be in flight.
    pub window: u8,
    /// Crashes that keep the disk, with or without its last entry.
    pub kills: u8,
    /// Crashes that lose the disk.
    pub wipes: u8,
    /// Connections to ZooKeeper that break.
    pub breaks: u8,
    /// Requests of dead processes and broken connections that are served late.
    pub late: u8,
    /// Nodes that are started again while their first process keeps running.
    pub twins: u8,
    /// Times that a ZooKeeper server falls behind.
    pub lags: u8,
    /// Published snapshots.
    pub snapshots: u8,
}

/// The bounds and the removed rules of a search.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub bounds: Bounds,
    pub broken: &'static [Broken],
}

impl Rules {
    pub fn broken(&self, rule: Broken) -> bool {
        self.broken.contains(&rule)
    }
}
