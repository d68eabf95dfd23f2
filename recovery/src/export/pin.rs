//! Asks the leader to keep a snapshot while it is exported. Safety does not depend on it.

use crate::admin::transport::transact;
use crate::admin::{AdminError, GroupView, Transport};
use crate::format::entry::Position;
use crate::format::record::{self, SnapshotName, Uuid, FORMAT};
use crate::zk::keeper::Op;

/// A pin lasts two minutes, so this suffices for any sink that takes a chunk every seven seconds. With a store, it is
/// renewed after every object.
pub(super) const CHUNKS_PER_RENEWAL: usize = 16;

pub(super) struct Pin {
    /// `None` if the export may not write.
    path: Option<String>,
    uuid: Uuid,
    is_held: bool,
}

impl Pin {
    pub(super) fn new(view: &GroupView, id: Option<u64>) -> Self {
        // No node has an id with the highest bit set.
        Self { path: id.map(|id| view.paths().pin(id | 1 << 63)), uuid: view.uuid, is_held: false }
    }

    /// Creates the pin, or renews it.
    pub(super) async fn hold(&mut self, zk: &impl Transport, base: Position) -> Result<(), AdminError> {
        let Some(path) = self.path.clone() else { return Ok(()) };
        let snapshot = Some(SnapshotName { index: base.index, term: base.term });
        let data = record::seal(&record::Pin { format: FORMAT, uuid: self.uuid.to_bytes(), snapshot, incarnation: 0 });
        let ops = [Op::Delete { path: path.clone(), version: None }, Op::Create { path, data, ephemeral: true }];
        // The pin may have expired with its session, or exist after a lost reply.
        for _ in 0..2 {
            match transact(zk, &ops[usize::from(!self.is_held)..]).await {
                Ok(Ok(())) => {
                    self.is_held = true;
                    break;
                }
                Ok(Err(_)) => self.is_held = !self.is_held,
                // Read-only credentials and a full quota must not prevent a backup.
                Err(AdminError::Refused { .. }) => {
                    self.path = None;
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// If this fails, the pin expires with its session.
    pub(super) async fn release(self, zk: &impl Transport) {
        if let Some(path) = self.path.filter(|_| self.is_held) {
            drop(transact(zk, &[Op::Delete { path, version: None }]).await);
        }
    }
}
