//! Decides where new connections go, and whose connections are closed. It uses no clock and no I/O.
//!
//! A timer cannot tell a slow path from a dead node, but another node can. Closing therefore needs both a sign from the
//! node itself and a confirmation from another one:
//!
//! | The node | Another node |
//! |---|---|
//! | Is briefly silent, or says that it does not serve | Leads and serves, and says that it has lost or replaced it |
//! | Fails its check, which it does only once a peer serves better | Serves |
//! | Is silent for seconds, also towards its clients | Passes its check |
//!
//! Silence is counted in the answers of the other nodes. It does not grow while the gateway is paused or cut off from
//! all of them, and it grows more slowly on a congested link.

use std::cmp::Reverse;
use std::fmt;

use super::report::{Check, Report, Status};

/// The missed answers after which a node is briefly silent: about 0.1 s, which passes during the failover itself.
const BRIEF_SILENCE: u32 = 4;
/// The missed answers after which silence alone closes a node's connections: about 5 s, which outlasts several
/// retransmissions and two new connections.
const LONG_SILENCE: u32 = 160;
/// How often a replaced leader must say that it does not serve before its connections are closed. A replaced leader
/// that works follows the new one before its second answer.
const UNSERVED_ANSWERS: u32 = 2;

/// What the polls have shown. Nodes are numbered by their position in `--endpoints`.
#[derive(Clone, Debug)]
pub(super) struct Observations {
    nodes: Vec<Node>,
}

#[derive(Clone, Debug, Default)]
struct Node {
    /// Its last answer.
    report: Option<Report>,
    /// Whether its last poll succeeded.
    is_reachable: bool,
    /// How often each node has answered since this one did.
    missed: Vec<u32>,
    /// The term in which it last led, unless it has served as a follower since.
    led: Option<u64>,
    /// How often it has said that it does not serve, since another node took over from it.
    unserved_answers: u32,
    /// Another node has lacked ZooKeeper since this one last served. Nodes recover from that at different moments.
    shares_outage: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Decision {
    /// The nodes for new connections, best first. Never empty.
    pub(super) routes: Vec<(usize, Standing)>,
    /// The other nodes, whose connections are closed.
    pub(super) closed: Vec<(usize, Reason)>,
}

/// How well a node suits a new connection, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    Leads,
    Serves,
    Waits,
    ShuttingDown,
    Fails,
    Unreachable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    SilentAndReplaced,
    SilentAndLost,
    UnservedAndReplaced,
    UnservedAndLost,
    FailsCheck,
    LongSilence,
}

impl Observations {
    pub(super) fn new(nodes: usize) -> Self {
        Self { nodes: vec![Node { missed: vec![0; nodes], ..Node::default() }; nodes] }
    }

    /// Records a poll of node `at`. `report` is `None` if the poll failed.
    pub(super) fn record(&mut self, at: usize, report: Option<Report>) {
        self.nodes[at].is_reachable = report.is_some();
        let Some(report) = report else { return };
        for node in &mut self.nodes {
            node.missed[at] = node.missed[at].saturating_add(1);
        }
        let is_replaced =
            self.others(at).filter_map(Node::leadership).any(|it| it.took_over && self.nodes[at].led_before(it));
        let node = &mut self.nodes[at];
        node.missed.fill(0);
        match &report.status {
            Some(status) if status.leads => node.led = Some(status.term),
            Some(status) if status.serves => node.led = None,
            _ => {}
        }
        node.report = Some(report);
        if is_replaced && node.is_unserved() {
            node.unserved_answers = node.unserved_answers.saturating_add(1);
        } else {
            node.unserved_answers = 0;
        }
        for at in 0..self.nodes.len() {
            let is_outage = self.others(at).filter_map(Node::status).any(|status| status.lacks_zookeeper);
            let node = &mut self.nodes[at];
            node.shares_outage = node.is_unserved() && (node.shares_outage || is_outage);
        }
    }

    /// Records that node `at` has sent bytes to a client. An overloaded node may do that while its polls time out.
    pub(super) fn record_traffic(&mut self, at: usize) {
        for missed in &mut self.nodes[at].missed {
            *missed = BRIEF_SILENCE.min(*missed);
        }
    }

    fn others(&self, at: usize) -> impl Iterator<Item = &Node> {
        self.nodes.iter().enumerate().filter(move |(other, _)| *other != at).map(|(_, node)| node)
    }
}

