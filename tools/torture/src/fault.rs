//! The kinds of faults, the parts that they affect, and what they require of the host.

use std::time::Duration;

use bequest_harness::StoreKind;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, clap::ValueEnum)]
pub(crate) enum Kind {
    /// Kill -9 a node.
    Kill,
    /// Kill -9 both nodes at the same moment.
    KillBoth,
    /// Kill a node and delete its disk.
    Wipe,
    /// Kill both nodes and delete both disks.
    WipeBoth,
    /// Delete a node's disk while it runs.
    DiskGone,
    /// Pause a node (SIGSTOP), then resume it.
    Pause,
    /// Pause both nodes.
    PauseBoth,
    /// Shut a node down gracefully (SIGTERM).
    Stop,
    /// Shut both nodes down gracefully.
    StopBoth,
    /// Fill a node's disk.
    DiskFull,
    /// Fail an fsync of a node.
    SyncError,
    /// Limit a node's memory with a cgroup, so that the kernel kills it.
    MemoryGroup,
    /// Limit a node's memory with an rlimit, so that allocations fail.
    MemoryLimit,
    /// Close a node's connections to ZooKeeper by FIN, repeatedly.
    KeeperFin,
    /// Close them by RST.
    KeeperReset,
    /// Close only the node's side, leaving ZooKeeper's connection half-open.
    KeeperHalfOpen,
    /// Delay all traffic between a node and ZooKeeper.
    KeeperSilence,
    /// Forward a node's requests and drop ZooKeeper's replies.
    KeeperSwallow,
    /// Forward a few of a node's requests and drop the rest.
    KeeperRequests,
    /// Refuse a node's connections to ZooKeeper.
    KeeperRefuse,
    /// Silence all but one of a node's ZooKeeper servers, in turns. It changes sessions, and old requests arrive late.
    KeeperRotate,
    /// Add latency between the leader and ZooKeeper. With this fault, the nodes run with --lead-near-zookeeper.
    KeeperDelay,
    /// Close the connections to a node by FIN, repeatedly.
    PeerFin,
    /// Close them by RST.
    PeerReset,
    /// Delay traffic on a node's inbound peer connections.
    PeerSilence,
    /// Forward peer traffic to a node and drop its replies.
    PeerSwallow,
    /// Refuse connections to a node.
    PeerRefuse,
    /// Cut the link between a node and ZooKeeper.
    LinkKeeper,
    /// Cut the link between the nodes.
    LinkPeers,
    /// Cut the link between a node and its clients.
    LinkClients,
    /// Cut all links of a node.
    Unplug,
    /// Cut and restore the link between a node and ZooKeeper repeatedly.
    FlapKeeper,
    /// Cut and restore the link between the nodes repeatedly.
    FlapPeers,
    /// Cut and restore all links of a node repeatedly.
    FlapAll,
    /// Cut a ZooKeeper server's link.
    LinkMember,
    /// Cut all links of a node and of a ZooKeeper server at once.
    SiteLoss,
    /// Kill -9 a ZooKeeper server.
    MemberKill,
    /// Kill -9 the ZooKeeper leader.
    MemberLeaderKill,
    /// Pause a ZooKeeper server, then resume it.
    MemberPause,
    /// Pause the ZooKeeper leader, then resume it.
    MemberLeaderPause,
    /// Delay every fsync of one, two or all ZooKeeper servers.
    MemberSlowSync,
    /// Kill -9 all ZooKeeper servers at once.
    KeeperDown,
    /// Upgrade one ZooKeeper server, in random order; roll back when all are upgraded. Needs two releases.
    MemberUpgrade,
    /// Add a member to the group that never starts, then remove it.
    NodeAdd,
    /// Remove a running node from the group, then add it again with its disk.
    NodeRemove,
    /// Remove a running node from the group, then add one with a new id and an empty disk at its address.
    NodeReplace,
    /// Kill -9 the S3 server, or make the directory unavailable.
    StoreKill,
    /// Pause the S3 server, then resume it.
    StorePause,
    /// Close a node's connections to the S3 server by RST, repeatedly.
    StoreReset,
    /// Delay all traffic between a node and the S3 server.
    StoreSilence,
    /// Forward a node's requests and drop the S3 server's replies.
    StoreSwallow,
    /// Cut the link between a node and the S3 server.
    LinkStore,
    /// Send bursts of writes with short deadlines from 200 more clients.
    Surge,
}

/// What a fault requires of the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// No special requirement.
    Nothing,
    /// Network namespaces.
    Links,
    /// Mounting a tmpfs.
    Disk,
    /// Tracing processes with strace.
    Trace,
    /// A control group for memory.
    Cgroup,
    /// Two different ZooKeeper releases.
    Releases,
}

