//! What a node knows about itself at one moment, as plain data.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bequest_recovery::address::Address;
use bequest_recovery::record::Addresses;

use super::advice::holding_back;
use crate::driver::monitor::failovers::Failover;
use crate::driver::monitor::health::Observations;
use crate::driver::monitor::zookeeper::ZooKeeperStatistics;
use crate::driver::net::counters::PeerCounters;
use crate::replica::MemberLink;
use crate::replica::status::Need;
use crate::replica::status::{ReplicaRole, Status};

/// A node, its ZooKeeper connection and its groups.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Overview {
    /// The node's id.
    pub node: u64,
    /// Its connection to ZooKeeper.
    pub zookeeper: ZooKeeperOverview,
    /// The error counters of its peer port.
    pub peers: PeerCounters,
    /// The groups that it has joined, in that order.
    pub groups: Vec<GroupOverview>,
}

/// A node's connection to ZooKeeper.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ZooKeeperOverview {
    /// The configured servers, as `host:port`.
    pub servers: Vec<String>,
    /// The cluster's path.
    pub path: String,
    /// The negotiated session timeout, or `None` while there is no connection.
    pub session_timeout: Option<Duration>,
    /// The average latency of the last few transactions.
    pub write_latency: Option<Duration>,
    /// The number of connections that were lost.
    pub disconnects: u64,
}

impl ZooKeeperOverview {
    pub(super) fn new(address: &Address, statistics: &ZooKeeperStatistics) -> Self {
        let unless_zero = |duration: Duration| (!duration.is_zero()).then_some(duration);
        Self {
            servers: address.servers.iter().map(ToString::to_string).collect(),
            path: address.chroot.clone(),
            session_timeout: unless_zero(Duration::from_millis(statistics.session_timeout_ms.load(Ordering::Relaxed))),
            write_latency: unless_zero(Duration::from_micros(statistics.recent_write_us.load(Ordering::Relaxed))),
            disconnects: statistics.disconnects.get(),
        }
    }
}

/// One replica of a node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupOverview {
    /// The group's name.
    pub name: String,
    /// The replica's role, progress and condition.
    pub status: Status,
    /// The group's members, sorted by id. They are sampled twice a second.
    pub members: Vec<MemberOverview>,
    /// The time since this node first saw the newest snapshot, or joined the group. The snapshot may be older.
    pub snapshot_age: Duration,
    /// The last 16 changes of leader since this node joined, newest first.
    pub failovers: Vec<Failover>,
    /// Why this replica could not take over now.
    #[cfg(feature = "http")]
    pub(crate) unready: Option<crate::replica::status::Unready>,
    #[cfg(feature = "http")]
    pub(crate) service: crate::replica::status::service::Service,
}

impl GroupOverview {
    pub(super) fn new(node: u64, name: &str, seen: &Observations) -> Self {
        let status = seen.status();
        let statistics = &seen.statistics;
        let member = |link: &MemberLink| MemberOverview {
            node: link.node.0,
            priority: link.priority,
            is_local: link.node.0 == node,
            addresses: link.addresses.clone(),
            silent_for: link.silent_for,
            stopped: link.stopped.clone(),
            version_max: link.version_max,
            unready: link.readiness().and_then(|readiness| readiness.obstacle(Need::Standby)),
            takeover_time: link.takeover_time,
            // The sample may be from before this node stepped down.
            lag: if status.role == ReplicaRole::Leader { link.lag } else { None },
        };
        let mut members: Vec<_> = statistics.members.iter().map(member).collect();
        members.sort_by_key(|member| member.node);
        Self {
            name: name.to_owned(),
            status,
            members,
            snapshot_age: statistics.snapshot_seen.elapsed(),
            failovers: statistics.failovers.recent.iter().cloned().collect(),
            #[cfg(feature = "http")]
            unready: statistics.members.iter().find(|link| link.node.0 == node).and_then(|own| own.unready),
            #[cfg(feature = "http")]
            service: seen.service().unwrap_or_default(),
        }
    }

    /// Returns the number of segments in the WAL, which only the leader knows.
    pub fn wal_segments(&self) -> Option<u64> {
        (self.status.role == ReplicaRole::Leader).then_some(self.status.wal_segments)
    }

    /// Returns the number of other members that are connected and ready to take over, if this node leads.
    ///
    /// With none, no node could take over.
    pub fn standbys(&self) -> Option<usize> {
        let is_standby = |member: &&MemberOverview| {
            !member.is_local && member.silent_for.is_some() && member.stopped.is_none() && member.unready.is_none()
        };
        let is_known = self.status.role == ReplicaRole::Leader && !self.members.is_empty();
        is_known.then(|| self.members.iter().filter(is_standby).count())
    }

    /// Returns the members that keep the group's version from rising, although another member supports a higher one.
    pub fn version_held_back_by(&self) -> Vec<u64> {
        holding_back(self.status.version, self.members.iter().map(|member| (member.node, member.version_max)))
    }
}

/// A member of a group, as this node sees it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MemberOverview {
    /// The member's id.
    pub node: u64,
    /// Its [priority](crate::admin::GroupBuilder::priority), which is 0 if it never leads.
    pub priority: u32,
    /// Whether it is this node.
    pub is_local: bool,
    /// Its last known addresses, or `None` if it has never started.
    pub addresses: Option<Addresses>,
    /// The time since its last message, or `None` without a link.
    pub silent_for: Option<Duration>,
    /// The number of committed entries that it has not acknowledged. Only the leader knows it.
    pub lag: Option<u64>,
    /// Why its replica has stopped, although the node runs.
    pub stopped: Option<String>,
    /// The highest version that its state machine supports, if this node knows it.
    pub version_max: Option<u32>,
    /// Why it could not take over now, although it runs. This continues a sentence that begins with the node.
    pub unready: Option<String>,
    /// How long it would need to apply what is committed, if this node knows it. It is zero while the member keeps up.
    pub takeover_time: Option<Duration>,
}
