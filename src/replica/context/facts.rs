//! What the node knows about its ZooKeeper connection and its peers.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_recovery::keeper::SessionNumber;
use bequest_recovery::planted;
use bequest_recovery::record::Addresses;

use super::echo::Echo;
use super::fast_timers::FastTimers;
use super::heartbeat_jitter::HeartbeatJitter;
use super::sizes::Sizes;
use super::unjoined::Unjoined;
use crate::replica::link_setup::LinkSetup;
use crate::replica::{Config, GroupNumber, Incarnation, NodeId, Now};

/// The time that each of the node's groups adds to the poll interval.
const POLL_EACH: Duration = Duration::from_millis(20);
/// The limit on that interval, before staggering, which can almost double it.
const POLL_MAX: Duration = Duration::from_secs(20);

/// How far this process has got in linking to a peer for the first time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FirstContact {
    #[default]
    Pending,
    /// Its host refuses connections. Either it is dead, or a firewall rejects them.
    Refused,
    Linked,
}

/// What this node knows of a peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    /// Its incarnation according to its registration in ZooKeeper.
    pub(crate) registered: Option<Incarnation>,
    /// Its last incarnation whose registration has shown an outdated release. It gets no link.
    pub(crate) outdated: Option<Incarnation>,
    /// Its newest incarnation seen, in ZooKeeper or in a handshake.
    pub(crate) known: Option<Incarnation>,
    /// Incarnation at the other end of the link, while there is one.
    pub(crate) link: Option<Incarnation>,
    /// When a message last arrived from it.
    pub(crate) heard: Now,
    /// The jitter of its heartbeats.
    pub(crate) jitter: HeartbeatJitter,
    pub(crate) echo: Echo,
    /// A handshake has completed, and the peer's host has refused no connection since. Only then does a refusal count
    /// as evidence of a crash.
    pub(crate) linked_since_refusal: bool,
    pub(crate) first_contact: FirstContact,
    pub(crate) setup: LinkSetup,
    /// The last epoch in which it has connected to ZooKeeper, as read on this node's current connection.
    pub(crate) epoch: Option<u32>,
    /// The addresses in its registration.
    pub(crate) addresses: Option<Addresses>,
    /// A message has arrived on the current link.
    pub(crate) has_spoken: bool,
    /// The fast timeout that its last heartbeat allowed.
    pub(crate) fast_timeout: Option<Duration>,
    pub(crate) unjoined: Unjoined,
}

impl Peer {
    /// Whether its newest known incarnation runs an outdated release.
    pub(crate) fn is_outdated(&self) -> bool {
        self.outdated.is_some() && self.outdated == self.known
    }

    /// Records an incarnation of the peer. Returns whether it is newer than all those seen before.
    pub(crate) fn meet(&mut self, incarnation: Incarnation) -> bool {
        let newer = self.known.is_none_or(|known| incarnation > known);
        if newer {
            self.known = Some(incarnation);
            self.echo = Echo::default();
            self.setup = LinkSetup::default();
            // The refusals were for the former process.
            if self.first_contact == FirstContact::Refused {
                self.first_contact = FirstContact::Pending;
            }
        }
        newer
    }
}

/// This process's registration in ZooKeeper.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Registered {
    pub(crate) incarnation: Incarnation,
    pub(crate) version: i32,
}

/// The state that all replicas of the node share.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    /// The ZooKeeper session in use.
    pub(crate) session: Option<SessionNumber>,
    /// Whether that session is connected.
    pub(crate) connected: bool,
    /// Why the session is not connected, if the cause is known.
    pub(crate) connection_problem: Option<String>,
    /// When the connection was last lost.
    pub(crate) disconnected_at: Now,
    /// When the local disk last completed a write, of any group.
    pub(crate) disk_written_at: Now,
    /// The length of the outage before the current connection.
    pub(crate) outage: Duration,
    /// The session timeout that the server granted.
    pub(crate) session_timeout: Duration,
    /// This node's incarnation and the version of its registration, once registered.
    pub(crate) registered: Option<Registered>,
    /// The peers of all groups.
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    /// The number of this node's last heartbeat. See [`Echo`].
    pub(crate) heartbeat_number: Duration,
    /// The smoothed latency of writes to ZooKeeper.
    write_latency: Duration,
    /// Like `write_latency`, but the smoothing restarts after each long pause between writes.
    recent_latency: Duration,
    /// When an append of any group last completed.
    pub(crate) appended: Now,
    /// The completion time and the latency of the last sampled write.
    last_write: Option<(Now, Duration)>,
    /// The last sampled write is too old to describe ZooKeeper now. A node that only follows rarely writes.
    is_latency_outdated: bool,
    /// For each peer whose registration has been read: whether that lacks a key, as in release 0.1.8, or is unreadable.
    pub(crate) may_run_0_1_8: BTreeMap<NodeId, bool>,
    /// The node is shutting down.
    pub(crate) shutting_down: bool,
    /// The number of replicas that have not been released.
    pub(crate) groups: u32,
    pub(crate) fast: FastTimers,
    pub(crate) sizes: Sizes,
    /// When the current connection to ZooKeeper was established.
    connected_at: Now,
    /// ZooKeeper's epoch on the current connection. Each election of ZooKeeper's leader raises the epoch.
    pub(crate) epoch: Option<u32>,
    /// The last epoch that an earlier connection has shown.
    earlier_epoch: Option<u32>,
}

