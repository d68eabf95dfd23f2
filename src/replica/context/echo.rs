//! Finds out whether messages reach a peer, and its answers return, in time.
//!
//! A link can be up and yet carry nothing: it may queue for many seconds, or stall at each large packet and then be
//! replaced. Each heartbeat therefore carries a number, and repeats the last number received from the peer. The round
//! trip includes the queues in both directions, but neither ZooKeeper nor a disk.
//!
//! The number is the sum of the sender's heartbeat intervals, so a pause of its own process does not count as a delay.

use std::time::Duration;

use crate::replica::Config;

/// A longer round trip is a stall, unless the election timeout shows that the network is expected to be slow.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(2);
/// A stall ends only once heartbeats have returned for this long. A new connection often works for a moment.
const RECOVERY: Duration = Duration::from_secs(1);

/// The state for one incarnation of a peer. It outlives their connections.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Echo {
    /// The peer's last number.
    received: Option<u64>,
    /// The last of this node's numbers that the peer has repeated.
    returned: Option<Duration>,
    /// The number that must return to end the current stall.
    stalled_until: Option<Duration>,
}

impl Echo {
    /// Takes the two numbers of a peer's heartbeat. `sent` is this node's own last number.
    pub(crate) fn receive(&mut self, sent: Duration, number: Option<u64>, echo: Option<u64>) {
        self.received = number;
        let echo = Duration::from_micros(echo.unwrap_or(0)).min(sent);
        self.returned = Some(self.returned.map_or(sent, |returned| returned.max(echo)));
    }

    /// Judges the link as the heartbeat `sent` is due. Returns whether a stall has begun or ended.
    pub(crate) fn check(&mut self, config: &Config, sent: Duration) -> bool {
        let Some(returned) = self.returned else { return false };
        let was_stalled = self.is_stalled();
        if sent - returned >= ROUND_TRIP_MAX.max(config.election_timeout * 2) {
            self.stalled_until = Some(sent + RECOVERY);
        }
        if self.stalled_until.is_some_and(|until| returned >= until) {
            self.stalled_until = None;
        }
        self.is_stalled() != was_stalled
    }

    /// Restarts the recovery from a stall, because short connections can each return a heartbeat and nothing else.
    pub(crate) fn relinked(&mut self, sent: Duration) {
        if self.is_stalled() {
            self.stalled_until = Some(sent + RECOVERY);
        }
    }

    /// The number to repeat to the peer.
    pub(crate) fn received(&self) -> Option<u64> {
        self.received
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled_until.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::NodeId;

    /// The tenths of a second, out of 100, in which the link is stalled. `echo` gives the tenth that returns in each.
    fn stalled(echo: impl Fn(u64) -> Option<u64>) -> Vec<u64> {
        let mut state = Echo::default();
        let config = Config::new(NodeId(2));
        let is_stalled = |tenth: &u64| {
            let sent = Duration::from_millis(tenth * 100);
            if let Some(echo) = echo(*tenth) {
                state.receive(sent, Some(1), Some(echo * 100_000));
            }
            state.check(&config, sent);
            state.is_stalled()
        };
        (0..100).filter(is_stalled).collect()
    }

    #[test]
    fn a_link_is_stalled_from_a_late_echo_until_echoes_have_returned_for_a_second() {
        assert!(stalled(|tenth| Some(tenth.saturating_sub(19))).is_empty(), "slow, but in time");
        assert_eq!(stalled(|tenth| (!(11..50).contains(&tenth)).then_some(tenth)), Vec::from_iter(30..59));
        assert_eq!(stalled(|tenth| (tenth % 30 < 3).then_some(tenth)), Vec::from_iter(22..100), "reconnects");
    }
}
