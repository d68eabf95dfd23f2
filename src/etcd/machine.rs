//! Adapts the store of `bequest-etcd` to [`StateMachine`].

use std::path::Path;
use std::time::Duration;

use bequest_etcd::store::{self, Fault, Reader, Store};
use bytes::Bytes;

use crate::state_machine::traits::FlushJob;
use crate::{MachineError, Recovered, Restore, RowChange, Snapshot, StateMachine};

pub(crate) struct EtcdMachine(Store);

impl EtcdMachine {
    /// Opens the store in `dir`. A corrupt one is moved aside, and recovers as empty.
    pub(crate) fn open(dir: &Path, state_bytes_max: u64) -> Result<Self, MachineError> {
        Store::open(dir, state_bytes_max).map(Self).map_err(failed)
    }

    /// Returns the reader for a server, whose first barrier ends the replay that begins here.
    pub(super) fn reader_for_server(&mut self) -> Reader {
        self.0.begin_replay();
        self.0.reader()
    }
}

/// Converts a [`Fault`] without adding to the public conversions of [`MachineError`].
struct Failure(MachineError);

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Self(failed(fault))
    }
}

fn failed(fault: Fault) -> MachineError {
    MachineError::new(fault.to_string())
}

impl StateMachine for EtcdMachine {
    fn recover(&mut self) -> Result<Recovered, MachineError> {
        let (applied, rows) = self.0.recover().map_err(failed)?;
        Ok(Recovered { applied, rows })
    }

    fn apply(&mut self, _: u64, _: &Bytes) -> Bytes {
        unreachable!("the library calls only try_apply")
    }

    fn try_apply(&mut self, index: u64, command: &Bytes) -> Result<Bytes, MachineError> {
        self.0.try_apply(index, command).map_err(failed)
    }

    fn uses_time(&self) -> bool {
        true
    }

    fn advance_time(&mut self, index: u64, now: Duration) -> Result<(), MachineError> {
        self.0.advance_time(index, now).map_err(failed)
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.0.next_deadline()
    }

    fn writes_lost(&mut self, index: u64) -> Result<(), MachineError> {
        self.0.writes_lost(index).map_err(failed)
    }

    fn set_state_limit(&mut self, bytes: u64) {
        self.0.set_state_limit(bytes);
    }

    fn commit(&mut self, applied: u64, rows: &[RowChange]) -> Result<(), MachineError> {
        self.0.commit(applied, rows).map_err(failed)
    }

    fn begin_flush(&mut self) -> Option<FlushJob> {
        let flush = self.0.flush_job();
        Some(Box::new(move || Ok(flush()?)))
    }

    /// A query is only a barrier. The server then reads the store on its own threads, so no read delays a write.
    fn query(&self, _: &[u8]) -> Result<Bytes, MachineError> {
        Ok(Bytes::new())
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        Ok(Box::new(EtcdSnapshot(self.0.snapshot().map_err(failed)?)))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        Ok(Box::new(EtcdRestore(self.0.restore().map_err(failed)?)))
    }

    fn state_size_bytes(&self) -> Option<u64> {
        Some(self.0.state_size_bytes())
    }
}

struct EtcdSnapshot(store::Snapshot);

impl Snapshot for EtcdSnapshot {
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        self.0.write_to(&mut |bytes| chunk(bytes).map_err(Failure)).map_err(|Failure(error)| error)
    }
}

struct EtcdRestore<'a>(store::Restore<'a>);

impl Restore for EtcdRestore<'_> {
    fn write(&mut self, chunk: Bytes) -> Result<(), MachineError> {
        self.0.write(&chunk).map_err(failed)
    }

    fn finish(self: Box<Self>, applied: u64, rows: &[(Bytes, Bytes)]) -> Result<(), MachineError> {
        self.0.finish(applied, rows).map_err(failed)
    }
}
