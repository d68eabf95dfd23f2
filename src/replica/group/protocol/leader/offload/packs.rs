//! Stores the packs of one upload, and repeats each request until it succeeds.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_recovery::backoff::Backoff;
use bequest_recovery::catalog::Extent;
use bequest_recovery::entry::Position;
use bequest_recovery::pack::{ObjectName, Pack, UploadId};
use bequest_recovery::planted;
use bequest_recovery::store::{Reply, Request};

use crate::replica::Now;
use crate::replica::context::{Context, StorePurpose};
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::shared::Shared;

/// The packs of one upload that may be in flight at full speed.
pub(super) const WINDOW: usize = 3;
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));
/// A failed pack waits for a successful probe, which costs far less to repeat, but no longer than this.
const PROBE_WAIT_MAX: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Pending {
    pack: Pack,
    /// When to send it. `None` while it is in flight.
    send_at: Option<Now>,
    /// When and why the last attempt failed.
    failure: Option<(Now, String)>,
    failures: u32,
    /// The store has named a lack of space as the cause of the last failure.
    lacks_space: bool,
}

#[derive(Debug)]
pub(super) struct Packs {
    id: UploadId,
    count: u32,
    bytes: u64,
    pending: BTreeMap<u32, Pending>,
}

impl Packs {
    pub(super) fn new(id: UploadId) -> Self {
        Self { id, count: 0, bytes: 0, pending: BTreeMap::new() }
    }

    pub(super) fn continuing(extent: Extent) -> Self {
        Self { count: extent.packs, bytes: extent.bytes, ..Self::new(extent.upload) }
    }

    pub(super) fn id(&self) -> UploadId {
        self.id
    }

    pub(super) fn count(&self) -> u32 {
        self.count
    }

    /// The number of packs that are not yet known to be stored.
    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn stored_bytes(&self) -> u64 {
        self.bytes - self.pending.values().map(|pending| pending.pack.bytes()).sum::<u64>()
    }

    /// Takes the memory for one more pack. Returns `false` if `window` or the node's budget does not allow another.
    pub(super) fn reserve(&self, protocol: &Protocol, cx: &mut Context<'_>, window: usize) -> bool {
        self.pending.len() < window && protocol.acquire_pack(cx)
    }

    pub(super) fn push(&mut self, pack: Pack) {
        self.bytes += pack.bytes();
        let pending = Pending { pack, send_at: Some(Now::default()), failure: None, failures: 0, lacks_space: false };
        self.pending.insert(self.count, pending);
        self.count += 1;
    }

    /// Sends the packs that are due. A repeated request has the same contents, so it does not matter which attempt
    /// takes effect, or when.
    pub(super) fn send(&mut self, shared: &Shared, cx: &mut Context<'_>) {
        let Shared { protocol, health, .. } = shared;
        for (&pack, pending) in &mut self.pending {
            // The back-off is meant for a store that accepts probes but no packs. After a full outage, the packs go out
            // without one.
            if health.store_probe().problem().is_some() {
                pending.failures = 0;
                if pending.send_at.is_some() {
                    pending.send_at = Some(cx.now);
                }
            }
            let may_work = pending.failure.as_ref().is_none_or(|(at, _)| {
                health.store_probe().has_succeeded_since(*at) || cx.now.since(*at) >= PROBE_WAIT_MAX
            });
            if may_work && pending.send_at.is_some_and(|at| at <= cx.now) {
                pending.send_at = None;
                let name = ObjectName { group: protocol.info.uuid(), upload: self.id, pack };
                let purpose = StorePurpose::Put { upload: self.id, pack };
                protocol.call_store(cx, purpose, Request::Put(name, pending.pack.clone()));
            }
        }
    }

    /// Takes the reply to a `Put`. Returns whether the pack is stored.
    pub(super) fn reply(&mut self, now: Now, pack: u32, reply: Reply) -> bool {
        let lacks_space = matches!(reply, Reply::Full(_)) || planted!(AnyRefusalDropsTheFallback);
        let failure = match reply {
            Reply::Done => return self.pending.remove(&pack).is_some(),
            Reply::Failed(_) if planted!(FailedPutIsStored) => return self.pending.remove(&pack).is_some(),
            Reply::Failed(cause) | Reply::Full(cause) | Reply::Corrupt(cause) => cause,
            _ => "an object could not be read back".to_owned(),
        };
        if let Some(pending) = self.pending.get_mut(&pack) {
            pending.send_at = Some(now + RETRY.delay(pending.failures));
            pending.failure = Some((now, failure));
            pending.failures += 1;
            pending.lacks_space = lacks_space;
        }
        false
    }

    /// The extent of the packs so far, once all of them are stored.
    pub(super) fn extent(&self, after: u64, end: Position) -> Option<Extent> {
        let extent = Extent { upload: self.id, packs: self.count, bytes: self.bytes, after, end };
        let is_stored = self.pending.is_empty() || planted!(ManifestBeforePacks);
        (is_stored && self.count > 0).then_some(extent)
    }

    /// Why the last request for a pending pack has failed, if one has.
    pub(super) fn problem(&self) -> Option<&str> {
        let (_, cause) = self.pending.values().find_map(|pending| pending.failure.as_ref())?;
        Some(cause)
    }

    /// Whether the store has said that it has no space for a pending pack.
    pub(super) fn lacks_space(&self) -> bool {
        self.pending.values().any(|pending| pending.lacks_space)
    }

    /// When a pending pack has last been refused, if one has.
    pub(super) fn failed_at(&self) -> Option<Now> {
        self.pending.values().filter_map(|pending| Some(pending.failure.as_ref()?.0)).max()
    }

    /// The size of the largest pack that is not yet known to be stored.
    pub(super) fn largest_pending_bytes(&self) -> u64 {
        self.pending.values().map(|pending| pending.pack.bytes()).max().unwrap_or(0)
    }

    /// Repeats failed packs without further back-off.
    pub(super) fn expedite(&mut self, now: Now) {
        for send_at in self.pending.values_mut().filter_map(|pending| pending.send_at.as_mut()) {
            *send_at = now;
        }
    }
}
