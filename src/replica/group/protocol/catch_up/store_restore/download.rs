//! Reads objects in parallel, and returns them in order.

use std::collections::VecDeque;
use std::time::Duration;

use bequest_recovery::pack::{ObjectName, Pack};
use bequest_recovery::planted;
use bequest_recovery::store::{Reply, Request};

use crate::replica::Now;
use crate::replica::context::{Context, StorePurpose};
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::stored::object_failures::ObjectFailures;
use crate::replica::group::protocol::stored::snapshots::BadObject;
use crate::replica::group::shared::Shared;

/// The packs that one restore may hold, including those that the state machine has not consumed.
const WINDOW: usize = 8;
/// How often an object must be missing or corrupt before that is believed.
const TRIES: u32 = 3;
/// How often the request for an object must fail while the store works, as it does for a bad sector or an archived object.
const FAILURES_MAX: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug)]
enum State {
    Requested,
    RetryAt(Now),
    Done(Result<Pack, String>),
}

#[derive(Debug)]
struct Slot {
    state: State,
    defects: u32,
    failures: ObjectFailures,
    /// Why the store failed the last request for this object.
    failure: Option<String>,
}

#[derive(Debug)]
pub(super) struct Download {
    objects: Vec<ObjectName>,
    /// The number of objects that have been returned.
    taken: usize,
    /// The objects after those, as far as they have been requested.
    slots: VecDeque<Slot>,
}

impl Download {
    pub(super) fn new(objects: Vec<ObjectName>) -> Self {
        Self { objects, taken: 0, slots: VecDeque::new() }
    }

    /// Sends the requests that are due. `in_use` is the number of returned packs that are still in memory.
    pub(super) fn request(&mut self, protocol: &Protocol, cx: &mut Context<'_>, in_use: usize) {
        protocol.hold_packs(cx, self.slots.len() + in_use);
        while self.slots.len() < (self.objects.len() - self.taken).min(WINDOW - in_use) && protocol.acquire_pack(cx) {
            self.slots.push_back(Slot {
                state: State::RetryAt(cx.now),
                defects: 0,
                failures: ObjectFailures::default(),
                failure: None,
            });
        }
        for (place, slot) in (self.taken..).zip(&mut self.slots) {
            if matches!(slot.state, State::RetryAt(at) if at <= cx.now) {
                slot.state = State::Requested;
                protocol.call_store(cx, StorePurpose::Get(place), Request::Get(self.objects[place]));
            }
        }
    }

    /// I6: a store that does not answer says nothing about an object, so the request is repeated without limit.
    pub(super) fn reply(&mut self, shared: &mut Shared, now: Now, place: usize, reply: Reply) {
        // The store works again. The other packs may take long to arrive.
        if matches!(reply, Reply::Pack(_)) {
            for slot in &mut self.slots {
                slot.failure = None;
            }
        }
        let Some(slot) = place.checked_sub(self.taken).and_then(|at| self.slots.get_mut(at)) else { return };
        slot.state = State::RetryAt(now + RETRY_DELAY);
        slot.failure = None;
        let defect = match reply {
            Reply::Pack(pack) => {
                slot.state = State::Done(Ok(pack));
                return;
            }
            Reply::Missing => "object missing".to_owned(),
            Reply::Corrupt(what) => what,
            Reply::Failed(cause) if planted!(OutageIsDamage) => cause,
            Reply::Failed(cause) => {
                slot.failures.record(shared, now);
                if slot.failures.count() >= FAILURES_MAX {
                    slot.state = State::Done(Err(cause));
                } else {
                    slot.failure = Some(cause);
                }
                return;
            }
            _ => return,
        };
        slot.defects += 1;
        if slot.defects >= TRIES {
            slot.state = State::Done(Err(defect));
        }
    }

    /// Returns the next object, if it has arrived or has proved unreadable.
    pub(super) fn next(&mut self) -> Option<Result<(ObjectName, Pack), BadObject>> {
        if !matches!(self.slots.front()?.state, State::Done(_)) {
            return None;
        }
        let State::Done(result) = self.slots.pop_front()?.state else { return None };
        let name = self.objects[self.taken];
        self.taken += 1;
        Some(result.map(|pack| (name, pack)).map_err(|what| BadObject { name, what }))
    }

    pub(super) fn taken(&self) -> usize {
        self.taken
    }

    pub(super) fn is_finished(&self) -> bool {
        self.taken == self.objects.len()
    }

    pub(super) fn problem(&self) -> Option<&str> {
        self.slots.iter().find_map(|slot| slot.failure.as_deref())
    }
}
