//! A pin asks the leader to keep a snapshot while this replica reads it. Safety does not depend on pins.

use std::time::Duration;

use bequest_recovery::entry::Position;
use bequest_recovery::keeper::{Outcome, Urgency};
use bequest_recovery::record::SnapshotName;

use crate::replica::Now;
use crate::replica::context::{Context, RoleCall};
use crate::replica::group::shared::Shared;

/// How often the pin is renewed. This is a fraction of its lifetime.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Pin {
    snapshot: SnapshotName,
    written_at: Now,
    is_withdrawn: bool,
}

impl Pin {
    pub(super) fn create(shared: &Shared, cx: &mut Context<'_>, snapshot: Position) -> Self {
        let snapshot = SnapshotName { index: snapshot.index, term: snapshot.term };
        let pin = Self { snapshot, written_at: cx.now, is_withdrawn: false };
        pin.write(shared, cx, true);
        pin
    }

    pub(super) fn renew_if_due(&mut self, shared: &Shared, cx: &mut Context<'_>) {
        if self.is_withdrawn || cx.now.since(self.written_at) >= RENEWAL_INTERVAL {
            self.written_at = cx.now;
            self.is_withdrawn = false;
            self.write(shared, cx, true);
        }
    }

    pub(super) fn written_at(&self) -> Now {
        self.written_at
    }

    /// Releases the pin until its next renewal. If the request is lost, the pin expires or the next restore replaces it.
    pub(super) fn withdraw(&mut self, shared: &Shared, cx: &mut Context<'_>) {
        let Shared { protocol, integrity, .. } = shared;
        if !self.is_withdrawn {
            self.is_withdrawn = true;
            let request = integrity.pin_request(protocol, cx, None, true);
            protocol.info.call(cx, Urgency::Normal, RoleCall::Pin { replace: false }, request);
        }
    }

    pub(super) fn outcome(&self, shared: &Shared, cx: &mut Context<'_>, replace: bool, outcome: &Outcome) {
        // There was no pin to replace.
        if replace && !self.is_withdrawn && matches!(outcome, Outcome::Refused(refusal) if refusal.op == 0) {
            self.write(shared, cx, false);
        }
    }

    pub(super) fn release(mut self, shared: &Shared, cx: &mut Context<'_>) {
        self.withdraw(shared, cx);
    }

    /// The pin also carries this node's report of unreadable data.
    fn write(&self, shared: &Shared, cx: &mut Context<'_>, replace: bool) {
        let Shared { protocol, integrity, .. } = shared;
        let request = integrity.pin_request(protocol, cx, Some(self.snapshot), replace);
        protocol.info.call(cx, Urgency::Normal, RoleCall::Pin { replace }, request);
    }
}
