//! The snapshot store. Its requests and replies travel in any order.
//!
//! A request that was sent takes effect even if its process has died, and a reply of `Failed` says nothing about it.

mod bucket;

use std::collections::{BTreeMap, BTreeSet};

use bequest::unstable::replica::{Input, StoreCall};
use bequest_recovery::catalog::Catalog;
use bequest_recovery::claims::Claim;
use bequest_recovery::pack::{ObjectName, Pack};
use bequest_recovery::store::{Location, Reply, Request};
use rand::RngExt;

use crate::environment::rng::{Component, SimRng};
use crate::environment::world::{Pid, SimEvent, World};
use crate::faults::misconfiguration::Misconfiguration;
use crate::faults::mix::{MILLI, Micros, SECOND};
use crate::faults::store::Outage;
use bucket::Bucket;
pub use bucket::Damage;

/// The store's URL. Nothing opens it.
pub const URL: &str = "file:///simulated";
/// The longest delay of a late request or reply, which outlasts several leaderships.
const LATE_MAX: Micros = 4 * SECOND;
/// How long the client waits for a store that hangs.
const TIMEOUT: Micros = 20 * SECOND;

/// Selects requests.
pub type Kind = fn(&Request) -> bool;

#[derive(Debug, Default)]
pub struct Store {
    pub bucket: Bucket,
    /// Requests that were sent and have not arrived.
    pub in_flight: BTreeMap<u64, Sent>,
    hold: Option<(Pid, Kind)>,
    held: Vec<Sent>,
    /// Every name that a `Delete` was sent for. The request may land at any time, so none may be published afterwards.
    pub condemned: BTreeSet<ObjectName>,
    /// How the store fails for each node.
    pub outages: BTreeMap<u64, Outage>,
    /// How often an outage has refused each pack.
    pub refusals: BTreeMap<ObjectName, u64>,
    pub setup: Misconfiguration,
    /// A clone of the group has written to the store.
    pub has_clone: bool,
    /// When damage last left the group without a complete set of objects.
    pub unrecoverable_at: Option<Micros>,
}

#[derive(Debug)]
pub struct Sent {
    pid: Pid,
    group: usize,
    /// The group's term when it was sent.
    term: u64,
    request: Request,
    /// The call to answer, unless it has failed already.
    id: Option<u64>,
    rng: SimRng,
}

impl Store {
    /// From now on, such requests of this process wait for [`World::release_store`].
    pub fn hold(&mut self, pid: Pid, kind: Kind) {
        self.hold = Some((pid, kind));
    }

    /// Makes the store fail in this way for these nodes.
    pub fn fail(&mut self, outage: Outage, nodes: &[u64]) {
        self.outages.extend(nodes.iter().map(|node| (*node, outage)));
    }

    pub fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }
}

impl World {
    /// Sends the calls of a step, or some of them if the process is being killed.
    pub fn send_store_calls(&mut self, pid: Pid, mut calls: Vec<StoreCall>, killed: Option<&mut SimRng>) {
        if let Some(rng) = killed.filter(|_| !calls.is_empty()) {
            calls.truncate(rng.random_range(0..=calls.len()));
        }
        self.count_route(pid, &calls);
        calls.into_iter().for_each(|call| self.call_store(pid, call));
    }

    /// Counts where a restore begins, which its first read shows.
    fn count_route(&mut self, pid: Pid, calls: &[StoreCall]) {
        let (Some(process), Some(Request::Get(name))) = (self.processes.get(&pid), calls.first().map(|c| &c.request))
        else {
            return;
        };
        let Some(group) = self.groups.iter().position(|group| group.mirror.uuid == name.group) else { return };
        let progress = process.replicas[group].store().and_then(|status| status.restore.as_ref());
        if name.pack > 0 || progress.is_none_or(|progress| progress.done_bytes > 0) {
            return;
        }
        let newest = self.groups[group].mirror.published().next().map(Catalog::snapshot);
        match self.store.bucket.contents(*name) {
            Some(Pack::Log(_)) if !process.replicas[group].machine.restoring() => self.counts.one("store: state kept"),
            Some(Pack::Chunks(_)) if newest.is_some_and(|it| it.upload != name.upload) => {
                self.counts.one("store: older snapshot read");
            }
            _ => {}
        }
    }

    fn call_store(&mut self, pid: Pid, StoreCall { id, url, request, .. }: StoreCall) {
        let (Some(mut rng), Some(mix)) = (self.rng_of(pid, Component::Store), self.mix.store) else { return };
        assert_eq!(url, URL, "a call goes to another store");
        let group = self.check_store_request(&request);
        if let Request::Get(name) = request {
            self.check_download(pid, name);
        }
        self.trace.add_line(self.now, || {
            format!("{pid:?} -> store call {id}: {}", crate::environment::trace_format::store_request(&request))
        });
        let process = self.processes.get_mut(&pid).expect("it has just drawn");
        if !is_probe(&request) && !matches!(request, Request::Peek(_)) {
            process.asked.calls_store(id, group, &request);
        }
        if self.store.outages.get(&process.place.node) == Some(&Outage::Hang) {
            return self.after(TIMEOUT, SimEvent::StoreReply(pid, id, Reply::Failed("timed out".to_owned())));
        }
        let mut delay = self.draw_latency(&mut rng, mix.delay);
        if matches!(request, Request::Put(_, Pack::Chunks(_))) {
            delay *= mix.snapshot_slowdown;
        }
        delay += self.copy_time_of_request(&mut rng, &request);
        // Listings and deletions are rare, and the most dangerous when they are late.
        let is_collection = matches!(request, Request::List(_) | Request::Delete(_));
        let is_late = self.draw_fault(&mut rng, "late", if is_collection { 8 * mix.late } else { mix.late });
        let times_out = is_late && rng.random_bool(0.7);
        if times_out {
            self.after(delay, SimEvent::StoreReply(pid, id, Reply::Failed("timed out".to_owned())));
        }
        if is_late {
            delay += late_by(&mut rng);
        }
        let (serial, term) = (self.next_serial(), self.groups[group].mirror.ballot.0.term);
        self.store.in_flight.insert(serial, Sent { pid, group, term, request, id: (!times_out).then_some(id), rng });
        self.after(delay, SimEvent::StoreRequest(serial));
    }