/// The age at which a write's latency no longer predicts the next one's.
const OUTDATED: Duration = Duration::from_secs(10);

impl Facts {
    pub(super) fn new(config: &Config) -> Self {
        Self { sizes: Sizes::new(config.entry_bytes_max), ..Self::default() }
    }

    /// Samples the latency of a completed write. It is smoothed like a round-trip time (RFC 6298), with a weight of
    /// 1/8.
    ///
    /// All writes in flight on a dead connection complete late together, which says nothing about ZooKeeper.
    /// Overlapping writes therefore count as one sample, and it takes two slow samples in a row to raise the estimate.
    pub(crate) fn sample_latency(&mut self, now: Now, issued: Now) {
        if self.last_write.is_some_and(|(answered, _)| issued < answered) {
            return;
        }
        let took = now.since(issued);
        let smoothed = |latency: Duration, before: Duration| (latency * 7 + took.min(before)) / 8;
        (self.write_latency, self.recent_latency) = match self.last_write {
            None => (took, took),
            Some((answered, before)) if now.since(answered) >= OUTDATED => {
                (smoothed(self.write_latency, before), took.min(before))
            }
            Some((_, before)) => (smoothed(self.write_latency, before), smoothed(self.recent_latency, before)),
        };
        self.last_write = Some((now, took));
    }

    /// Marks the latency as outdated if the last sample is too old.
    pub(crate) fn expire_latency(&mut self, now: Now) {
        self.is_latency_outdated = self.last_write.is_some_and(|(answered, _)| now.since(answered) >= OUTDATED);
    }

    /// The base timeout for suspecting a leader: the election timeout, or more if ZooKeeper has recently been slow.
    pub(crate) fn base_timeout(&self, config: &Config) -> Duration {
        config.election_timeout.max(self.latency_floor())
    }

    fn latency_floor(&self) -> Duration {
        if self.is_latency_outdated { Duration::ZERO } else { self.recent_latency * 4 }
    }

    /// The silence after which to challenge `peer`, if both nodes use fast timers.
    pub(crate) fn fast_timeout(&self, now: Now, config: &Config, peer: NodeId) -> Option<Duration> {
        let peer = self.peers.get(&peer)?;
        // After an outage of ZooKeeper, the leader may reconnect later than this node. It sends messages meanwhile.
        let is_reconnecting = now.since(peer.heard) < config.election_timeout;
        if is_reconnecting && now.since(self.connected_at) < config.election_timeout * 2 {
            return None;
        }
        let timeout = self.fast.timeout(config, self.groups)?.max(peer.fast_timeout?).min(config.election_timeout);
        // ZooKeeper's latency delays no heartbeat, and a challenge measures it anew.
        Some(peer.jitter.timeout(timeout))
    }

    /// Whether this node has just reconnected to ZooKeeper, and the peer's link has been silent since before the outage.
    pub(crate) fn was_silent_through_outage(&self, now: Now, config: &Config, peer: NodeId) -> bool {
        now.since(self.connected_at) < config.election_timeout
            && self.peers.get(&peer).is_some_and(|peer| self.is_silent_since_disconnection(peer))
    }

    /// Whether a peer that has had a link, and has refused no connection since, has sent nothing since this node last
    /// lost its connection to ZooKeeper.
    fn is_silent_since_disconnection(&self, peer: &Peer) -> bool {
        peer.linked_since_refusal && peer.heard <= self.disconnected_at
    }

    /// Whether ZooKeeper has elected a leader during this node's last outage, and the peer has given no sign of life since
    /// that outage began, neither on its link nor in ZooKeeper.
    pub(crate) fn is_missing_since_election(&self, peer: NodeId) -> bool {
        let (Some(earlier), Some(current), Some(peer)) = (self.earlier_epoch, self.epoch, self.peers.get(&peer)) else {
            return false;
        };
        let is_silent = self.is_silent_since_disconnection(peer);
        let is_missing = peer.epoch.is_some_and(|epoch| epoch < current) || planted!(ReturnedLeaderIsMissing);
        earlier < current && is_silent && is_missing
    }

