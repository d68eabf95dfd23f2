//! Deletes objects that can never be published again, and notices objects that are missing.
//!
//! A store has no fence, so a deletion may take effect at any later time, also under another leader. That is harmless,
//! because names are never reused, and a manifest names only its leader's own uploads and those of its predecessor in
//! the pointer. An upload that is closed and in no such manifest is therefore garbage for good.
//!
//! That holds within one history. A clone shares the older objects, so nothing is deleted once one has been found (I25).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bequest_recovery::archive::Archive;
use bequest_recovery::backoff::Backoff;
use bequest_recovery::catalog::Extent;
use bequest_recovery::claims::Claim;
use bequest_recovery::keeper::{Outcome, Urgency};
use bequest_recovery::pack::{ObjectName, UploadId};
use bequest_recovery::planted;
use bequest_recovery::record::Uuid;
use bequest_recovery::store::{DELETE_NAMES_MAX, Reply, Request};

use super::claimant::Claimant;
use crate::replica::Now;
use crate::replica::context::{Context, RoleCall, StorePurpose};
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::stored::snapshots::BadObject;

/// The longest time between two listings. They also find late PUTs, and an outage while the group is idle.
const INTERVAL: Duration = Duration::from_secs(600);
/// The time between two listings while the store is full, when a late PUT may take the last room.
const FULL_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The delay grows while deletions fail, because each retry lists all objects.
const DELETE_RETRY: Backoff = Backoff::new(RETRY_DELAY, Duration::from_secs(60));
/// A listing is not atomic, so a clone could miss both a new claim and the last one if that were deleted at once.
const CLAIMS_KEPT: usize = 2;

/// What a leader knows at one moment about the uploads that it must keep.
#[derive(Debug)]
pub(super) struct Keep {
    /// The name that this leader's next upload will have.
    pub(super) next: UploadId,
    /// Open uploads, and those of manifests that are published, pinned or may still be published. Each has the
    /// number of its packs that are needed.
    pub(super) needed: BTreeMap<UploadId, u32>,
    /// The extents of the newest manifest.
    pub(super) published: Vec<Extent>,
    /// A clone is known, so nothing is garbage. Nor is anything evidence, because the store may be reclaimed meanwhile.
    pub(super) is_shared: bool,
}

impl Keep {
    /// Records the published objects that the listing lacks.
    fn find_missing(&self, protocol: &mut Protocol, names: &BTreeSet<ObjectName>) {
        let group = protocol.info.uuid();
        // The published objects were stored before the listing began, so the listing must have them.
        for extent in &self.published {
            if let Some(name) = extent.objects(group).find(|name| !names.contains(name)) {
                protocol.snapshots.mark_bad(BadObject { name, what: "object missing".to_owned() });
            }
        }
    }

    fn garbage(&self, group: Uuid, names: &BTreeSet<ObjectName>) -> Vec<ObjectName> {
        let own = names.iter().filter(|name| name.group == group);
        let claims: BTreeSet<_> = own.clone().filter_map(Claim::of_object).collect();
        let old_claims = claims.into_iter().rev().skip(CLAIMS_KEPT).map(|claim| claim.object(group));
        own.filter(|name| self.is_garbage(name)).copied().chain(old_claims).collect()
    }

    /// Whether an object is not needed, and its upload is closed. An upload of a higher term never counts as garbage: it belongs to a
    /// later leader, of which a paused leader knows nothing.
    fn is_garbage(&self, &ObjectName { upload, pack, .. }: &ObjectName) -> bool {
        let is_own = (upload.term, upload.nonce) == (self.next.term, self.next.nonce);
        let is_older = upload.term < self.next.term || (planted!(CollectsHigherTerms) && !is_own);
        let is_closed = is_older || (is_own && (upload.number < self.next.number || planted!(CollectsLaterUploads)));
        is_closed && self.needed.get(&upload).is_none_or(|packs| pack >= *packs)
    }
}

#[derive(Debug)]
enum State {
    /// The next listing is due at this time.
    Waiting(Now),
    Listing(Keep),
    /// A transaction must confirm the pointer before these objects are deleted. After a rollback of ZooKeeper, the
    /// pointer could name them again.
    Confirming(Vec<ObjectName>),
    /// A deletion is in flight, and these objects remain.
    Deleting(Vec<ObjectName>),
}

#[derive(Debug)]
pub(super) struct Collector {
    state: State,
    /// The uploads that were needed at the last review.
    needed: BTreeSet<UploadId>,
    /// An upload has ceased to be needed since the last listing began.
    has_garbage: bool,
    /// Why the last round failed, and the delay after it. Only a complete round clears it.
    failure: Option<(String, Duration)>,
}

