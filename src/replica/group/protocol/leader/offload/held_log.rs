//! Keeps the log in the store for followers that are restoring.
//!
//! A restore can outlast any number of snapshots. If the log after it were gone by then, the follower would have to
//! restore the next snapshot, and might never catch up. The catalog therefore reaches back to every follower's pin,
//! unless the store is full.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_recovery::archive::Archive;
use bequest_recovery::catalog::Extent;
use bequest_recovery::planted;

use crate::replica::context::Context;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::{NodeId, Now};

/// A follower has no pin between two restores, while it reads the WAL. This covers a read that is slow or is repeated.
const PIN_GAP_MAX: Duration = Duration::from_secs(60);

/// How often a leader that publishes nothing checks whether its readers still need what it keeps for them.
const CHECK_INTERVAL: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug)]
struct Hold {
    /// The index of the pinned manifest, at which the follower's restore ends.
    index: u64,
    seen_at: Now,
}

#[derive(Debug, Default)]
pub(super) struct HeldLog {
    holds: BTreeMap<NodeId, Hold>,
    checked_at: Now,
}

impl HeldLog {
    pub(super) fn is_check_due(&self, now: Now) -> bool {
        now.since(self.checked_at) >= CHECK_INTERVAL
    }

    /// Returns the index after which a follower still needs the log. The archive must be idle.
    pub(super) fn needed_after(&mut self, protocol: &Protocol, cx: &Context<'_>, archive: &Archive) -> Option<u64> {
        self.checked_at = cx.now;
        let engine = protocol.log.engine();
        let has_caught_up = |peer, hold: &Hold| engine.matched(peer) >= hold.index.max(engine.log().base().index);
        self.holds.retain(|peer, hold| cx.now.since(hold.seen_at) < PIN_GAP_MAX && !has_caught_up(*peer, hold));
        for peer in protocol.info.peers(cx.config.node) {
            if let Some(index) = archive.pinned_index(peer.0) {
                self.holds.insert(peer, Hold { index, seen_at: cx.now });
            }
        }
        if planted!(RestoreOutlivesItsLog) {
            return None;
        }
        self.holds.values().map(|hold| hold.index).min()
    }
}

/// Returns the extents of `all` that precede `kept` and have entries after `index`. `kept` is a suffix of `all`.
///
/// A follower needs all of them, so there are none if one is gone or unreadable, or if the catalog has no room.
pub(super) fn held_extents<'a>(
    all: &'a [Extent],
    kept: &[Extent],
    index: u64,
    logs_max: usize,
    is_readable: impl Fn(&Extent) -> bool,
) -> &'a [Extent] {
    let dropped = &all[..all.len() - kept.len()];
    let held = &dropped[dropped.partition_point(|log| log.end.index <= index)..];
    let has_gap = held.first().is_some_and(|first| first.after > index);
    if has_gap || held.len() + kept.len() > logs_max || !held.iter().all(is_readable) {
        return &[];
    }
    held
}

#[cfg(test)]
mod tests {
    use bequest_recovery::entry::Position;
    use bequest_recovery::pack::UploadId;

    use super::*;

    #[test]
    fn the_log_is_held_from_the_pin_on_if_all_of_it_is_readable_and_fits() {
        let extent = |after| {
            let end = Position { index: after + 10, ..Position::START };
            Extent { upload: UploadId::default(), packs: 1, bytes: 1, after, end }
        };
        let all = [0, 10, 20, 30].map(extent);
        let held =
            |index, logs_max, unreadable| held_extents(&all, &all[3..], index, logs_max, |it| it.after != unreadable);
        assert_eq!([held(10, 3, 0), held(19, 3, 0)], [&all[1..3]; 2]);
        assert_eq!([held(30, 3, 0), held(10, 2, 0), held(10, 3, 20)], [&[]; 3]);
        assert_eq!(held_extents(&all[1..], &all[3..], 9, 4, |_| true), []);
    }
}
