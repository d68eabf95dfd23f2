//! The links between processes: handshakes, messages and network faults.

use std::collections::{BTreeMap, BTreeSet};

use bequest::unstable::replica::{Incarnation, Input, LinkEvent, LinkProgress, NodeId};
use bytes::Bytes;
use rand::RngExt;

use crate::checkers::fault_coverage::FaultHit;
use crate::environment::rng::{Component, StreamId};
use crate::environment::world::{Pid, Place, SimEvent, World};
use crate::faults::crash::Termination;
use crate::faults::mix::{MILLI, Micros, SECOND};
use crate::suites::golden::peers::{has_digests, without_features};

/// How one node fails to reach another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Block {
    /// Packets are dropped.
    Silent,
    /// A firewall refuses connections.
    Reject,
}

/// A fault of the path from one node to another that still lets connections succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// Large messages are dropped, and the others arrive.
    DropsLarge,
    /// Nothing behind a large message arrives until the receiver gives up the connection, as with TCP and a wrong MTU.
    StallsAtLarge,
    /// A large message ends the connection almost at once.
    ResetsAtLarge,
    /// Each byte takes this long, and messages queue.
    Slow(Micros),
}

const LARGE_BYTES: usize = 1_400;
/// The silence after which the driver closes a connection.
const SILENCE_MAX: Micros = 3 * SECOND;

/// The network's current faults.
#[derive(Debug, Default)]
pub struct Network {
    /// The blocked paths, by source and destination.
    pub blocked: BTreeMap<(u64, u64), Block>,
    pub link_faults: BTreeMap<(u64, u64), LinkFault>,
    /// Hosts without power, which do not even refuse a connection, and until when.
    pub powered_off: BTreeMap<Place, Micros>,
    /// Nodes that register without their release, as outdated ones do.
    pub outdated: BTreeSet<u64>,
    /// Nodes whose messages have no feature bits.
    pub without_features: BTreeSet<u64>,
    /// Nodes that run without `lead_near_zookeeper`, although the mix has it.
    pub unplaced: BTreeSet<u64>,
    /// Every message is lost, while the links stay up.
    pub loses_everything: bool,
    /// The time that each direction between two nodes takes, beyond the mix's latency.
    pub distance: Micros,
}

/// One process's ends of its links.
#[derive(Debug, Default)]
pub struct Links {
    orders: BTreeMap<NodeId, DialOrder>,
    up: BTreeMap<NodeId, LinkEnd>,
    refused: BTreeMap<NodeId, Incarnation>,
}

#[derive(Clone, Debug)]
struct DialOrder {
    incarnation: Incarnation,
    address: String,
    serial: u64,
}

#[derive(Clone, Copy, Debug)]
struct LinkEnd {
    link: u64,
    peer: Pid,
    arrive_at: Micros,
}

impl World {
    fn blocked(&self, from: u64, to: u64) -> Option<Block> {
        self.network.blocked.get(&(from, to)).copied()
    }

    pub fn has_dead_link(&self) -> bool {
        let mut ends = self.processes.values().flat_map(|process| process.ends.up.values());
        ends.any(|end| !self.processes.contains_key(&end.peer))
    }

    fn listener(&self, address: &str) -> Option<Pid> {
        self.processes.values().find(|process| process.place.address() == address).map(|process| process.pid)
    }

    fn is_powered_off(&self, address: &str) -> bool {
        self.network.powered_off.iter().any(|(place, until)| place.address() == address && *until > self.now)
    }

    /// Starts to dial a peer, and keeps redialling until the core forgets it.
    pub fn order_link(&mut self, pid: Pid, peer: NodeId, incarnation: Incarnation, address: String) {
        let serial = self.next_serial();
        let Some(process) = self.processes.get_mut(&pid) else { return };
        process.ends.orders.insert(peer, DialOrder { incarnation, address, serial });
        self.after(1, SimEvent::Dial(pid, peer, serial));
    }