    /// A request arrives at the store.
    pub fn serve_store(&mut self, serial: u64) {
        match self.store.in_flight.remove(&serial) {
            Some(sent)
                if self.store.hold.is_some_and(|(pid, kind)| pid == sent.pid && kind(&sent.request))
                    && !is_probe(&sent.request) =>
            {
                self.store.held.push(sent);
            }
            Some(sent) => self.answer_from_store(sent),
            None => {}
        }
    }

    /// Serves the requests that were held back, and holds no more.
    pub fn release_store(&mut self) {
        self.store.hold = None;
        std::mem::take(&mut self.store.held).into_iter().for_each(|sent| self.answer_from_store(sent));
    }

    fn answer_from_store(&mut self, mut sent: Sent) {
        let mix = self.mix.store.expect("only such a mix sends requests");
        let reply = self.execute_in_store(&mut sent);
        self.note(("store", sent.pid, sent.id), || {
            format!("the store serves {}", crate::environment::trace_format::store_request(&sent.request))
        });
        let Some(id) = sent.id else { return };
        let mut delay = self.draw_latency(&mut sent.rng, mix.delay);
        if self.draw_fault(&mut sent.rng, "reply-late", mix.late) {
            delay += late_by(&mut sent.rng);
        }
        self.after(delay, SimEvent::StoreReply(sent.pid, id, reply));
    }

    fn execute_in_store(&mut self, Sent { pid, group, term, request, rng, .. }: &mut Sent) -> Reply {
        let place = self.processes.get(pid).map_or_else(|| self.last_places[pid], |process| process.place);
        let lost = self.mix.store.map_or(0, |mix| mix.lost);
        if let Some(refusal) = self.store.outages.get(&place.node).and_then(|outage| outage.refusal(request)) {
            if let (Request::Put(name, _), false) = (&*request, is_probe(request)) {
                self.counts.one("store: pack refused");
                *self.store.refusals.entry(*name).or_default() += 1;
            }
            return refusal;
        }
        if let Some(refusal) = self.store.setup_refusal(place.node, request) {
            return refusal;
        }
        if self.draw_fault(rng, "request-lost", lost) {
            return Reply::Failed("connection refused".to_owned());
        }
        if is_probe(request) && !has_claim(request) {
            self.counts.add("store: probe", u64::from(matches!(request, Request::Put(..))));
            return Reply::Done;
        }
        let is_reply_lost = self.draw_fault(rng, "reply-lost", lost);
        if let (true, Request::Delete(names)) = (is_reply_lost, &mut *request) {
            // A deletion of several objects is not atomic.
            names.truncate(rng.random_range(1..=names.len()));
        }
        let is_stale = *term < self.groups[*group].mirror.ballot.0.term;
        let reply = self.store.execute_for(place.node, request);
        self.counts.one(match (&*request, &reply) {
            _ if is_probe(request) => "store: claim written or deleted",
            (Request::Put(..), _) if is_stale => "store: put after a failover",
            (Request::Delete(_), _) if is_stale => "store: delete after a failover",
            (Request::List(_), _) if is_stale => "store: list after a failover",
            (Request::Put(..), _) => "store: put",
            (Request::Delete(_), _) => "store: delete",
            (Request::List(_), _) => "store: list",
            (Request::Peek(_), Reply::Missing) => "store: missing object tested",
            (Request::Peek(_), _) => "store: object tested",
            (_, Reply::Missing) => "store: missing object read",
            (_, Reply::Corrupt(_)) => "store: corrupt object read",
            _ => "store: get",
        });
        if is_reply_lost {
            self.counts.one("store: reply lost");
            return Reply::Failed("connection reset".to_owned());
        }
        reply
    }

    /// A reply arrives at its process.
    pub fn store_replied(&mut self, pid: Pid, id: u64, reply: Reply) {
        if let Some(process) = self.processes.get_mut(&pid) {
            process.asked.store_answered(id);
            self.enqueue(pid, Input::Store { id, reply });
        }
    }
}

/// Whether the request writes or deletes only claims, or a node's scratch object, which the bucket does not keep.
pub fn is_probe(request: &Request) -> bool {
    let is_scratch = |name: &ObjectName| name.upload.term == u64::MAX;
    match request {
        Request::Put(name, _) => is_scratch(name),
        Request::Delete(names) => names.iter().all(is_scratch),
        _ => false,
    }
}

fn has_claim(request: &Request) -> bool {
    match request {
        Request::Put(name, _) => Claim::of_object(name).is_some(),
        Request::Delete(names) => names.iter().any(|name| Claim::of_object(name).is_some()),
        _ => false,
    }
}

pub fn location() -> Location {
    Location::parse(URL).expect("the URL is valid")
}

fn late_by(rng: &mut SimRng) -> Micros {
    let longest = if rng.random_bool(0.6) { 300 * MILLI } else { LATE_MAX };
    rng.random_range(1..longest)
}
