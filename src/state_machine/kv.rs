//! Adapts the key-value store of `bequest-storage` to [`StateMachine`].

use bequest_recovery::record::{Genesis, Uuid};
use bequest_storage::{KvError, KvMachine, KvOptions, KvRestore, KvSnapshot, StorageError, Store};
use bytes::Bytes;

use crate::error::GroupError;
use crate::state_machine::traits::{FlushJob, MachineError, Recovered, Restore, RowChange, Snapshot, StateMachine};

/// A replicated key-value store on the node's own RocksDB: put, get, delete, compare-and-set, prefix scan.
///
/// Commands, queries and answers are the messages of [`bequest_storage`]. Its size limit is that of the group's
/// metadata until a log entry changes it.
pub(crate) struct KeyValue {
    machine: KvMachine,
    store: Store,
}

impl KeyValue {
    /// Opens a group's state. A corrupt state is removed and rebuilt; the log and the rollback record are kept.
    pub(crate) fn open(store: &Store, uuid: Uuid, genesis: &Genesis) -> Result<Self, GroupError> {
        let state_bytes_max = genesis.limits.as_ref().map_or(u64::MAX, |limits| limits.state_bytes);
        let options = KvOptions { state_bytes_max };
        let open = || {
            let machine = KvMachine::open(store, uuid.0, options)?;
            // Reads the rows too, so that their corruption is found here.
            machine.recover().map(|_| machine)
        };
        let machine = match open() {
            Err(error @ StorageError::Damaged { .. }) => {
                tracing::error!(group = %uuid, %error, "local key-value state is corrupt; rebuilding from zookeeper");
                store.forget_state(uuid.0).and_then(|()| open())
            }
            opened => opened,
        };
        let machine = machine.map_err(|error| GroupError::Failed { message: error.to_string() })?;
        Ok(Self { machine, store: store.clone() })
    }

    /// Converts a storage error. Corruption stops the store, and the next open moves the key-value state aside.
    fn machine_error(store: &Store, error: &StorageError) -> MachineError {
        if matches!(error, StorageError::Damaged { .. }) {
            store.condemn_state(&error.to_string());
        }
        MachineError::new(error.to_string())
    }
}

impl StateMachine for KeyValue {
    fn recover(&mut self) -> Result<Recovered, MachineError> {
        let recovered = self.machine.recover().map_err(|error| Self::machine_error(&self.store, &error))?;
        Ok(Recovered { applied: recovered.applied, rows: recovered.rows })
    }

    fn apply(&mut self, index: u64, command: &Bytes) -> Bytes {
        self.machine.apply(index, command)
    }

    fn set_state_limit(&mut self, bytes: u64) {
        self.machine.set_state_limit(bytes);
    }

    fn commit(&mut self, applied: u64, rows: &[RowChange]) -> Result<(), MachineError> {
        self.machine.commit(applied, rows).map_err(|error| Self::machine_error(&self.store, &error))
    }

    /// All groups share one RocksDB, so no thread waits for each group's flush. The only job is to report a failure.
    fn begin_flush(&mut self) -> Option<FlushJob> {
        let error = Self::machine_error(&self.store, &self.machine.begin_flush().err()?);
        Some(Box::new(move || Err(error.into())))
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, MachineError> {
        self.machine.query(query).map_err(|error| match error {
            KvError::Storage(error) => MachineError::unreadable(Self::machine_error(&self.store, &error).to_string()),
            error => MachineError::new(error.to_string()),
        })
    }

    fn state_size_bytes(&self) -> Option<u64> {
        Some(self.machine.state_bytes())
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        let snapshot = self.machine.snapshot().map_err(|error| Self::machine_error(&self.store, &error))?;
        Ok(Box::new(KeyValueSnapshot { snapshot, store: self.store.clone() }))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        let Self { machine, store } = self;
        let restore = machine.restore().map_err(|error| Self::machine_error(store, &error))?;
        Ok(Box::new(KeyValueRestore { restore, store }))
    }
}

struct KeyValueSnapshot {
    snapshot: KvSnapshot,
    store: Store,
}

// The side that failed while a snapshot was written.
enum Ended {
    Storage(StorageError),
    Sink(MachineError),
}

impl From<StorageError> for Ended {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

impl Snapshot for KeyValueSnapshot {
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        let Self { snapshot, store } = *self;
        let written = snapshot.write_to(&mut |bytes| chunk(bytes).map_err(Ended::Sink));
        written.map_err(|ended| match ended {
            Ended::Storage(error) => KeyValue::machine_error(&store, &error),
            Ended::Sink(error) => error,
        })
    }
}

struct KeyValueRestore<'a> {
    restore: KvRestore<'a>,
    store: &'a Store,
}

