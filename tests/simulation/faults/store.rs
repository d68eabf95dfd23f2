//! Outages of the snapshot store, damage to its objects, and the operator who repairs them.

use bequest::GroupError;
use bequest_recovery::catalog::{Catalog, Extent};
use bequest_recovery::store::{Reply, Request};
use rand::RngExt;

use crate::checkers::store::has_route;
use crate::environment::rng::{SimRng, StreamId};
use crate::environment::store::{Damage, URL, is_probe};
use crate::environment::world::{Pid, SimEvent, World};
use crate::faults::crash::Termination;
use crate::faults::inject::LastingFault;
use crate::faults::mix::SECOND;

/// How the store fails for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    Unreachable,
    ReadOnly,
    /// It takes only tiny objects.
    Full,
    /// It answers nothing.
    Hang,
    /// It takes scratch objects of any size, but no pack.
    ProbesOnly,
}

impl Outage {
    pub const ALL: [Self; 5] = [Self::Unreachable, Self::ReadOnly, Self::Full, Self::Hang, Self::ProbesOnly];

    /// How the request fails, if it does.
    pub fn refusal(self, request: &Request) -> Option<Reply> {
        let failed = |cause: &str| Some(Reply::Failed(cause.to_owned()));
        match (self, request) {
            (Self::Unreachable | Self::Hang, _) => failed("connection refused"),
            (Self::ReadOnly, Request::Put(..) | Request::Delete(_)) => failed("read-only file system"),
            (Self::Full, Request::Put(_, pack)) if pack.bytes() > 1 => {
                Some(Reply::Full("no space left on device".to_owned()))
            }
            (Self::ProbesOnly, Request::Put(..)) if !is_probe(request) => failed("access denied"),
            _ => None,
        }
    }
}

impl World {
    /// Draws the faults of the store, which come in addition to each other fault.
    pub fn inject_store_faults(&mut self) {
        let Some(mix) = self.mix.store else { return };
        let mut rng = self.rng(StreamId::Store);
        let target = self.target(&mut rng);
        if self.draw_fault(&mut rng, "outage", mix.outages) {
            self.counts.one("store: outage");
            // The other kinds stall the uploads just the same, so they stay rare.
            let outage = rng.pick(&Outage::ALL).filter(|_| rng.random_bool(0.3)).unwrap_or(Outage::Unreachable);
            let is_general = rng.random_bool(0.5);
            // Only a long outage of one node moves the leadership.
            let fault_duration = if !is_general && rng.random_bool(0.2) { 10 * SECOND } else { target.fault_duration };
            for node in if is_general { 1..=self.mix.nodes } else { target.from..=target.from } {
                self.store.outages.insert(node, outage);
                self.after(fault_duration, SimEvent::End(LastingFault::StoreOutage(node)));
            }
        }
        if self.draw_fault(&mut rng, "damage", mix.damage) {
            self.damage_an_object(&mut rng, target.group);
        }
    }

    /// Picks an extent first, or the damage would hardly ever hit a short log extent.
    fn damage_an_object(&mut self, rng: &mut SimRng, group: usize) {
        let mirror = &self.groups[group].mirror;
        let extents: Vec<&Extent> = mirror.published().flat_map(Catalog::extents).collect();
        let names: Vec<_> = rng.pick(&extents).iter().flat_map(|extent| extent.objects(mirror.uuid)).collect();
        let Some((name, damage)) = rng.pick(&names).zip(rng.pick(&Damage::ALL)) else { return };
        self.note(("damage", name), || format!("fault: {name} is damaged: {damage:?}"));
        self.store.bucket.damage(name, damage);
        self.note_recoverability();
    }

    /// Whether an empty node can rebuild the group's state from intact objects.
    pub fn is_recoverable(&self, group: usize) -> bool {
        let mirror = &self.groups[group].mirror;
        let is_readable = |catalog| has_route(catalog, mirror.uuid, |name| self.store.bucket.is_intact(name));
        let mut manifests = [mirror.pointer.newest, mirror.pointer.previous].into_iter().flatten().peekable();
        manifests.peek().is_none() || manifests.any(|name| mirror.catalog(name).is_none_or(is_readable))
    }

    pub fn note_recoverability(&mut self) {
        if self.store.bucket.damaged().next().is_none() {
            return;
        }
        if !(0..self.groups.len()).all(|group| self.is_recoverable(group)) {
            self.store.unrecoverable_at = Some(u64::MAX);
        } else if let Some(at) = &mut self.store.unrecoverable_at {
            *at = self.now.min(*at);
        }
    }

    /// Handles a group that stops at a damaged object: the operator repairs the object and restarts the node.
    ///
    /// The error must name such an object, and there must have been no fallback at some time since the process started.
    pub fn exit_if_damaged(&mut self, pid: Pid, error: &GroupError) -> bool {
        let GroupError::ObjectUnreadable { object, .. } = error else { return false };
        let name = self.store.bucket.damaged().find(|name| *object == format!("{URL}/{name}"));
        let Some(name) = name.filter(|_| !self.expects_stops) else { return false };
        let had_no_fallback = self.store.unrecoverable_at.is_some_and(|at| at >= self.processes[&pid].started_at);
        assert!(had_no_fallback, "I6: {pid:?} stops though it has a fallback: {error}");
        self.counts.one("stopped: damaged object");
        self.store.bucket.repair(name);
        self.note_recoverability();
        self.kill(pid, Termination::Exit);
        true
    }
}
