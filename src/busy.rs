//! Why a call is refused as busy.
//!
//! Every refusal is a [`Busy`]. The public errors hold only a text, so one table converts in both directions.

/// Why a call was refused as busy. See [`ProposeError::busy_cause`](crate::ProposeError::busy_cause) and
/// [`ReadError::busy_cause`](crate::ReadError::busy_cause).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum BusyCause {
    /// Calls arrive faster than the group completes them. Send fewer, and retry with a back-off.
    Overloaded,
    /// The leader is at its cap on traffic to ZooKeeper. Reduce the load or raise the cap.
    RateCapped,
    /// The WAL is full until a snapshot trims it. Check that snapshots succeed, or raise the group's WAL limits.
    WalFull,
    /// The takeover bound delays writes for a slow standby. Speed up that node or raise the bound.
    StandbyLagging,
    /// The leader cannot write to ZooKeeper. Its status has the cause.
    AppendsFailing,
    /// The leader is transferring its leadership. Retry.
    Transferring,
    /// This replica is behind, or is restoring a snapshot. Read from another node.
    ReplicaLagging,
    /// The call's timeout passed before it could start, although the group was not busy with other calls. The timeout
    /// was very short, or the group was pausing. Retry, or allow more time.
    DeadlineExceeded,
    /// This replica has [diverged](crate::monitor::Divergence) from the one that serves. Use another node.
    Diverged,
}

impl BusyCause {
    pub(crate) const LABELS: &[&str] = &[
        "overloaded",
        "rate_capped",
        "wal_full",
        "standby_lagging",
        "appends_failing",
        "transferring",
        "replica_lagging",
        "deadline_exceeded",
        "diverged",
    ];

    /// Returns the stable name of the cause, in snake case.
    pub fn as_str(self) -> &'static str {
        Self::LABELS[self as usize]
    }

    /// Returns the cause for the text of a public error. A text that is not in the table can only come from outside
    /// this crate, and counts as an overload.
    pub(crate) fn of(reason: &str) -> Self {
        TABLE.iter().find(|(text, _)| *text == reason).map_or(Self::Overloaded, |(_, cause)| *cause)
    }
}

impl std::fmt::Display for BusyCause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}

/// The limit that a call has met. The numbers up to 13 are part of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum Busy {
    /// A queue of the leader is full.
    NoRoom = 0,
    Proposals = 1,
    ProposalBytes = 2,
    LogMemory = 3,
    RateCap = 4,
    WalBytes = 5,
    /// The rest of the WAL is kept for small writes, which may overtake this one.
    WalReserve = 6,
    WalSegments = 7,
    Standby = 8,
    Appends = 9,
    Transfer = 10,
    NotApplied = 11,
    Restoring = 12,
    NoAnswer = 13,
    Deadline = 14,
    Admission = 15,
    ForwardingQueue = 16,
    Raft = 17,
    Reads = 18,
    Queries = 19,
    StaleReads = 20,
    CallSize = 21,
    WaitingCalls = 22,
    WaitingBytes = 23,
    OpenRequests = 24,
    Diverged = 25,
}

/// The text and the cause of each [`Busy`], by its number.
const TABLE: [(&str, BusyCause); 26] = [
    ("no room at the leader before the deadline", BusyCause::Overloaded),
    ("proposals in flight", BusyCause::Overloaded),
    ("proposal bytes in flight", BusyCause::Overloaded),
    ("log memory of the node", BusyCause::Overloaded),
    ("zookeeper rate cap", BusyCause::RateCapped),
    ("wal bytes", BusyCause::WalFull),
    ("wal bytes", BusyCause::WalFull),
    ("wal segments", BusyCause::WalFull),
    ("standby lags", BusyCause::StandbyLagging),
    ("appends failing", BusyCause::AppendsFailing),
    ("handing over", BusyCause::Transferring),
    ("index not applied before the deadline", BusyCause::ReplicaLagging),
    ("a snapshot is being restored", BusyCause::ReplicaLagging),
    ("no answer from the state machine before the deadline", BusyCause::ReplicaLagging),
    ("the deadline passed before the call was started", BusyCause::DeadlineExceeded),
    ("no room in the forwarding queue before the deadline", BusyCause::Overloaded),
    ("forwarding queue", BusyCause::Overloaded),
    ("raft", BusyCause::Overloaded),
    ("reads in flight", BusyCause::Overloaded),
    ("reads that wait for the state machine", BusyCause::Overloaded),
    ("stale reads waiting", BusyCause::Overloaded),
    ("the call's own size", BusyCause::Overloaded),
    ("calls waiting for the raft thread", BusyCause::Overloaded),
    ("bytes waiting for the raft thread", BusyCause::Overloaded),
    ("open requests of the client session", BusyCause::Overloaded),
    (
        "this replica has diverged, and serves again once an operator has resolved that; use another node",
        BusyCause::Diverged,
    ),
];

impl Busy {
    pub(crate) fn cause(self) -> BusyCause {
        let (_, cause) = TABLE[self as usize];
        cause
    }

    /// The text that the public errors hold.
    pub(crate) fn reason(self) -> &'static str {
        let (text, _) = TABLE[self as usize];
        text
    }
}
