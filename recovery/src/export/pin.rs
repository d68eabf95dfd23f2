//! Asks the leader to keep a snapshot while it is exported. Safety does not depend on it.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use super::Session;
use crate::admin::GroupView;
use crate::admin::transport::{conflict, transact};
use crate::format::entry::Position;
use crate::format::record::{self, FORMAT, SnapshotName, Uuid};
use crate::zk::keeper::{Op, Outcome, Request};

/// A pin lasts two minutes, so this suffices for any sink that takes a chunk every seven seconds. With a store, the pin
/// is renewed after every object.
pub(super) const CHUNKS_PER_RENEWAL: usize = 16;
/// Enough to find out whether the pin exists, after one lost reply.
const ATTEMPTS: usize = 3;

/// The export's pin. Its flags are atomic because a renewal runs beside the reads of the export.
pub(super) struct Pin {
    /// `None` if the export may not write.
    path: Option<String>,
    uuid: Uuid,
    /// Whether the pin existed according to the last reply.
    is_held: AtomicBool,
    /// A request may have created the pin, even if it got no reply.
    was_requested: AtomicBool,
    is_refused: AtomicBool,
}

impl Pin {
    pub(super) fn new(view: &GroupView, id: Option<u64>) -> Self {
        Self {
            // No node has an id with the highest bit set.
            path: id.map(|id| view.paths().pin(id | 1 << 63)),
            uuid: view.uuid,
            is_held: AtomicBool::new(false),
            was_requested: AtomicBool::new(false),
            is_refused: AtomicBool::new(false),
        }
    }

    /// Tries to create the pin, or to renew it. If ZooKeeper does not answer, that is left to the next call.
    pub(super) async fn hold(&self, zk: &impl Session, base: Position) {
        let Some(path) = self.path.clone() else { return };
        if self.is_refused.load(Relaxed) {
            return;
        }
        let snapshot = Some(SnapshotName { index: base.index, term: base.term });
        let data = record::seal(&record::Pin { format: FORMAT, uuid: self.uuid.to_bytes(), snapshot, incarnation: 0 });
        let renewal = [Op::Delete { path: path.clone(), version: None }, Op::Create { path, data, ephemeral: true }];
        self.was_requested.store(true, Relaxed);
        for _ in 0..ATTEMPTS {
            let is_held = self.is_held.load(Relaxed);
            // A pin that does not exist yet is only created.
            let ops = if is_held { &renewal[..] } else { &renewal[1..] };
            match zk.optional_request(Request::Multi(ops.to_vec())).await {
                Ok(Outcome::Ok(_)) => {
                    self.is_held.store(true, Relaxed);
                    return;
                }
                Ok(Outcome::Refused(refusal)) => match conflict(ops, refusal) {
                    // The pin has expired with its session, or exists after a lost reply.
                    Ok(_) => self.is_held.store(!is_held, Relaxed),
                    // Read-only credentials and a full quota must not prevent a backup.
                    Err(_) => {
                        self.is_refused.store(true, Relaxed);
                        return;
                    }
                },
                Ok(Outcome::Unknown(_)) => {}
                Err(_) => return,
            }
        }
    }

    /// Deletes the pin, if it may exist. If the deletion fails, the pin expires with its session.
    pub(super) async fn release(self, zk: &impl Session) {
        let Some(path) = self.path else { return };
        if self.was_requested.into_inner() && !self.is_refused.into_inner() {
            drop(transact(zk, &[Op::Delete { path, version: None }]).await);
        }
    }
}
