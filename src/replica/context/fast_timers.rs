//! Shorter timeouts for a leader that goes silent, which back off when they prove too short.
//!
//! They replace only the wait before a challenge and the wait for its answer. Everything else that derives from the
//! election timeout, such as the limit on stalled appends, stays as it is.
//!
//! A *false positive* is a peer that was presumed dead, and came back from a pause that the normal timeouts would have
//! tolerated.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::replica::{Config, NodeId, Now};

const HEARTBEATS_PER_TIMEOUT: u32 = 3;
/// The timeout grows by its base value for each this many groups, since every heartbeat lists them all.
const GROUPS_PER_STEP: u32 = 32;
/// This many false positives restore the normal timeouts.
const FALSE_POSITIVES_MAX: u32 = 3;
/// One false positive is forgotten after this long without another.
const DECAY_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(crate) struct FastTimers {
    /// Each false positive doubles the timeout.
    false_positives: u32,
    decay_at: Now,
    /// Peers that have missed a challenge, and when they were last heard before that.
    presumed_dead: BTreeMap<NodeId, Now>,
}

impl FastTimers {
    /// The timeout, if it is enabled and shorter than the election timeout.
    pub(crate) fn timeout(&self, config: &Config, groups: u32) -> Option<Duration> {
        let timeout = config.fast_timeout?.saturating_mul((1 + groups / GROUPS_PER_STEP) << self.false_positives);
        (timeout < config.election_timeout && self.false_positives < FALSE_POSITIVES_MAX).then_some(timeout)
    }

    pub(crate) fn heartbeat_interval(&self, config: &Config, groups: u32) -> Duration {
        self.timeout(config, groups).map_or(config.beat, |timeout| config.beat.min(timeout / HEARTBEATS_PER_TIMEOUT))
    }

    pub(crate) fn missed_challenge(&mut self, peer: NodeId, last_heard: Now) {
        self.presumed_dead.insert(peer, last_heard);
    }

    /// A peer has restarted or reconnected, so its silence had a real cause.
    pub(crate) fn relinked(&mut self, peer: NodeId) {
        self.presumed_dead.remove(&peer);
    }

    /// Records a message from the peer. Counts a false positive if the message shows one, or else forgets an old one.
    pub(crate) fn heard(&mut self, now: Now, config: &Config, peer: NodeId) {
        // A peer that never fell silent has missed the challenge for another reason, such as a lost connection.
        let pauses = config.fast_timeout.unwrap_or(Duration::MAX)..config.election_timeout * 2;
        let silent_since = self.presumed_dead.remove(&peer);
        if silent_since.is_some_and(|since| pauses.contains(&now.since(since))) {
            self.false_positives = FALSE_POSITIVES_MAX.min(self.false_positives + 1);
            self.decay_at = now + DECAY_INTERVAL;
        } else if self.false_positives > 0 && now >= self.decay_at {
            self.false_positives -= 1;
            self.decay_at = now + DECAY_INTERVAL;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(fast_timeout_ms: u64) -> Config {
        Config { fast_timeout: Some(Duration::from_millis(fast_timeout_ms)), ..Config::new(NodeId(2)) }
    }

    #[test]
    fn needless_failovers_double_the_timeout_until_a_calm_period_has_passed() {
        let config = config(30);
        let peer = NodeId(1);
        let mut timers = FastTimers::default();
        let mut pause = |from, to| {
            timers.missed_challenge(peer, Now(Duration::from_millis(from)));
            timers.heard(Now(Duration::from_millis(to)), &config, peer);
            timers.timeout(&config, 1).map(|timeout| timeout.as_millis())
        };
        assert_eq!(pause(0, 400), Some(30), "the normal timeouts would have failed over too");
        assert_eq!(pause(500, 510), Some(30), "the peer kept sending heartbeats");
        assert_eq!(pause(1_000, 1_100), Some(60));
        assert_eq!(pause(2_000, 2_200), Some(120));
        assert_eq!(pause(3_000, 3_290), None);
        assert_eq!(pause(603_000, 604_000), Some(120));
    }

    #[test]
    fn three_false_positives_disable_even_the_shortest_timeout() {
        let timers = FastTimers { false_positives: 3, ..FastTimers::default() };
        assert_eq!(timers.timeout(&config(5), 1), None);
    }

    #[test]
    fn many_groups_fall_back_to_the_normal_heartbeat() {
        let timers = FastTimers::default();
        let intervals = [1, 32, 1_000].map(|groups| timers.heartbeat_interval(&config(30), groups).as_millis());
        assert_eq!(intervals, [10, 20, 30]);
    }
}
