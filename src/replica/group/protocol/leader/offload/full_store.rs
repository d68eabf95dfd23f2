//! Finds out whether the store is full, and decides what the leader gives up to make room.
//!
//! Stores have no common error for a lack of space. The leader therefore asks the store to delete an object that does
//! not exist. A store that keeps accepting that request, and keeps refusing uploads, counts as full.

use bequest_recovery::archive::{Archive, Reduction};
use bequest_recovery::planted;
use bequest_recovery::store::{Reply, Request};

use crate::replica::Now;
use crate::replica::context::{Context, StorePurpose};
use crate::replica::group::pacing::snapshot_schedule::WalUse;
use crate::replica::group::shared::Shared;
use crate::replica::notice::{Relief, first_cause};

/// How many refused writes, each after an accepted deletion, show a full store.
const REFUSALS: u32 = 2;

#[derive(Clone, Copy, Debug, Default)]
enum Deletion {
    #[default]
    Unsent,
    InFlight,
    Answered {
        at: Now,
        is_accepted: bool,
    },
}

#[derive(Debug, Default)]
pub(super) struct FullStore {
    deletion: Deletion,
    refusals: u32,
}

impl FullStore {
    /// Collects evidence, and returns whether the store is full. `refused_at` is the time of the last refused write, if a
    /// refused pack is still waiting.
    pub(super) fn judge(&mut self, shared: &Shared, cx: &mut Context<'_>, refused_at: Option<Now>) -> bool {
        let Shared { protocol, health, .. } = shared;
        let Some(refused_at) = refused_at else {
            self.reconsider();
            self.refusals = 0;
            return false;
        };
        match self.deletion {
            Deletion::Unsent => {}
            Deletion::Answered { at, is_accepted } if refused_at > at => {
                self.refusals = if is_accepted { REFUSALS.min(self.refusals + 1) } else { 0 };
            }
            Deletion::Answered { .. } | Deletion::InFlight => return self.refusals == REFUSALS,
        }
        self.deletion = Deletion::InFlight;
        protocol.call_store(
            cx,
            StorePurpose::TestDelete,
            Request::Delete(vec![health.store_probe().unused_name(cx, &protocol.info)]),
        );
        self.refusals == REFUSALS
    }

    pub(super) fn reply(&mut self, now: Now, reply: &Reply) {
        let is_accepted = *reply == Reply::Done || planted!(OutageIsAFullStore);
        self.deletion = Deletion::Answered { at: now, is_accepted };
        if !is_accepted {
            self.refusals = 0;
        }
    }

    /// There may be room now, so only a later refusal shows that the store is still full.
    pub(super) fn reconsider(&mut self) {
        self.refusals = self.refusals.min(REFUSALS - 1);
        if matches!(self.deletion, Deletion::Answered { .. }) {
            self.deletion = Deletion::Unsent;
        }
    }
}

/// What the choice of a [`Relief`] depends on, apart from the archive.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shortage {
    pub(super) wal: WalUse,
    /// The store has named a lack of space as its reason. It could otherwise be overloaded, or deny uploads.
    pub(super) is_certain: bool,
    /// The leader is uploading log, and a snapshot could replace that.
    pub(super) can_skip_log: bool,
    /// Nothing is known against the newest snapshot or the log after it.
    pub(super) is_newest_sound: bool,
}

impl Shortage {
    /// The cheapest way to make room that is justified now. A restore can take hours, so a brief refusal must not end
    /// it. The fallback goes only to keep writes from stopping, and only if that can help.
    pub(super) fn relief(self, archive: &Archive) -> Option<Relief> {
        let is_held = is_held(archive);
        if is_held && self.wal == WalUse::Low {
            return None;
        }
        let drops_fallback = self.wal == WalUse::Full
            && self.is_certain
            && self.is_newest_sound
            && archive.can_reduce(Reduction::Fallback);
        first_cause([
            (is_held && !planted!(HeldLogOutranksWrites), Relief::Readers),
            (self.can_skip_log && !planted!(BacklogMustFitTheStore), Relief::Log),
            (drops_fallback && !is_held && !planted!(FallbackOutranksWrites), Relief::Fallback),
        ])
    }
}

/// Whether the store has objects that only a restore or a backup needs.
pub(super) fn is_held(archive: &Archive) -> bool {
    archive.pins_keep_objects() || archive.can_reduce(Reduction::HeldLog(u64::MAX))
}