impl Collector {
    pub(super) fn new() -> Self {
        Self { state: State::Waiting(Now::default()), needed: BTreeSet::new(), has_garbage: false, failure: None }
    }

    /// Records that an upload has begun, so that its end is noticed.
    pub(super) fn opened(&mut self, upload: UploadId) {
        self.needed.insert(upload);
    }

    /// Records which uploads are needed now.
    pub(super) fn review(&mut self, needed: BTreeSet<UploadId>) {
        if !self.needed.is_subset(&needed) {
            self.has_garbage = true;
        }
        self.needed = needed;
    }

    /// Records that packs have become garbage, although their upload may still be needed.
    pub(super) fn packs_abandoned(&mut self) {
        self.has_garbage = true;
    }

    /// Whether all known garbage has been deleted.
    pub(super) fn is_done(&self) -> bool {
        matches!(self.state, State::Waiting(_)) && !self.has_garbage && self.failure.is_none()
    }

    /// Brings the next listing forward, because the store is full.
    pub(super) fn expedite(&mut self, now: Now) {
        if let State::Waiting(at) = &mut self.state {
            *at = (*at).min(now + FULL_INTERVAL);
        }
    }

    pub(super) fn is_due(&self, now: Now) -> bool {
        matches!(self.state, State::Waiting(at) if at <= now || (self.has_garbage && self.failure.is_none()))
    }

    pub(super) fn list(&mut self, protocol: &Protocol, cx: &mut Context<'_>, keep: Keep) {
        self.state = State::Listing(keep);
        self.has_garbage = false;
        protocol.call_store(cx, StorePurpose::List, Request::List(protocol.info.uuid()));
    }

    /// Tries the round again shortly. The leader skips a round while the contents of a manifest are unknown, because
    /// nothing may be deleted then.
    pub(super) fn skip(&mut self, now: Now) {
        self.state = State::Waiting(now + RETRY_DELAY);
        self.has_garbage = false;
    }

    pub(super) fn reply(
        &mut self,
        protocol: &mut Protocol,
        cx: &mut Context<'_>,
        archive: &Archive,
        claimant: &mut Claimant,
        reply: Reply,
    ) {
        let state = std::mem::replace(&mut self.state, State::Waiting(cx.now + INTERVAL));
        match (state, reply) {
            (State::Listing(keep), Reply::Names(names)) => {
                let names = BTreeSet::from_iter(names);
                keep.find_missing(protocol, &names);
                if !keep.is_shared {
                    claimant.examine(cx.now, &names);
                }
                let may_delete = !keep.is_shared && claimant.allows_deletion();
                let garbage = if may_delete { keep.garbage(protocol.info.uuid(), &names) } else { Vec::new() };
                if garbage.is_empty() || planted!(CollectionUnconfirmed) {
                    self.delete(protocol, cx, garbage);
                } else {
                    self.state = State::Confirming(garbage);
                    protocol.info.call(cx, Urgency::Normal, RoleCall::Collect, archive.confirmation());
                }
            }
            (State::Deleting(rest), Reply::Done) => self.delete(protocol, cx, rest),
            (state, reply) => {
                let Reply::Failed(cause) = reply else {
                    self.skip(cx.now);
                    return;
                };
                let delay = match (state, &self.failure) {
                    (State::Deleting(_), Some((_, delay))) => DELETE_RETRY.after(*delay),
                    _ => RETRY_DELAY,
                };
                self.state = State::Waiting(cx.now + delay);
                self.failure = Some((cause, delay));
            }
        }
    }

    pub(super) fn confirmation(&mut self, protocol: &Protocol, cx: &mut Context<'_>, outcome: &Outcome) {
        let state = std::mem::replace(&mut self.state, State::Waiting(cx.now + RETRY_DELAY));
        if let (State::Confirming(garbage), Outcome::Ok(_)) = (state, outcome) {
            self.delete(protocol, cx, garbage);
        }
    }

    fn delete(&mut self, protocol: &Protocol, cx: &mut Context<'_>, mut garbage: Vec<ObjectName>) {
        let batch = garbage.split_off(garbage.len().saturating_sub(DELETE_NAMES_MAX));
        if batch.is_empty() {
            self.state = State::Waiting(cx.now + INTERVAL);
            self.failure = None;
        } else {
            self.state = State::Deleting(garbage);
            protocol.call_store(cx, StorePurpose::Delete, Request::Delete(batch));
        }
    }

    pub(super) fn problem(&self) -> Option<&str> {
        self.failure.as_ref().map(|(cause, _)| cause.as_str())
    }
}