    /// Stops dialling a peer, ends the link to this incarnation, and accepts no other from it.
    pub fn refuse_link(&mut self, pid: Pid, peer: NodeId, incarnation: Incarnation) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        process.ends.orders.remove(&peer);
        process.ends.refused.insert(peer, incarnation);
        let Some(end) = process.ends.up.get(&peer).copied() else { return };
        if self.processes.get(&end.peer).and_then(|peer| peer.incarnation) <= Some(incarnation) {
            self.after(1, SimEvent::LinkDown(pid, peer, end.link));
        }
    }

    pub fn cancel_link_order(&mut self, pid: Pid, peer: NodeId) {
        if let Some(process) = self.processes.get_mut(&pid).filter(|process| !process.ends.up.contains_key(&peer)) {
            process.ends.orders.remove(&peer);
            self.counts.one("peer forgotten");
        }
    }

    fn dial_later(&mut self, pid: Pid, peer: NodeId, serial: u64) {
        let Some(mut rng) = self.rng_of(pid, Component::Dial(peer.0)) else { return };
        let delay = rng.random_range(10 * MILLI..100 * MILLI);
        self.after(delay, SimEvent::Dial(pid, peer, serial));
    }

    pub fn dial(&mut self, pid: Pid, peer: NodeId, serial: u64) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.paused {
            process.frozen.push(SimEvent::Dial(pid, peer, serial));
            return;
        }
        let node = process.place.node;
        let Some(order) = process.ends.orders.get(&peer).filter(|order| order.serial == serial).cloned() else {
            return;
        };
        let Some(own) = process.incarnation else {
            self.dial_later(pid, peer, serial);
            return;
        };
        let linked = process.ends.up.get(&peer).map(|end| end.peer);
        let there = self.listener(&order.address);
        if linked.is_some() && linked == there {
            self.dial_later(pid, peer, serial);
            return;
        }
        let to = self.blocked(node, peer.0);
        let back = self.blocked(peer.0, node);
        let refused = to == Some(Block::Reject)
            || (to.is_none() && back.is_none() && there.is_none() && !self.is_powered_off(&order.address));
        if refused {
            if linked.is_none() {
                self.counts.one("connection refused");
                self.enqueue(pid, Input::Link(peer, LinkEvent::Refused));
            }
            self.dial_later(pid, peer, serial);
            return;
        }
        let handshake = there.filter(|_| to.is_none() && back.is_none()).filter(|there| {
            self.processes.get(there).is_some_and(|process| {
                let is_current = process.incarnation.is_some_and(|incarnation| incarnation >= order.incarnation);
                !process.paused && is_current && process.ends.refused.get(&NodeId(node)) < Some(&own)
            })
        });
        let round_trip = 2 * self.network.distance;
        // The kernel accepts connections for a paused process.
        let is_paused = there.and_then(|there| self.processes.get(&there)).is_some_and(|process| process.paused);
        if is_paused && to.is_none() && back.is_none() {
            self.after(1 + round_trip, SimEvent::LinkProgress(pid, peer, LinkProgress::Accepted));
        }
        if let Some(there) = handshake {
            if round_trip > 0 {
                // One node dials, and the other probes.
                self.after(round_trip, SimEvent::LinkProgress(pid, peer, LinkProgress::Accepted));
                self.after(round_trip, SimEvent::LinkProgress(there, NodeId(node), LinkProgress::Accepted));
            }
            let link = self.next_serial();
            // TCP, TLS and the hello take a round trip each.
            let first = 3 * round_trip + self.draw_link_latency(pid, peer);
            let second = 3 * round_trip + self.draw_link_latency(there, NodeId(node));
            self.note(("link", pid.0, there.0), || format!("{pid:?} ({own:?}) links to {there:?}"));
            let end = LinkEnd { link, peer: there, arrive_at: 0 };
            self.replace_end(pid, peer, end);
            self.replace_end(there, NodeId(node), LinkEnd { link, peer: pid, arrive_at: 0 });
            self.after(first, SimEvent::LinkUp(pid, peer, link));
            self.after(second, SimEvent::LinkUp(there, NodeId(node), link));
        }
        self.dial_later(pid, peer, serial);
    }

    /// Draws the latency from a process to a node.
    fn draw_link_latency(&mut self, pid: Pid, to: NodeId) -> Micros {
        let Some(mut rng) = self.rng_of(pid, Component::Link(to.0)) else { return self.mix.network.max };
        self.draw_latency(&mut rng, self.mix.network)
    }

    fn replace_end(&mut self, pid: Pid, peer: NodeId, end: LinkEnd) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.ends.up.insert(peer, end).is_some() {
            self.enqueue(pid, Input::Link(peer, LinkEvent::Down));
        }
    }

    pub fn link_up(&mut self, pid: Pid, peer: NodeId, link: u64) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.paused {
            process.frozen.push(SimEvent::LinkUp(pid, peer, link));
            return;
        }
        let Some(end) = process.ends.up.get(&peer).filter(|end| end.link == link).copied() else { return };
        let incarnation = self.processes.get(&end.peer).and_then(|process| process.incarnation);
        match incarnation {
            Some(incarnation) => self.enqueue(pid, Input::Link(peer, LinkEvent::Up { incarnation })),
            // The peer died during the handshake.
            None => {
                if let Some(process) = self.processes.get_mut(&pid) {
                    process.ends.up.remove(&peer);
                }
            }
        }
    }

    pub fn link_down(&mut self, pid: Pid, peer: NodeId, link: u64) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.paused {
            process.frozen.push(SimEvent::LinkDown(pid, peer, link));
            return;
        }
        let node = process.place.node;
        let Some(end) = process.ends.up.get(&peer).filter(|end| end.link == link).copied() else { return };
        process.ends.up.remove(&peer);
        self.note(("link down", pid.0, peer.0), || format!("{pid:?} finds its link to {peer:?} ended"));
        self.enqueue(pid, Input::Link(peer, LinkEvent::Down));
        if let Some(order) = self.processes.get(&pid).and_then(|process| process.ends.orders.get(&peer)) {
            let serial = order.serial;
            let Some(mut rng) = self.rng_of(pid, Component::Dial(peer.0)) else { return };
            let delay = rng.random_range(1..5 * MILLI);
            self.after(delay, SimEvent::Dial(pid, peer, serial));
        }
        // The peer notices too, unless the path to it is blocked.
        if self.blocked(node, peer.0).is_none() {
            let delay = self.draw_link_latency(pid, peer);
            self.after(delay, SimEvent::LinkDown(end.peer, NodeId(node), link));
        }
    }

    /// Sends a core's message, subject to the network's faults.
    pub fn send(&mut self, pid: Pid, peer: NodeId, bytes: Bytes) {
        if !self.processes.get(&pid).is_some_and(|process| process.ends.up.contains_key(&peer)) {
            return;
        }
        let Some(mut rng) = self.rng_of(pid, Component::Link(peer.0)) else { return };
        self.counts.one("message");
        if has_digests(&bytes) {
            self.counts.one("digests sent");
        }
        let delay = self.network.distance + self.draw_latency(&mut rng, self.mix.network);
        let dropped = self.draw_hit(pid, &mut rng, FaultHit::MessageDropped, self.mix.dropped);
        let reordered = self.draw_hit(pid, &mut rng, FaultHit::MessageLate, self.mix.reordered);
        let duplicated = self.draw_hit(pid, &mut rng, FaultHit::MessageTwice, self.mix.duplicated);
        let stale = self.draw_hit(pid, &mut rng, FaultHit::MessageFromThePast, self.mix.stale);
        let extra = rng.random_range(0..50 * MILLI);
        let now = self.now;
        let Some(process) = self.processes.get(&pid) else { return };
        let from = NodeId(process.place.node);
        let bytes = if self.network.without_features.contains(&from.0) { without_features(&bytes) } else { bytes };
        let hits = [
            (dropped, FaultHit::MessageDropped),
            (reordered, FaultHit::MessageLate),
            (duplicated, FaultHit::MessageTwice),
            (stale, FaultHit::MessageFromThePast),
        ];
        // A dropped message counts for no other fault.
        for (_, fault_hit) in hits.into_iter().filter(|(hits, _)| *hits).take(if dropped { 1 } else { 4 }) {
            self.record_hit(fault_hit, pid);
        }
        let Some(end) = self.processes.get_mut(&pid).and_then(|process| process.ends.up.get_mut(&peer)) else { return };
        if dropped || self.network.loses_everything {
            self.counts.one("message dropped");
            return;
        }
        match self.network.link_faults.get(&(from.0, peer.0)) {
            Some(LinkFault::Slow(per_byte)) => {
                end.arrive_at = end.arrive_at.max(now) + per_byte * bytes.len() as Micros;
            }
            Some(LinkFault::DropsLarge) if bytes.len() > LARGE_BYTES => return,
            Some(fault) if bytes.len() > LARGE_BYTES => {
                let ends_in = if *fault == LinkFault::StallsAtLarge { SILENCE_MAX } else { 100 * MILLI };
                end.arrive_at = end.arrive_at.max(now + ends_in + MILLI);
                let down = SimEvent::LinkDown(end.peer, from, end.link);
                return self.after(ends_in, down);
            }
            _ => {}
        }
        let at = if reordered {
            now + delay + extra
        } else {
            end.arrive_at = end.arrive_at.max(now + delay);
            end.arrive_at
        };
        let (to, link) = (end.peer, end.link);
        self.after(at - now, SimEvent::Message { to, from, link, bytes: bytes.clone() });
        if stale {
            // A router keeps a copy, and later delivers it to whichever process has the address.
            let delay = rng.random_range(MILLI..SECOND);
            self.after(delay, SimEvent::Stale { to: peer, from, bytes: bytes.clone() });
        }
        if duplicated {
            self.counts.one("message duplicated");
            self.after(at - now + extra, SimEvent::Message { to, from, link, bytes });
        }
    }

    pub fn message(&mut self, to: Pid, from: NodeId, link: u64, bytes: Bytes) {
        let Some(process) = self.processes.get_mut(&to) else { return };
        if process.paused {
            process.frozen.push(SimEvent::Message { to, from, link, bytes });
            return;
        }
        let current = process.ends.up.get(&from).is_some_and(|end| end.link == link);
        let node = process.place.node;
        if self.blocked(from.0, node).is_some() {
            self.counts.one("message lost in a partition");
            return;
        }
        if current {
            self.enqueue(to, Input::Link(from, LinkEvent::Message(bytes)));
        }
    }

    /// Delivers an old message, regardless of what has happened to its link and to the processes at both ends.
    pub fn stale_message(&mut self, to: NodeId, from: NodeId, bytes: Bytes) {
        let there = self.at(Place { node: to.0, host: 0 });
        if let Some(pid) = there.filter(|_| !self.healing && self.blocked(from.0, to.0).is_none()) {
            self.counts.one("message delivered long after");
            self.enqueue(pid, Input::Link(from, LinkEvent::Message(bytes)));
        }
    }

    /// Asks which process listens at an address, and reports its nonce to the core.
    pub fn probe(&mut self, pid: Pid, address: &str) {
        let Some(node) = self.processes.get(&pid).map(|process| process.place.node) else { return };
        let answer = self
            .listener(address)
            .and_then(|there| self.processes.get(&there))
            .filter(|there| !there.paused)
            .filter(|there| self.blocked(node, there.place.node).is_none())
            .map(|there| there.nonce);
        let Some(mut rng) = self.rng_of(pid, Component::Dial(node)) else { return };
        let delay = match answer {
            Some(_) => self.draw_latency(&mut rng, self.mix.network) * 2,
            None => rng.random_range(MILLI..SECOND),
        };
        self.after(delay, SimEvent::Deliver(pid, Input::Probed { nonce: answer }));
    }

    /// Ends the links of a process that dies. Its peers notice quickly only if a reset reaches them.
    pub fn close_links(&mut self, pid: Pid, termination: Termination) {
        let Some(process) = self.processes.get(&pid) else { return };
        let (place, node, instance) = (process.place, process.place.node, process.instance);
        let ends: Vec<(NodeId, LinkEnd)> = process.ends.up.iter().map(|(peer, end)| (*peer, *end)).collect();
        if termination == Termination::Power {
            let until =
                self.now + self.rng(StreamId::Process(instance, Component::Termination)).random_range(0..SECOND);
            self.network.powered_off.insert(place, until);
        }
        for (peer, end) in ends {
            let told = termination != Termination::Power && self.blocked(node, peer.0).is_none();
            let mut rng = self.rng(StreamId::Process(instance, Component::Link(peer.0)));
            let delay = match told {
                true => self.draw_latency(&mut rng, self.mix.network),
                false => rng.random_range(200 * MILLI..3 * SECOND),
            };
            self.after(delay, SimEvent::LinkDown(end.peer, NodeId(node), end.link));
        }
    }

    /// Blocks the path between two nodes. Each side notices independently, and perhaps not before the fault ends.
    pub fn block(&mut self, from: u64, to: u64, block: Block) {
        self.network.blocked.insert((from, to), block);
        for (pid, peer, end) in self.ends_between(from, to) {
            let mut rng = self.rng(StreamId::Path(from, to));
            if block == Block::Reject || rng.random_bool(0.5) {
                let most = if block == Block::Reject { 50 * MILLI } else { 2 * SECOND };
                let delay = rng.random_range(1..most);
                self.after(delay, SimEvent::LinkDown(pid, peer, end.link));
            }
        }
    }

    /// Breaks the links between two nodes.
    pub fn unlink(&mut self, one: u64, other: u64) {
        for (pid, peer, end) in self.ends_between(one, other) {
            let delay = self.rng(StreamId::Path(one, other)).random_range(1..5 * MILLI);
            self.after(delay, SimEvent::LinkDown(pid, peer, end.link));
        }
    }

    /// Whether a process has a link to any peer.
    pub fn is_linked(&self, pid: Pid) -> bool {
        self.processes.get(&pid).is_some_and(|process| !process.ends.up.is_empty())
    }

    fn ends_between(&self, one: u64, other: u64) -> Vec<(Pid, NodeId, LinkEnd)> {
        let both = [(one, other), (other, one)];
        self.processes
            .values()
            .flat_map(|process| process.ends.up.iter().map(move |(peer, end)| (process, *peer, *end)))
            .filter(|(process, peer, _)| both.contains(&(process.place.node, peer.0)))
            .map(|(process, peer, end)| (process.pid, peer, end))
            .collect()
    }
}