/// A bit set of parts of the system. At most one fault at a time affects each part.
pub(crate) type Parts = u16;

const NODES: Parts = 0b11;
const ZOOKEEPER_LINKS: Parts = 0b11 << 2;
const PEERS: Parts = 1 << 4;
const CLIENTS: Parts = 0b11 << 5;
const MEMBERS: Parts = 1 << 7;
const STORE: Parts = 1 << 8;
const STORE_LINKS: Parts = 0b11 << 9;
const MEMBERSHIP: Parts = 1 << 11;
const LATENCY: Parts = 1 << 12;
const MEMBER_DISKS: Parts = 1 << 13;
const LOAD: Parts = 1 << 14;

impl Kind {
    /// Every kind of fault.
    pub(crate) const ALL: &'static [Kind] = &[
        Kind::Kill,
        Kind::KillBoth,
        Kind::Wipe,
        Kind::WipeBoth,
        Kind::DiskGone,
        Kind::Pause,
        Kind::PauseBoth,
        Kind::Stop,
        Kind::StopBoth,
        Kind::DiskFull,
        Kind::SyncError,
        Kind::MemoryGroup,
        Kind::MemoryLimit,
        Kind::KeeperFin,
        Kind::KeeperReset,
        Kind::KeeperHalfOpen,
        Kind::KeeperSilence,
        Kind::KeeperSwallow,
        Kind::KeeperRequests,
        Kind::KeeperRefuse,
        Kind::KeeperRotate,
        Kind::KeeperDelay,
        Kind::PeerFin,
        Kind::PeerReset,
        Kind::PeerSilence,
        Kind::PeerSwallow,
        Kind::PeerRefuse,
        Kind::LinkKeeper,
        Kind::LinkPeers,
        Kind::LinkClients,
        Kind::Unplug,
        Kind::FlapKeeper,
        Kind::FlapPeers,
        Kind::FlapAll,
        Kind::LinkMember,
        Kind::SiteLoss,
        Kind::MemberKill,
        Kind::MemberLeaderKill,
        Kind::MemberPause,
        Kind::MemberLeaderPause,
        Kind::MemberSlowSync,
        Kind::KeeperDown,
        Kind::MemberUpgrade,
        Kind::NodeAdd,
        Kind::NodeRemove,
        Kind::NodeReplace,
        Kind::StoreKill,
        Kind::StorePause,
        Kind::StoreReset,
        Kind::StoreSilence,
        Kind::StoreSwallow,
        Kind::LinkStore,
        Kind::Surge,
    ];

    /// The fault's name on the command line and in reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Kill => "kill",
            Kind::KillBoth => "kill-both",
            Kind::Wipe => "wipe",
            Kind::WipeBoth => "wipe-both",
            Kind::DiskGone => "disk-gone",
            Kind::Pause => "pause",
            Kind::PauseBoth => "pause-both",
            Kind::Stop => "stop",
            Kind::StopBoth => "stop-both",
            Kind::DiskFull => "disk-full",
            Kind::SyncError => "sync-error",
            Kind::MemoryGroup => "memory-group",
            Kind::MemoryLimit => "memory-limit",
            Kind::KeeperFin => "keeper-fin",
            Kind::KeeperReset => "keeper-reset",
            Kind::KeeperHalfOpen => "keeper-half-open",
            Kind::KeeperSilence => "keeper-silence",
            Kind::KeeperSwallow => "keeper-swallow",
            Kind::KeeperRequests => "keeper-requests",
            Kind::KeeperRefuse => "keeper-refuse",
            Kind::KeeperRotate => "keeper-rotate",
            Kind::KeeperDelay => "keeper-delay",
            Kind::PeerFin => "peer-fin",
            Kind::PeerReset => "peer-reset",
            Kind::PeerSilence => "peer-silence",
            Kind::PeerSwallow => "peer-swallow",
            Kind::PeerRefuse => "peer-refuse",
            Kind::LinkKeeper => "link-keeper",
            Kind::LinkPeers => "link-peers",
            Kind::LinkClients => "link-clients",
            Kind::Unplug => "unplug",
            Kind::FlapKeeper => "flap-keeper",
            Kind::FlapPeers => "flap-peers",
            Kind::FlapAll => "flap-all",
            Kind::LinkMember => "link-member",
            Kind::SiteLoss => "site-loss",
            Kind::MemberKill => "member-kill",
            Kind::MemberLeaderKill => "member-leader-kill",
            Kind::MemberPause => "member-pause",
            Kind::MemberLeaderPause => "member-leader-pause",
            Kind::MemberSlowSync => "member-slow-sync",
            Kind::KeeperDown => "keeper-down",
            Kind::MemberUpgrade => "member-upgrade",
            Kind::NodeAdd => "node-add",
            Kind::NodeRemove => "node-remove",
            Kind::NodeReplace => "node-replace",
            Kind::StoreKill => "store-kill",
            Kind::StorePause => "store-pause",
            Kind::StoreReset => "store-reset",
            Kind::StoreSilence => "store-silence",
            Kind::StoreSwallow => "store-swallow",
            Kind::LinkStore => "link-store",
            Kind::Surge => "surge",
        }
    }

    /// What the fault requires of the host.
    pub(crate) fn need(self) -> Need {
        match self {
            Kind::DiskFull => Need::Disk,
            Kind::SyncError | Kind::MemberSlowSync => Need::Trace,
            Kind::MemoryGroup => Need::Cgroup,
            Kind::MemberUpgrade => Need::Releases,
            Kind::LinkKeeper
            | Kind::LinkPeers
            | Kind::LinkClients
            | Kind::Unplug
            | Kind::FlapKeeper
            | Kind::FlapPeers
            | Kind::FlapAll
            | Kind::LinkMember
            | Kind::SiteLoss
            | Kind::LinkStore => Need::Links,
            _ => Need::Nothing,
        }
    }

    /// The parts that the fault affects if it is aimed at `target`. Concurrent faults never share a part.
    pub(crate) fn parts(self, target: usize) -> Parts {
        // A per-node part has two adjacent bits. This isolates the lower one, and shifts it to the target node's.
        let of_target = |parts: Parts| parts.isolate_lowest_one() << (target % 2);
        match self {
            Kind::Kill
            | Kind::Wipe
            | Kind::DiskGone
            | Kind::Pause
            | Kind::Stop
            | Kind::DiskFull
            | Kind::SyncError
            | Kind::MemoryGroup
            | Kind::MemoryLimit => of_target(NODES),
            Kind::KillBoth | Kind::WipeBoth | Kind::PauseBoth | Kind::StopBoth => NODES,
            Kind::KeeperFin
            | Kind::KeeperReset
            | Kind::KeeperHalfOpen
            | Kind::KeeperSilence
            | Kind::KeeperSwallow
            | Kind::KeeperRequests
            | Kind::KeeperRefuse
            | Kind::KeeperRotate
            | Kind::LinkKeeper
            | Kind::FlapKeeper => of_target(ZOOKEEPER_LINKS),
            Kind::PeerFin
            | Kind::PeerReset
            | Kind::PeerSilence
            | Kind::PeerSwallow
            | Kind::PeerRefuse
            | Kind::LinkPeers
            | Kind::FlapPeers => PEERS,
            Kind::LinkClients => of_target(CLIENTS),
            Kind::Unplug | Kind::FlapAll => {
                of_target(ZOOKEEPER_LINKS) | PEERS | of_target(CLIENTS) | of_target(STORE_LINKS)
            }
            Kind::SiteLoss => Kind::Unplug.parts(target) | MEMBERS,
            Kind::KeeperDelay => LATENCY,
            Kind::Surge => LOAD,
            // It overlaps the faults that cause elections. A membership change could time out while it lasts.
            Kind::MemberSlowSync => MEMBER_DISKS | MEMBERSHIP,
            Kind::StoreKill | Kind::StorePause => STORE,
            Kind::StoreReset | Kind::StoreSilence | Kind::StoreSwallow | Kind::LinkStore => of_target(STORE_LINKS),
            Kind::LinkMember
            | Kind::MemberKill
            | Kind::MemberLeaderKill
            | Kind::MemberPause
            | Kind::MemberLeaderPause
            | Kind::MemberUpgrade => MEMBERS,
            // The nemesis waits for a membership change, which needs a quorum of ZooKeeper.
            Kind::KeeperDown => MEMBERS | MEMBERSHIP,
            Kind::NodeAdd => MEMBERSHIP,
            Kind::NodeRemove | Kind::NodeReplace => of_target(NODES) | MEMBERSHIP,
        }
    }

    /// Whether its target is a ZooKeeper server, and not a node.
    pub(crate) fn is_aimed_at_server(self) -> bool {
        self.parts(0) == MEMBERS || self == Kind::MemberSlowSync
    }

    /// Whether it is a fault of the object store, or of a node's connection to it.
    pub(crate) fn is_store_fault(self) -> bool {
        self.parts(0) & !(STORE | STORE_LINKS) == 0
    }

    /// Whether a run with this store, or without one, has the part that it affects.
    pub(crate) fn applies_to(self, store: Option<StoreKind>) -> bool {
        match store {
            Some(StoreKind::S3) => true,
            Some(_) => !self.is_store_fault() || self == Kind::StoreKill,
            None => !self.is_store_fault(),
        }
    }

    /// The fault's minimum and maximum duration in milliseconds. For comparison, the session timeout is two seconds.
    pub(crate) fn length_ms(self) -> (u64, u64) {
        match self {
            Kind::Kill | Kind::KillBoth | Kind::Wipe | Kind::WipeBoth | Kind::MemberUpgrade => (50, 3000),
            Kind::Pause | Kind::PauseBoth | Kind::MemberPause | Kind::MemberLeaderPause => (200, 7000),
            // Longer than the bound on a graceful shutdown.
            Kind::Stop | Kind::StopBoth => (8000, 9000),
            Kind::DiskGone | Kind::DiskFull | Kind::SyncError | Kind::MemoryGroup | Kind::MemoryLimit => (3000, 6000),
            Kind::KeeperDown => (2000, 9000),
            Kind::MemberSlowSync => (4000, 14_000),
            // Long enough for the leadership to move.
            Kind::KeeperDelay => (8000, 16_000),
            // Long enough to fill the WAL.
            _ if self.is_store_fault() => (1000, 12_000),
            _ => (300, 6000),
        }
    }

    /// Whether the fault may make a node exit or stop its group.
    pub(crate) fn may_be_fatal(self) -> bool {
        matches!(self, Kind::DiskGone | Kind::DiskFull | Kind::SyncError | Kind::MemoryGroup | Kind::MemoryLimit)
    }
}

