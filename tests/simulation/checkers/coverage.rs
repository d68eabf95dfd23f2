//! Coverage counters. The runs say nothing about a rule that none of them has exercised.

use std::collections::BTreeMap;

use crate::checkers::fault_coverage::FaultCoverage;

/// How often each kind of event has occurred.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    things: BTreeMap<String, u64>,
    /// The faults, by the protocol step that they hit.
    pub fault_hits: FaultCoverage,
}

/// The events that must occur at least once in a suite of full size.
pub const IMPORTANT: &[&str] = &[
    "acknowledged",
    "applied by a twin attempt once",
    "ballot taken before reading",
    "busy",
    "busy: rate cap",
    "challenge answered",
    "challenge written",
    "chunk compressed",
    "chunk compressed later",
    "segment compressed",
    "segment compressed after plain ones",
    "dead: power",
    "dead: process",
    "dead: right after a write",
    "dead: while leading",
    "dead: while succeeding",
    "dead: while being born",
    "dead: within a write",
    "disk: damage was read",
    "disk: damaged and moved aside",
    "disk: full",
    "disk: group damaged and removed",
    "disk: log damaged",
    "disk: older",
    "disk: sync failed",
    "disk: too full to start",
    "disk: wiped",
    "disk: write failed",
    "all dead at once",
    "killed between two effects",
    "late application",
    "message delivered long after",
    "lost reply of an applied write",
    "log fetched from disk",
    "outcome unknown to a client",
    "pause outlived the session",
    "ready standby took over",
    "read",
    "read refused",
    "restore finished",
    "scan",
    "several requests sent as one transaction",
    "sent again because another request was refused",
    "seal refused",
    "seal won",
    "session expired",
    "snapshot pointer moved",
    "state found corrupt",
    "stopped: denied",
    "stale read by a lagging server",
    "transfer acknowledged",
    "trimmed segment",
    "vacated",
    "suffix adopted",
    "zookeeper elects",
    "zookeeper server down",
    "forwarded read",
    "forwarded read rejected",
    "forwarded write abandoned",
    "forwarded write committed",
    "forwarded write rejected",
    "forwarded write timed out",
    "candidacy withdrawn",
    "leadership transfer requested",
    "replica joined again",
    "rebuild completed",
    "rebuild interrupted",
    "admin: crashed",
    "admin: reply lost",
    "configuration changed",
    "name reused",
    "stopped: deleted",
    "stopped: removed",
    "lease expired",
    "run completed",
    "run abandoned",
    "store: outage",
    "store: reply lost",
    "store: put after a failover",
    "store: delete after a failover",
    "store: list after a failover",
    "store: log offloaded",
    "store: log extent continued",
    "store: log of several packs",
    "store: snapshot of several packs",
    "store: snapshot beside offloads",
    "store: first snapshot after a move",
    "store: state kept",
    "store: older snapshot read",
    "store: previous manifest kept",
    "store: missing object read",
    "store: corrupt object read",
    "store: garbage after healing",
    "store: pack refused",
    "store: probe",
    "store: object tested",
    "store: seconds until repaired",
    "stopped: damaged object",
    "session abandoned",
    "live znode replaced",
    "zookeeper's leader silent",
    "succession: the leader handed over because this node is nearer to zookeeper",
];

impl Counts {
    pub fn add(&mut self, what: &str, count: u64) {
        match self.things.get_mut(what) {
            Some(sum) => *sum += count,
            None => {
                self.things.insert(what.to_owned(), count);
            }
        }
    }

    pub fn one(&mut self, what: &str) {
        self.add(what, 1);
    }

    pub fn get(&self, what: &str) -> u64 {
        self.things.get(what).copied().unwrap_or(0)
    }

    pub fn merge(&mut self, other: &Self) {
        for (what, count) in &other.things {
            self.add(what, *count);
        }
        self.fault_hits.merge(&other.fault_hits);
    }

    /// The [`IMPORTANT`] events that never occurred.
    pub fn missing(&self) -> Vec<&'static str> {
        IMPORTANT.iter().copied().filter(|what| self.get(what) == 0).collect()
    }
}

impl std::fmt::Display for Counts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.things.iter().try_for_each(|(what, count)| writeln!(f, "{count:>12}  {what}"))
    }
}