pub(super) fn decide(seen: &Observations) -> Decision {
    let mut routes = Vec::new();
    let mut closed = Vec::new();
    for (at, node) in seen.nodes.iter().enumerate() {
        match seen.others(at).find_map(|other| reason_to_close(node, other)) {
            Some(reason) => closed.push((at, reason)),
            None => routes.push((at, node.standing())),
        }
    }
    // Within one standing, prefer the higher term, because a deposed leader may still believe that it leads.
    routes.sort_by_key(|&(at, standing)| (standing, Reverse(seen.nodes[at].status().map(|it| (it.term, it.leads)))));
    Decision { routes, closed }
}

/// Returns why the connections of `node` must be closed, given what `other` reports. `None` means that `other` gives no
/// reason to close them.
fn reason_to_close(node: &Node, other: &Node) -> Option<Reason> {
    if !other.has_answered_recently() || other.check() != Some(Check::Passes) {
        return None;
    }
    if node.silence() >= LONG_SILENCE {
        return Some(Reason::LongSilence);
    }
    match node.check()? {
        // A node that shuts down completes its requests, and then closes its connections itself.
        Check::ShuttingDown => return None,
        Check::Fails if !other.is_unserved() => return Some(Reason::FailsCheck),
        Check::Fails | Check::Passes => {}
    }
    let status = node.status()?;
    let leader = other.leadership().filter(|leader| leader.term >= status.term)?;
    let is_replaced = node.led_before(leader);
    let is_lost = leader.lost.contains(&status.id);
    let is_silent = node.silence() >= BRIEF_SILENCE;
    // A leader with a fault of its own leaves by a transfer. After any other transfer, it soon serves as a follower.
    let stays_unserved = status.has_own_fault || (node.unserved_answers >= UNSERVED_ANSWERS && !node.shares_outage);
    if is_silent && is_replaced && leader.took_over {
        Some(Reason::SilentAndReplaced)
    } else if is_silent && is_lost {
        Some(Reason::SilentAndLost)
    } else if node.is_unserved() && is_replaced && stays_unserved {
        Some(Reason::UnservedAndReplaced)
    } else if node.is_unserved() && is_lost {
        Some(Reason::UnservedAndLost)
    } else {
        None
    }
}

impl Node {
    fn check(&self) -> Option<Check> {
        self.report.as_ref().map(|report| report.check)
    }

    fn status(&self) -> Option<&Status> {
        self.report.as_ref()?.status.as_ref()
    }

    /// Its status, if it leads and serves.
    fn leadership(&self) -> Option<&Status> {
        self.status().filter(|status| status.leads && status.serves)
    }

    fn led_before(&self, leader: &Status) -> bool {
        self.led.is_some_and(|term| term < leader.term)
    }

    fn is_unserved(&self) -> bool {
        self.status().is_some_and(|status| !status.serves)
    }

    /// The most answers that any other node has given since this node's last one.
    fn silence(&self) -> u32 {
        self.missed.iter().copied().max().unwrap_or(0)
    }

    /// Whether its last answer is recent enough to count against another node.
    fn has_answered_recently(&self) -> bool {
        self.is_reachable && self.silence() < BRIEF_SILENCE
    }

    /// Ranks the node for new connections. A brief silence does not lower its rank, because packet loss would then send
    /// connections to a follower, where they would stay.
    fn standing(&self) -> Standing {
        if !self.is_reachable {
            return Standing::Unreachable;
        }
        match self.check() {
            None => Standing::Unreachable,
            Some(Check::Fails) => Standing::Fails,
            Some(Check::ShuttingDown) => Standing::ShuttingDown,
            Some(Check::Passes) if self.leadership().is_some() => Standing::Leads,
            Some(Check::Passes) if self.status().is_some_and(|status| status.serves) => Standing::Serves,
            Some(Check::Passes) => Standing::Waits,
        }
    }
}

/// Says why a node of this standing is the best one.
impl fmt::Display for Standing {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Leads => "it leads",
            Self::Serves => "it serves, and no leader takes connections",
            Self::Waits => "it passes its check, and no node is known to serve",
            Self::ShuttingDown | Self::Fails => "it answers, and no node passes its check",
            Self::Unreachable => "no node answers",
        })
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::SilentAndReplaced => "it is silent, and another node has replaced it as the leader",
            Self::SilentAndLost => "it is silent, and the leader has lost it",
            Self::UnservedAndReplaced => "it cannot serve, and another node has replaced it as the leader",
            Self::UnservedAndLost => "it cannot serve, and the leader has lost it",
            Self::FailsCheck => "it fails /health?balancer, and another node serves",
            Self::LongSilence => "it has been silent for seconds, while another node answers",
        })
    }
}

#[cfg(test)]
mod tests;
