//! The history of a run: the clients' requests, their outcomes and their times.

use std::time::Instant;

/// A monotonic timestamp, in nanoseconds since the start of the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Moment(pub(crate) u64);

impl Moment {
    /// This moment in seconds.
    pub(crate) fn seconds(self) -> f64 {
        self.0 as f64 / 1e9
    }

    /// Seconds from `earlier` to this moment; zero if it is not earlier.
    pub(crate) fn seconds_since(self, earlier: Moment) -> f64 {
        Moment(self.0.saturating_sub(earlier.0)).seconds()
    }
}

/// The source of a run's timestamps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(Instant);

impl Clock {
    /// A clock that starts now.
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    /// The current time.
    pub(crate) fn now(self) -> Moment {
        Moment(u64::try_from(self.0.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }
}

/// A key's value, or `None` if the key is absent.
pub(crate) type Value = Option<String>;

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Reads a key.
    Read,
    /// Sets a key, or deletes it.
    Write(Value),
    /// Compare-and-swap: sets or deletes a key if it has the expected value.
    Swap {
        /// The expected value.
        from: Value,
        /// The new value.
        to: Value,
    },
    /// Lists all keys with a prefix.
    Scan,
}

/// The result of a request, as the client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The write or swap was acknowledged.
    Done,
    /// The value read.
    Value(Value),
    /// The keys and values that a scan returned, in order.
    Page(Vec<(String, String)>),
    /// The swap failed, because the key had this value.
    Conflict(Value),
    /// The request had no effect.
    Refused,
    /// The request may have taken effect, may do so later, or may never do so.
    Unknown,
}

/// One request and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    /// The logical client, as in Jepsen. After an unknown outcome, a process sends no more requests.
    pub(crate) process: u64,
    /// The key, or the prefix of a scan.
    pub(crate) key: String,
    pub(crate) request: Request,
    /// When the client began the request.
    pub(crate) start: Moment,
    /// When the client received the response, or gave up.
    pub(crate) end: Moment,
    pub(crate) outcome: Outcome,
}

impl Record {
    /// Whether the request was an acknowledged write or swap.
    pub(crate) fn is_acknowledged_write(&self) -> bool {
        self.outcome == Outcome::Done
    }
}