    /// Whether the peer's host has refused connections, and this process has never had a link to it.
    pub(crate) fn has_only_refused(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.first_contact == FirstContact::Refused)
    }

    /// Until when to wait for a link to the peer that is being set up.
    pub(crate) fn link_awaited_until(&self, now: Now, peer: NodeId) -> Option<Now> {
        if planted!(LinkSetupIsNotAwaited) {
            return None;
        }
        self.peers.get(&peer)?.setup.awaited_until(now)
    }

    pub(crate) fn heartbeat_interval(&self, config: &Config) -> Duration {
        self.fast.heartbeat_interval(config, self.groups)
    }

    /// The timeout of a leader's own wait for ZooKeeper. Old samples count too, because each of its rare writes may be
    /// slow.
    pub(crate) fn append_timeout(&self) -> Duration {
        self.write_latency * 4
    }

    pub(crate) fn write_latency(&self) -> Duration {
        self.write_latency
    }

    /// The interval at which this group polls its ballot. It grows with the number of groups: polls only make up for
    /// lost watches, and those of a thousand groups would keep ZooKeeper busy.
    ///
    /// The longer interval differs between groups. Otherwise, groups that started together would always poll together.
    pub(crate) fn poll(&self, usual: Duration, group: GroupNumber) -> Duration {
        let many = (POLL_EACH * self.groups).min(POLL_MAX);
        if many <= usual { usual } else { many + many * (group.0 % 16) / 16 }
    }

    /// Forgets the reports of unjoined groups that have not been repeated for three polls.
    pub(crate) fn expire_unjoined(&mut self, now: Now, config: &Config) {
        let timeout = self.poll(config.poll, GroupNumber(0)) * 3;
        for peer in self.peers.values_mut() {
            peer.unjoined.expire(now, timeout);
        }
    }

    pub(crate) fn incarnation(&self) -> Option<Incarnation> {
        self.registered.map(|own| own.incarnation)
    }

    /// Whether there is a link to the peer.
    pub(crate) fn is_linked(&self, peer: NodeId) -> bool {
        self.link(peer).is_some()
    }

    /// Whether heartbeats have recently failed to return from the peer in time.
    pub(crate) fn is_link_stalled(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.echo.is_stalled())
    }

    /// The incarnation at the other end of the link, if the link is up.
    pub(crate) fn link(&self, peer: NodeId) -> Option<Incarnation> {
        self.peers.get(&peer)?.link
    }

    /// Whether requests can be made on behalf of groups.
    pub(crate) fn usable(&self) -> bool {
        self.connected && self.registered.is_some()
    }

    /// Records that the connection to ZooKeeper is established or restored.
    pub(crate) fn connect(&mut self, now: Now) {
        self.outage = if self.connected { Duration::ZERO } else { now.since(self.disconnected_at) };
        self.connected = true;
        self.connected_at = now;
        self.connection_problem = None;
        self.earlier_epoch = self.epoch.take().or(self.earlier_epoch);
        for peer in self.peers.values_mut() {
            peer.epoch = None;
        }
        self.appended = self.without_outage(now, self.appended);
    }

    /// Shifts `moment` forward by the last outage, so that a timeout from it counts only time with a connection.
    pub(crate) fn without_outage(&self, now: Now, moment: Now) -> Now {
        now.min(moment + self.outage)
    }

    /// Whether the session must have expired by this node's own clock.
    pub(crate) fn cut_off(&self, now: Now) -> bool {
        // The client notices silence after 2/5 of the timeout; the server may have heard from it until then.
        !self.connected && now.since(self.disconnected_at) >= self.session_timeout * 3 / 5
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_many_groups_polls_less_often() {
        let poll = |groups, number| {
            let facts = Facts { groups, ..Facts::default() };
            facts.poll(Duration::from_secs(1), GroupNumber(number)).as_millis()
        };
        assert_eq!([poll(1, 0), poll(50, 9)], [1_000; 2]);
        assert_eq!([poll(500, 0), poll(500, 8), poll(1_000_000, 0)], [10_000, 15_000, 20_000]);
    }
    #[test]
    fn old_zookeeper_latency_does_not_extend_a_followers_timeout() {
        let at = |millis| Now(Duration::from_millis(millis));
        let config = Config::new(NodeId(2));
        let mut facts = Facts::default();
        let mut write = |issued, answered| {
            facts.sample_latency(at(answered), at(issued));
            facts.expire_latency(at(answered));
            (facts.base_timeout(&config), facts.append_timeout())
        };
        for round in 0..20 {
            write(round * 500, round * 500 + 500);
        }
        assert_eq!(write(10_000, 10_500), (Duration::from_secs(2), Duration::from_secs(2)));
        // A follower writes nothing until its liveness probe, and that write's latency is the one that counts.
        let (base_timeout, own) = write(40_000, 40_005);
        assert_eq!(base_timeout, config.election_timeout);
        assert!(own > Duration::from_secs(1), "{own:?}: it may be slow again for who writes now and then");
    }
}
