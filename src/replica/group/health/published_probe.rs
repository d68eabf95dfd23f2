//! Tests whether a follower can read what the leader has published in the snapshot store.
//!
//! A write probe succeeds in any store, and a follower that keeps up never needs an object. Without this test, a node
//! with another store under the same URL, or without access to the leader's objects, would fail only at a rebirth.
//!
//! The test follows each write probe, and the first manifest of each term. Of the objects that a rebirth would
//! read, it opens one for each leader that has written some.

use std::time::Duration;

use bequest_recovery::catalog::Catalog;
use bequest_recovery::keeper::{self, Op, Outcome, Urgency};
use bequest_recovery::pack::ObjectName;
use bequest_recovery::planted;
use bequest_recovery::record::{self, Manifest, SnapshotName, Uuid};
use bequest_recovery::store::{Reply, Request};

use super::store_probe::retry_delay;
use crate::replica::Now;
use crate::replica::context::{Context, RoleCall, StorePurpose};
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::shared::Shared;

/// The delay before a test that has failed, or has proved nothing, is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The most objects in one test.
const OBJECTS_MAX: usize = 8;

#[derive(Debug, Default)]
enum Step {
    #[default]
    Resting,
    /// The last test has not succeeded, and is repeated at this time.
    Retrying(Now),
    ReadingManifest,
    /// The object at this place in the sample is being opened.
    Opening(usize),
    /// A transaction must confirm the pointer before this problem counts. The leader deletes the objects of older ones.
    Confirming(String),
}

#[derive(Debug, Default)]
pub(crate) struct PublishedProbe {
    step: Step,
    began_at: Now,
    /// The manifest of the last test, and the version of the pointer that named it.
    manifest: SnapshotName,
    pointer_version: i32,
    /// The objects to open, once that manifest has been read.
    sample: Vec<ObjectName>,
    problem: Option<String>,
    /// The object at which the last test has failed.
    unreadable: Option<ObjectName>,
}

impl PublishedProbe {
    /// Begins a test if one is due.
    pub(crate) fn advance(&mut self, shared: &Shared, cx: &mut Context<'_>) {
        let Shared { protocol, health, .. } = shared;
        let newest = protocol.snapshots().newest();
        let is_due = match self.step {
            Step::Resting => {
                let is_first = self.sample.is_empty() || newest.term != self.manifest.term;
                (is_first && newest != self.manifest) || health.store_probe().has_succeeded_after(self.began_at)
            }
            Step::Retrying(at) => at <= cx.now,
            Step::ReadingManifest | Step::Opening(_) | Step::Confirming(_) => false,
        };
        let is_published = newest.index > 0 && protocol.ballot().current().snapshot_store().is_some();
        if !is_due || !is_published || !cx.facts.usable() || planted!(StandbyOnlyWrites) {
            return;
        }
        self.began_at = cx.now;
        self.pointer_version = protocol.snapshots().pointer_version();
        if newest != self.manifest {
            self.manifest = newest;
            self.sample.clear();
        }
        if self.sample.is_empty() {
            self.step = Step::ReadingManifest;
            let path = protocol.info().paths().manifest(newest.index, newest.term);
            protocol.info().call(cx, Urgency::Normal, RoleCall::Published, keeper::Request::Get { path, watch: false });
        } else {
            self.open(protocol, cx, 0);
        }
    }

    /// Takes ZooKeeper's answer to the read of the manifest, or to the confirmation.
    pub(crate) fn outcome(&mut self, protocol: &Protocol, cx: &mut Context<'_>, outcome: Outcome) {
        match (std::mem::replace(&mut self.step, retry(cx)), outcome) {
            (Step::ReadingManifest, Outcome::Ok(keeper::Reply::Data(Some((bytes, _))))) => {
                let Ok(manifest) = record::open::<Manifest>(&bytes, Some(protocol.info().uuid())) else {
                    return;
                };
                // A snapshot from before the move to the store has no catalog.
                self.sample =
                    manifest.catalog().map(|catalog| sample(&catalog, protocol.info().uuid())).unwrap_or_default();
                self.open(protocol, cx, 0);
            }
            (Step::Confirming(problem), Outcome::Ok(_)) => self.problem = Some(problem),
            _ => {}
        }
    }

    /// Opens the object at this place in the sample. Beyond the last one, the test has succeeded.
    fn open(&mut self, protocol: &Protocol, cx: &mut Context<'_>, place: usize) {
        let Some(&object) = self.sample.get(place) else {
            self.step = Step::Resting;
            self.problem = None;
            self.unreadable = None;
            return;
        };
        self.step = Step::Opening(place);
        protocol.call_store(cx, StorePurpose::Peek, Request::Peek(object));
    }

    pub(crate) fn store_reply(&mut self, protocol: &Protocol, cx: &mut Context<'_>, reply: Reply) {
        let Step::Opening(place) = self.step else { return };
        let object = self.sample[place];
        let cause = match reply {
            Reply::Done => return self.open(protocol, cx, place + 1),
            Reply::Failed(cause) | Reply::Corrupt(cause) => cause,
            _ => {
                format!(
                    "object={}/{object} is missing; give all nodes the same endpoint or mount",
                    protocol.store_url()
                )
            }
        };
        let problem = format!("this node cannot read what the leader has published: {cause}");
        self.unreadable = Some(object);
        // The first text stays, because each new one would be logged.
        if self.problem.is_some() {
            self.step = retry(cx);
            return;
        }
        if planted!(OldManifestIsBelieved) {
            self.problem = Some(problem.clone());
        }
        self.step = Step::Confirming(problem);
        let check = Op::Check { path: protocol.info().paths().pointer(), version: self.pointer_version };
        protocol.info().call(cx, Urgency::Normal, RoleCall::Published, keeper::Request::Multi(vec![check]));
    }

    pub(crate) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// The object that the leader should check. It may be lost for all nodes, and the leader then replaces it.
    pub(crate) fn unreadable(&self) -> Option<ObjectName> {
        self.problem.as_ref().and(self.unreadable)
    }
}

/// The last object of the newest snapshot, and of each later leader's log.
fn sample(catalog: &Catalog, group: Uuid) -> Vec<ObjectName> {
    let snapshot = catalog.snapshot();
    let mut extents = Vec::from_iter([snapshot].into_iter().chain(catalog.route(snapshot).iter().rev()));
    extents.dedup_by_key(|extent| extent.upload.term);
    let last_objects = extents.iter().map(|extent| ObjectName { group, upload: extent.upload, pack: extent.packs - 1 });
    last_objects.take(OBJECTS_MAX).collect()
}

fn retry(cx: &Context<'_>) -> Step {
    Step::Retrying(cx.now + retry_delay(cx, RETRY_DELAY))
}
