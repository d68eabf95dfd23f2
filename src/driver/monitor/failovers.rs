//! The changes of leader that a replica has seen.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use prometheus_client::metrics::histogram::Histogram;

use super::latency::latency_histogram;
use crate::replica::status::{FailoverCause, FailoverReport, Mode, ReplicaRole, Status};

const RECENT_MAX: usize = 16;
const CAUSES: [FailoverCause; 8] = [
    FailoverCause::Transfer,
    FailoverCause::Vacant,
    FailoverCause::LeaderDied,
    FailoverCause::LeaderRestarted,
    FailoverCause::LeaderSilent,
    FailoverCause::LeaderStalled,
    FailoverCause::NearZooKeeper,
    FailoverCause::CandidateRestoring,
];

/// A change of leader, as this node saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failover {
    /// When this node saw it.
    pub at: Instant,
    /// The new leader's term.
    pub term: u64,
    /// The new leader.
    pub leader: u64,
    /// The cause and the phases. Only the new leader knows them.
    pub takeover: Option<Takeover>,
}

/// How this node became the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Takeover {
    /// Why it took over.
    pub cause: FailoverCause,
    report: FailoverReport,
}

impl Takeover {
    /// Returns the name and duration of each phase, in order.
    pub fn phases(&self) -> [(&'static str, Duration); 5] {
        let FailoverReport { detect, seal, read, replay, stand, .. } = self.report;
        // In a transfer, the old leader was still serving after its last heartbeat.
        let is_transfer = matches!(self.cause, FailoverCause::Transfer | FailoverCause::NearZooKeeper);
        let detect = if is_transfer { Duration::ZERO } else { detect };
        [("detect", detect), ("seal", seal), ("read", read), ("replay", replay), ("commit", stand)]
    }

    /// Returns the time from the old leader's last heartbeat, or its transfer request, to this node's first commit.
    pub fn duration(&self) -> Duration {
        self.phases().iter().map(|(_, duration)| *duration).sum()
    }
}

#[derive(Debug, Default)]
pub(crate) struct FailoverLog {
    /// Newest first.
    pub(crate) recent: VecDeque<Failover>,
    /// The count and durations of this node's takeovers, for the causes that have occurred.
    pub(crate) by_cause: Vec<(FailoverCause, u64, Histogram)>,
    pub(crate) last_takeover: Option<Takeover>,
    takeovers: u64,
    /// The last term in which a leader served.
    term: Option<u64>,
}

impl FailoverLog {
    /// Takes every status of the replica. `cause` is that of its latest takeover.
    pub(super) fn observe(&mut self, status: &Status, cause: Option<FailoverCause>) {
        let Some(leader) = status.leader.as_ref().map(|leader| leader.node.0) else { return };
        let is_following = status.role == ReplicaRole::Follower && matches!(status.mode, Mode::Full | Mode::Solo);
        let takeover = match cause {
            Some(cause) if status.failovers > self.takeovers => Some(Takeover { cause, report: status.last_failover }),
            _ => None,
        };
        if let Some(takeover) = takeover {
            self.takeovers = status.failovers;
            self.count(takeover);
        } else if !is_following || self.term >= Some(status.term) {
            return;
        }
        // The leader that a starting follower finds is no change.
        let is_change = self.term.is_some() || takeover.is_some();
        self.term = Some(status.term);
        if is_change {
            self.recent.truncate(RECENT_MAX - 1);
            self.recent.push_front(Failover { at: Instant::now(), term: status.term, leader, takeover });
        }
    }

    /// Returns the number of takeovers for every cause.
    pub(crate) fn counts(&self) -> [(FailoverCause, u64); CAUSES.len()] {
        CAUSES.map(|cause| {
            let recorded = self.by_cause.iter().find(|(seen, ..)| *seen == cause);
            (cause, recorded.map_or(0, |(_, count, _)| *count))
        })
    }

    fn count(&mut self, takeover: Takeover) {
        let at = self.by_cause.iter().position(|(seen, ..)| *seen == takeover.cause).unwrap_or_else(|| {
            self.by_cause.push((takeover.cause, 0, latency_histogram()));
            self.by_cause.len() - 1
        });
        let (_, count, durations) = &mut self.by_cause[at];
        *count += 1;
        durations.observe(takeover.duration().as_secs_f64());
        self.last_takeover = Some(takeover);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Leader, NodeId};

    fn status(role: ReplicaRole, term: u64, leader: u64, failovers: u64) -> Status {
        let leader = Some(Leader { node: NodeId(leader), addresses: Default::default() });
        Status {
            role,
            term,
            leader,
            failovers,
            mode: Mode::Full,
            ..Status::starting(crate::Uuid([7; 16]), crate::limits::default_limits())
        }
    }

    #[test]
    fn each_change_of_leader_is_recorded_once_and_only_the_latest_are_kept() {
        let mut log = FailoverLog::default();
        let died = Some(FailoverCause::LeaderDied);
        for _ in 0..2 {
            log.observe(&status(ReplicaRole::Follower, 3, 1, 0), None);
        }
        assert_eq!(log.recent, []);
        for status in [status(ReplicaRole::Leader, 4, 2, 1), status(ReplicaRole::Follower, 5, 1, 1)] {
            log.observe(&status, died);
            log.observe(&status, died);
        }
        let seen: Vec<_> = log.recent.iter().map(|seen| (seen.term, seen.leader, seen.takeover.is_some())).collect();
        assert_eq!(seen, [(5, 1, false), (4, 2, true)]);
        for count in 2..100 {
            log.observe(&status(ReplicaRole::Leader, count + 4, 2, count), died);
        }
        assert_eq!((log.recent.len(), log.recent[0].term), (RECENT_MAX, 103));
        assert!(log.counts().contains(&(FailoverCause::LeaderDied, 99)));
    }
}
