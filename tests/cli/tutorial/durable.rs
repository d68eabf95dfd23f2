//! The durable state machine of `docs/guides/embedding.md`. It counts its commands, and keeps everything in one file.

use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use bequest::{MachineError, Recovered, Restore, RowChange, Snapshot, StateMachine};
use bytes::Bytes;

pub(super) struct Tally {
    dir: PathBuf,
    count: u64,
    applied: u64,
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Tally {
    pub(super) fn open(dir: &Path) -> Result<Self, MachineError> {
        let (count, applied, rows) = match fs::read(dir.join("tally")) {
            Err(error) if error.kind() == ErrorKind::NotFound => Default::default(),
            read => rmp_serde::from_slice(&read.map_err(failure)?).map_err(failure)?,
        };
        Ok(Self { dir: dir.to_owned(), count, applied, rows })
    }

    fn replace_file(&self, contents: &[u8]) -> std::io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(&self.dir)?;
        file.write_all(contents)?;
        // Otherwise a power failure could leave the new name without its contents.
        file.as_file().sync_data()?;
        file.persist(self.dir.join("tally"))?;
        Ok(())
    }
}

fn failure(error: impl ToString) -> MachineError {
    MachineError::new(error.to_string())
}

impl StateMachine for Tally {
    fn commit(&mut self, applied: u64, rows: &[RowChange]) -> Result<(), MachineError> {
        self.applied = applied;
        for (key, value) in rows {
            match value {
                Some(value) => self.rows.insert(key.to_vec(), value.to_vec()),
                None => self.rows.remove(&key[..]),
            };
        }
        let contents = rmp_serde::to_vec(&(self.count, self.applied, &self.rows)).map_err(failure)?;
        self.replace_file(&contents).map_err(failure)
    }

    fn recover(&mut self) -> Result<Recovered, MachineError> {
        let rows = self.rows.clone().into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        Ok(Recovered { applied: self.applied, rows })
    }

    fn apply(&mut self, _index: u64, _command: &Bytes) -> Bytes {
        self.count += 1;
        self.count.to_string().into()
    }

    fn query(&self, _query: &[u8]) -> Result<Bytes, MachineError> {
        Ok(self.count.to_string().into())
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        Ok(Box::new(Count(self.count)))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        Ok(Box::new(Restoring(self, 0)))
    }
}

struct Count(u64);

impl Snapshot for Count {
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        chunk(self.0.to_string().into())
    }
}

struct Restoring<'a>(&'a mut Tally, u64);

impl Restore for Restoring<'_> {
    fn write(&mut self, chunk: Bytes) -> Result<(), MachineError> {
        self.1 = String::from_utf8_lossy(&chunk).parse().map_err(failure)?;
        Ok(())
    }

    fn finish(self: Box<Self>, applied: u64, rows: &[(Bytes, Bytes)]) -> Result<(), MachineError> {
        let Self(tally, count) = *self;
        tally.count = count;
        tally.rows = rows.iter().map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
        tally.commit(applied, &[])
    }
}