impl Restore for KeyValueRestore<'_> {
    fn write(&mut self, chunk: Bytes) -> Result<(), MachineError> {
        self.restore.write(&chunk).map_err(|error| KeyValue::machine_error(self.store, &error))
    }

    fn finish(self: Box<Self>, applied: u64, rows: &[(Bytes, Bytes)]) -> Result<(), MachineError> {
        let Self { restore, store } = *self;
        restore.finish(applied, rows).map_err(|error| KeyValue::machine_error(store, &error))
    }
}

#[cfg(test)]
mod tests {
    use bequest_recovery::entry::Entry;
    use bequest_storage::{KvCommand, KvQuery, KvResponse, Options, kv_response::Response};
    use prost::Message;

    use super::*;
    use crate::command::{Command, Control};
    use crate::error::ReadError;
    use crate::replica::{Apply, Token};
    use crate::state_machine::applier::Applier;

    fn applier() -> (tempfile::TempDir, Store, Applier) {
        let dir = tempfile::tempdir().expect("a directory");
        let (store, _) = Store::open(dir.path(), Options::default()).expect("it opens");
        let applier = recover(&store);
        (dir, store, applier)
    }

    fn recover(store: &Store) -> Applier {
        let machine = KvMachine::open(store, [7; 16], KvOptions { state_bytes_max: 1 << 20 }).expect("it opens");
        let machine = KeyValue { machine, store: store.clone() };
        Applier::recover(Box::new(machine)).expect("it recovers")
    }

    fn apply(applier: &mut Applier, data: Bytes) -> Bytes {
        let entry = Entry { index: applier.applied() + 1, term: 1, kind: 0, data, context: Bytes::new() };
        let mut answers = applier.apply(vec![Apply { entry, token: Some(Token(0)) }]).expect("applies");
        answers.remove(0).1.into_result().expect("applied")
    }

    /// Returns the limit that rejected the put, if any.
    fn put(applier: &mut Applier, bytes: usize) -> Option<u64> {
        let answer = apply(applier, Command::Plain(KvCommand::put("k", vec![0; bytes]).into()).encode());
        match KvResponse::try_from(answer).expect("a response").response {
            Some(Response::StateFull(full)) => Some(full.limit),
            Some(Response::Done(_)) => None,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_logged_state_limit_survives_recovery_and_restore() {
        let (_dir, store, mut source) = applier();
        assert_eq!(put(&mut source, 200), None);
        apply(&mut source, Control::SetStateLimit(100).encode());
        assert_eq!((put(&mut source, 201), put(&mut source, 150)), (Some(100), None));
        drop(source);
        let mut source = recover(&store);
        assert_eq!(put(&mut source, 151), Some(100));

        let (_dir, store, mut target) = applier();
        let mut restoring = target.restore().expect("begins");
        source.snapshot().expect("a view").write_to(&mut |chunk| restoring.write(chunk)).expect("copies");
        restoring.finish(source.applied()).expect("complete");
        assert_eq!(put(&mut target, 151), Some(100));
        drop(target);
        let mut target = recover(&store);
        assert_eq!(put(&mut target, 151), Some(100));
        apply(&mut target, Control::SetStateLimit(152).encode());
        assert_eq!((put(&mut target, 151), put(&mut target, 152)), (None, Some(152)));
    }

    #[test]
    fn a_disk_error_is_not_reported_as_an_invalid_query() {
        let (_dir, store, applier) = applier();
        let question = KvQuery::get(Bytes::from_static(b"key")).encode_to_vec();
        assert!(applier.query(&question).is_ok());
        store.condemn("a sync failed");
        let answer = applier.query(&question);
        assert!(
            matches!(&answer, Err(ReadError::Unreadable { message }) if message.contains("a sync failed")),
            "{answer:?}"
        );
        let answer = applier.query(b"nonsense");
        assert!(matches!(&answer, Err(ReadError::Query { message }) if message.contains("malformed")), "{answer:?}");
    }
}
