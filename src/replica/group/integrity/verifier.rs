//! Reads the objects of the newest manifest in rounds, one at a time, and those that a peer has reported first.
//!
//! A leader starts at a random object, so that short terms do not all verify the same ones.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_recovery::catalog::{Catalog, Extent};
use bequest_recovery::pack::ObjectName;
use bequest_recovery::store::{Reply, Request};

use crate::replica::Now;
use crate::replica::context::{Context, StorePurpose};
use crate::replica::group::pacing::background_rate::BackgroundRate;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::stored::object_failures::ObjectFailures;
use crate::replica::group::protocol::stored::snapshots::BadObject;
use crate::replica::group::shared::Shared;

/// The pause before each round.
const ROUND_PAUSE: Duration = Duration::from_secs(20);
/// How often a read must fail before the object is replaced.
const TRIES: u32 = 3;
/// Leaves time for a probe of the store between two tries.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A reported object that proved intact is read again at most this often.
const REPORT_PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug)]
enum State {
    /// The next object may be scheduled from this time on.
    Resting(Now),
    /// The node's budget allows the next read at this time.
    Scheduled(Now),
    Checking(Check),
}

#[derive(Debug)]
struct Check {
    name: ObjectName,
    /// When to send the request. `None` while it is in flight.
    send_at: Option<Now>,
    sent_at: Now,
    tries: u32,
    failures: ObjectFailures,
}

#[derive(Debug)]
pub(crate) struct Verifier {
    state: State,
    /// Counts objects around the catalog. It starts anywhere, so that short terms do not all read the same ones.
    position: u64,
    /// The number of objects that remain in this round.
    left: u64,
    /// The reported objects, with the time of their check once it has begun.
    reported: BTreeMap<ObjectName, Option<Now>>,
}

impl Verifier {
    pub(crate) fn new(now: Now, start: u64) -> Self {
        Self { state: State::Resting(now + ROUND_PAUSE), position: start >> 1, left: 0, reported: BTreeMap::new() }
    }

    pub(crate) fn report(&mut self, now: Now, names: impl Iterator<Item = ObjectName>) {
        self.reported.retain(|_, checked_at| checked_at.is_none_or(|at| now.since(at) < REPORT_PAUSE));
        for name in names {
            self.reported.entry(name).or_default();
        }
    }

    pub(crate) fn advance(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>, catalog: &Catalog) {
        if !matches!(self.state, State::Checking(_)) {
            let next =
                self.next_reported(protocol, cx.now, catalog).or_else(|| self.next_in_round(protocol, cx, catalog));
            if let Some(name) = next {
                self.state = State::Checking(Check {
                    name,
                    send_at: Some(cx.now),
                    sent_at: cx.now,
                    tries: 0,
                    failures: ObjectFailures::default(),
                });
            }
        }
        let State::Checking(check) = &mut self.state else { return };
        if check.send_at.is_some_and(|at| at <= cx.now) && protocol.acquire_pack(cx) {
            check.send_at = None;
            check.sent_at = cx.now;
            protocol.call_store(cx, StorePurpose::Verify, Request::Get(check.name));
        }
    }

    /// Returns the next reported object that has not been checked, is in the catalog, and is not known to be bad. That
    /// object and those that are skipped count as checked from now on.
    fn next_reported(&mut self, protocol: &Protocol, now: Now, catalog: &Catalog) -> Option<ObjectName> {
        let is_in_use = |name: &ObjectName| {
            let holds = |extent: &&Extent| extent.upload == name.upload && name.pack < extent.packs;
            let Some(extent) = catalog.extents().find(holds) else { return false };
            name.group == protocol.info().uuid() && protocol.snapshots().bad_object(extent).is_none()
        };
        for (name, checked_at) in &mut self.reported {
            if checked_at.is_some() {
                continue;
            }
            *checked_at = Some(now);
            if is_in_use(name) {
                return Some(*name);
            }
        }
        None
    }

    /// Returns the next object of the round, once the pause is over and the node's budget allows the read.
    fn next_in_round(&mut self, protocol: &Protocol, cx: &mut Context<'_>, catalog: &Catalog) -> Option<ObjectName> {
        if self.due_at()? > cx.now {
            return None;
        }
        let extents = || catalog.extents().filter(|extent| protocol.snapshots().bad_object(extent).is_none());
        let count: u64 = extents().map(|extent| u64::from(extent.packs)).sum();
        let mut packs = extents().flat_map(|extent| (0..extent.packs).map(move |pack| (extent, pack)));
        let (extent, pack) = packs.nth(self.position.checked_rem(count)? as usize)?;
        if matches!(self.state, State::Resting(_)) {
            self.state =
                State::Scheduled(cx.calls.verification.reserve(cx.now, extent.bytes / u64::from(extent.packs)));
            return self.next_in_round(protocol, cx, catalog);
        }
        self.position += 1;
        let left = if self.left == 0 { count } else { self.left.min(count) };
        self.left = left - 1;
        Some(ObjectName { group: protocol.info().uuid(), upload: extent.upload, pack })
    }

    /// Takes the reply to a read. Returns whether the object has proved unreadable.
    pub(crate) fn reply(&mut self, shared: &mut Shared, now: Now, reply: Reply) -> bool {
        let State::Checking(check) = &mut self.state else { return false };
        let what = match reply {
            Reply::Missing => "object missing".to_owned(),
            Reply::Corrupt(what) => what,
            // I6: a failure says something about the object only if the store works in between.
            Reply::Failed(cause) if check.failures.record(shared, now) => cause,
            // The probe has yet to answer.
            Reply::Failed(_) if shared.health.store_probe().problem().is_none() => {
                check.send_at = Some(now + RETRY_DELAY);
                return false;
            }
            Reply::Failed(_) => {
                self.reported.remove(&check.name);
                self.state = State::Resting(now + ROUND_PAUSE);
                return false;
            }
            _ => {
                let pause = if self.left == 0 { ROUND_PAUSE } else { BackgroundRate::pause(now.since(check.sent_at)) };
                self.state = State::Resting(now + pause);
                return false;
            }
        };
        check.tries += 1;
        check.send_at = Some(now + RETRY_DELAY);
        let is_bad = check.tries >= TRIES;
        if is_bad {
            shared.protocol.snapshots_mut().mark_bad(BadObject { name: check.name, what });
            // Corruption rarely affects only one object, so a new round begins at once.
            self.state = State::Resting(now);
            self.left = 0;
        }
        is_bad
    }

    /// When the verifier next has something to do, or `None` while a read is in flight.
    pub(crate) fn due_at(&self) -> Option<Now> {
        match &self.state {
            State::Resting(at) | State::Scheduled(at) => Some(*at),
            State::Checking(check) => check.send_at,
        }
    }

    /// The number of packs that this verifier has requested: one while a read is in flight, and none otherwise.
    pub(crate) fn held(&self) -> usize {
        usize::from(self.due_at().is_none())
    }
}
