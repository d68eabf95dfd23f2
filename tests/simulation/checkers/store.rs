//! I10: every published manifest can be rebuilt from the store, whichever requests still land.

use std::collections::BTreeSet;

use bequest_recovery::catalog::{Catalog, Extent};
use bequest_recovery::entry::Position;
use bequest_recovery::pack::{ObjectName, Pack};
use bequest_recovery::path::GroupPaths;
use bequest_recovery::record::{self, Pin, Uuid};
use bequest_recovery::store::{DELETE_NAMES_MAX, Request};

use crate::checkers::wal::Publication;
use crate::environment::apply_thread::ApplyThread;
use crate::environment::bootstrap;
use crate::environment::store::is_probe;
use crate::environment::world::{Group, SimEvent, World};
use crate::faults::mix::{MILLI, SECOND};

/// A healthy group under load has deleted its garbage within this time. A dead reader's pin may keep it from being
/// garbage for longer.
const COLLECTS_WITHIN: u64 = 60 * SECOND;
/// Several rounds of verification, at ten objects per second.
const REPAIRS_WITHIN: u64 = 600 * SECOND;

/// Whether one of the catalog's snapshots and the log after it consist of intact objects.
pub fn has_route(catalog: &Catalog, group: Uuid, is_intact: impl Fn(ObjectName) -> bool) -> bool {
    let is_whole = |extent: &Extent| extent.objects(group).all(&is_intact);
    catalog.snapshots.iter().any(|snapshot| is_whole(snapshot) && catalog.route(snapshot).iter().all(is_whole))
}

impl World {
    /// Checks a request as it is sent, and returns its group.
    pub fn check_store_request(&mut self, request: &Request) -> usize {
        let uuid = match request {
            Request::Put(name, _) | Request::Get(name) | Request::Peek(name) => name.group,
            Request::Delete(names) => names.first().expect("a deletion names an object").group,
            Request::List(uuid) => *uuid,
        };
        let group = self.groups.iter().position(|group| group.mirror.uuid == uuid).expect("the group exists");
        match request {
            _ if is_probe(request) => {}
            Request::Put(name, pack) => self.store.bucket.expect(*name, pack),
            Request::Delete(names) => {
                assert!(names.len() <= DELETE_NAMES_MAX && names.iter().all(|name| name.group == uuid), "{names:?}");
                let published = self.published_objects(group);
                // The mirror does not follow ZooKeeper beyond a rollback.
                if let Some(name) = names.iter().find(|name| self.rollback.is_none() && published.contains(name)) {
                    panic!("I10: an object is deleted though the pointer names it: {name}");
                }
                self.store.condemned.extend(names);
            }
            _ => {}
        }
        group
    }

    /// The objects of the newest and the previous manifest.
    pub fn published_objects(&self, group: usize) -> BTreeSet<ObjectName> {
        let mirror = &self.groups[group].mirror;
        mirror.published().flat_map(Catalog::extents).flat_map(|extent| extent.objects(mirror.uuid)).collect()
    }

    /// Checks the catalogs that have been published since the last call.
    pub fn check_publications(&mut self) {
        for group in 0..self.groups.len() {
            for Publication { catalog, before, skips_before } in
                std::mem::take(&mut self.groups[group].mirror.unchecked)
            {
                let is_new = |extent: &&Extent| before.iter().flat_map(Catalog::extents).all(|old| old != *extent);
                if let Some(skipped) = before.as_ref().filter(|_| skips_before) {
                    let is_misconfigured = !self.store.setup.mistakes.is_empty();
                    let was_intact = |name| self.store.bucket.damaged().all(|it| it != name) && !is_misconfigured;
                    let uuid = self.groups[group].mirror.uuid;
                    assert!(!has_route(skipped, uuid, was_intact), "the pointer drops a manifest that can be read");
                    self.counts.one("store: previous manifest kept");
                }
                self.counts.add("store: log skipped", u64::from(before.is_some() && catalog.logs.is_empty()));
                catalog.extents().for_each(|extent| self.check_stored(group, extent));
                for snapshot in catalog.snapshots.iter().filter(is_new) {
                    self.groups[group].history.check_state("the snapshot in the store", &self.restore(group, snapshot));
                    self.counts.one("store: snapshot published");
                    self.counts.add("store: snapshot beside offloads", u64::from(catalog.route(snapshot).len() > 1));
                    self.counts.add("store: snapshot of several packs", u64::from(snapshot.packs > 1));
                }
                for log in catalog.logs.iter().filter(is_new) {
                    self.check_log(group, log);
                    self.counts.one("store: log offloaded");
                    let is_continued = before.iter().flat_map(Catalog::extents).any(|old| old.upload == log.upload);
                    self.counts.add("store: log extent continued", u64::from(is_continued));
                    self.counts.add("store: log of several packs", u64::from(log.packs > 1));
                }
                self.note_recoverability();
            }
        }
    }

