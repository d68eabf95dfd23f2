//! A durable counter that can be made to mishandle the library's rows, or to refuse snapshots.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use bequest::{MachineError, Recovered, Restore, RowChange, Snapshot, StateMachine};
use bytes::Bytes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    CommitDropsRows,
    FinishDropsRows,
}

#[derive(Default)]
pub(crate) struct Disk {
    pub(crate) sum: u64,
    applied: u64,
    pub(crate) rows: BTreeMap<Bytes, Bytes>,
    pub(crate) restores: u64,
    pub(crate) refuses_snapshots: bool,
}

/// Adds the length of each command to a sum. Clones share the disk, which outlives a node.
#[derive(Clone, Default)]
pub(crate) struct Counter {
    sum: u64,
    disk: Arc<Mutex<Disk>>,
    bug: Option<Bug>,
}

impl Counter {
    pub(crate) fn new(bug: Option<Bug>) -> Self {
        Self { bug, ..Self::default() }
    }

    pub(crate) fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock().expect("not poisoned")
    }
}

impl StateMachine for Counter {
    fn recover(&mut self) -> Result<Recovered, MachineError> {
        let disk = self.disk.lock().expect("not poisoned");
        self.sum = disk.sum;
        Ok(Recovered { applied: disk.applied, rows: disk.rows.clone().into_iter().collect() })
    }

    fn apply(&mut self, _: u64, command: &Bytes) -> Bytes {
        self.sum += command.len() as u64;
        self.sum.to_string().into()
    }

    fn commit(&mut self, applied: u64, rows: &[RowChange]) -> Result<(), MachineError> {
        let mut disk = self.disk();
        (disk.sum, disk.applied) = (self.sum, applied);
        if self.bug != Some(Bug::CommitDropsRows) {
            for (key, value) in rows {
                match value {
                    Some(value) => disk.rows.insert(key.clone(), value.clone()),
                    None => disk.rows.remove(key),
                };
            }
        }
        Ok(())
    }

    fn query(&self, _: &[u8]) -> Result<Bytes, MachineError> {
        Ok(self.sum.to_string().into())
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        if self.disk().refuses_snapshots {
            return Err(MachineError::new("snapshots are disabled"));
        }
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        Ok(Box::new(Restoring { counter: self, sum: 0 }))
    }
}

impl Snapshot for Counter {
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        chunk(self.sum.to_be_bytes().to_vec().into())
    }
}

struct Restoring<'a> {
    counter: &'a mut Counter,
    sum: u64,
}

impl Restore for Restoring<'_> {
    fn write(&mut self, chunk: Bytes) -> Result<(), MachineError> {
        self.sum = u64::from_be_bytes(chunk[..].try_into().expect("eight bytes"));
        Ok(())
    }

    fn finish(self: Box<Self>, applied: u64, rows: &[(Bytes, Bytes)]) -> Result<(), MachineError> {
        self.counter.sum = self.sum;
        let mut disk = self.counter.disk();
        (disk.sum, disk.applied) = (self.sum, applied);
        disk.restores += 1;
        if self.counter.bug != Some(Bug::FinishDropsRows) {
            disk.rows = rows.iter().cloned().collect();
        }
        Ok(())
    }
}