/// A planned fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    /// The index of a node (0 or 1) or of a ZooKeeper server (0 to 2).
    pub(crate) target: usize,
    /// When the fault begins, relative to the start of its round.
    pub(crate) begin: Duration,
    /// How long the fault lasts.
    pub(crate) length: Duration,
    /// Seeds the random choices that are made when the fault is injected.
    pub(crate) seed: u64,
}

impl Fault {
    /// When the fault ends, relative to the start of its round.
    pub(crate) fn end(&self) -> Duration {
        self.begin + self.length
    }

    /// The parts that the fault affects.
    pub(crate) fn parts(&self) -> Parts {
        self.kind.parts(self.target)
    }

    /// The ZooKeeper server of a fault whose target is a node.
    pub(crate) fn server(&self) -> usize {
        (self.seed % 3) as usize
    }

    /// The fault's name and target, for the event log and the report.
    pub(crate) fn describe(&self) -> String {
        let target = match self.parts() {
            _ if self.kind == Kind::SiteLoss => {
                format!(" node {} and server {}", self.target % 2 + 1, self.server() + 1)
            }
            _ if matches!(self.kind, Kind::KeeperDown | Kind::MemberLeaderKill | Kind::MemberLeaderPause) => {
                String::new()
            }
            _ if self.kind == Kind::MemberSlowSync => String::new(),
            MEMBERS => format!(" server {}", self.target + 1),
            NODES | STORE | MEMBERSHIP | LATENCY | LOAD => String::new(),
            PEERS if matches!(self.kind, Kind::LinkPeers | Kind::FlapPeers) => String::new(),
            _ => format!(" node {}", self.target % 2 + 1),
        };
        format!("{}{target}", self.kind.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_of_different_nodes_and_of_different_parts_may_coincide() {
        assert_eq!(Kind::Kill.parts(0) & Kind::Kill.parts(1), 0);
        assert_eq!(Kind::Kill.parts(0) & Kind::KeeperReset.parts(0), 0);
        assert_ne!(Kind::Kill.parts(0) & Kind::WipeBoth.parts(1), 0);
        assert_ne!(Kind::Unplug.parts(1) & Kind::KeeperSilence.parts(1), 0);
        assert_ne!(Kind::Unplug.parts(1) & Kind::FlapPeers.parts(0), 0);
        assert_eq!(Kind::Unplug.parts(1) & Kind::KeeperSilence.parts(0), 0);
    }

    #[test]
    fn membership_changes_coincide_with_every_fault_that_leaves_zookeeper_a_quorum() {
        for change in [Kind::NodeAdd, Kind::NodeRemove, Kind::NodeReplace] {
            for fault in
                [Kind::SiteLoss, Kind::MemberPause, Kind::MemberLeaderPause, Kind::KeeperRotate, Kind::KeeperDelay]
            {
                assert_eq!(change.parts(0) & fault.parts(0), 0, "{change:?} {fault:?}");
            }
            assert_ne!(change.parts(0) & Kind::KeeperDown.parts(0), 0);
        }
    }
}