    fn check_stored(&self, group: usize, extent: &Extent) {
        for name in extent.objects(self.groups[group].mirror.uuid) {
            assert!(!self.store.condemned.contains(&name), "I10: an object is published after its deletion: {name}");
            assert!(self.store.bucket.contents(name).is_some(), "I10: an object is published but not stored: {name}");
        }
    }

    /// The packs of an extent that passed [`Self::check_stored`].
    fn packs(&self, group: usize, extent: &Extent) -> Vec<&Pack> {
        let mirror = &self.groups[group].mirror;
        let packs: Vec<_> = extent.objects(mirror.uuid).filter_map(|name| self.store.bucket.contents(name)).collect();
        assert_eq!(packs.iter().map(|pack| pack.bytes()).sum::<u64>(), extent.bytes, "the size of {extent:?}");
        assert_eq!(Some(extent.end), mirror.position(extent.end.index), "I10: an extent is of another history");
        packs
    }

    pub fn restore(&self, group: usize, snapshot: &Extent) -> ApplyThread {
        let chunks = self.packs(group, snapshot).into_iter().flat_map(|pack| match pack {
            Pack::Chunks(chunks) => chunks.clone(),
            Pack::Log(_) => panic!("I10: a snapshot holds a log pack: {snapshot:?}"),
        });
        ApplyThread::restored(self.mix.uses_time, chunks.collect(), snapshot.end.index)
    }

    fn check_log(&self, group: usize, log: &Extent) {
        let mirror = &self.groups[group].mirror;
        let mut reached: Option<Position> = mirror.position(log.after);
        for pack in self.packs(group, log) {
            let Pack::Log(pack) = pack else { panic!("I10: a log extent holds chunks: {log:?}") };
            // The pack decodes, so its entries are those that the two hashes stand for.
            assert_eq!(Some(pack.prev), reached, "I10: a log pack does not continue its extent");
            reached = Some(pack.end);
        }
        assert_eq!(reached, Some(log.end), "I10: a log extent ends elsewhere than its packs");
    }

    /// The stored objects that neither the pointer nor a pin needs.
    pub fn garbage(&self, group: usize) -> BTreeSet<ObjectName> {
        let mirror = &self.groups[group].mirror;
        let pins = format!("{}/", GroupPaths::new(&bootstrap::name(group)).pins());
        let pinned = self.zoo.head().below(&pins).filter_map(|(_, znode)| {
            let pin: Pin = record::open(&znode.data, None).ok()?;
            mirror.catalog(pin.snapshot?)
        });
        let kept: BTreeSet<_> = mirror.published().chain(pinned).flat_map(Catalog::extents).map(|e| e.upload).collect();
        self.store.bucket.names().filter(|name| name.group == mirror.uuid && !kept.contains(&name.upload)).collect()
    }

    /// After the last fault and the last late request, further writes lead to the deletion of all garbage.
    pub fn must_collect(&mut self) {
        let late: Vec<u64> = self.store.in_flight.keys().copied().collect();
        late.into_iter().for_each(|serial| self.serve_store(serial));
        let until = self.now + COLLECTS_WITHIN;
        for group in 0..self.groups.len() {
            let mut garbage = self.garbage(group);
            self.counts.add("store: garbage after healing", garbage.len() as u64);
            while let Some(name) = garbage.first() {
                assert!(self.now < until, "I8: garbage is never collected: {name}; {}", self.describe());
                self.write_burst(group);
                // An upload that was open at first is no longer garbage once it is published.
                garbage = &garbage & &self.garbage(group);
            }
        }
    }

    /// Whether every object of the newest manifest is intact.
    pub fn is_intact(&self, group: usize) -> bool {
        let mirror = &self.groups[group].mirror;
        let extents =
            mirror.pointer.newest.and_then(|name| mirror.catalog(name)).into_iter().flat_map(Catalog::extents);
        extents.flat_map(|extent| extent.objects(mirror.uuid)).all(|name| self.store.bucket.is_intact(name))
    }

    /// After the last fault, the leaders find and replace all damaged objects, without a write or a restore.
    pub fn must_repair(&mut self) {
        let until = self.now + REPAIRS_WITHIN;
        while !(0..self.groups.len()).all(|group| self.is_intact(group)) {
            assert!(self.now < until, "I6: a damaged object is never replaced: {}", self.describe());
            self.counts.one("store: seconds until repaired");
            self.after(SECOND, SimEvent::Moment);
            self.run(u64::MAX, self.now + SECOND, |_| false);
        }
    }

    fn write_burst(&mut self, group: usize) {
        let Group { clients, .. } = &self.groups[group];
        if let Some(pid) = self.leaders(group).into_keys().next().filter(|_| clients.waiting() == 0) {
            (0..8).for_each(|_| self.write(group, pid));
        }
        self.after(20 * MILLI, SimEvent::Moment);
        self.run(u64::MAX, self.now + 20 * MILLI, |_| false);
    }
}
