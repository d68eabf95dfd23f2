//! A durable set of bytes, with optional defects. A command toggles its first byte's membership.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Instant, UNIX_EPOCH};

use bequest::{MachineError, Recovered, Restore, RowChange, Snapshot, StateMachine};
use bytes::Bytes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Defect {
    None,
    RandomAnswer,
    AnswerDependsOnRole,
    WritesBeforeCommit,
    ForgetsIndex,
    DropsRows,
    KeepsDeletedRows,
    RestoreKeepsRows,
    LiveSnapshot,
    EmptyChunk,
    RestoreMerges,
    RestoresEarly,
    AnswersWithSeconds,
    AnswersWithUptime,
    /// The snapshot is a copy of the file, and a restore keeps the index that it contains.
    KeepsSourceIndex,
    /// Likewise for the rows.
    KeepsSourceRows,
}

impl Defect {
    fn copies_file(self) -> bool {
        matches!(self, Self::KeepsSourceIndex | Self::KeepsSourceRows)
    }
}

pub(crate) struct Set {
    defect: Defect,
    file: PathBuf,
    items: Arc<Mutex<BTreeSet<u8>>>,
    applied: u64,
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    leads: bool,
    opened: Instant,
}

impl Set {
    pub(crate) fn open(dir: &Path, defect: Defect) -> Self {
        let file = dir.join("set");
        let stored = std::fs::read(&file).map(|bytes| rmp_serde::from_slice(&bytes).expect("a valid file"));
        let (items, applied, rows) = stored.unwrap_or_default();
        Self { defect, file, items: Arc::new(Mutex::new(items)), applied, rows, leads: false, opened: Instant::now() }
    }

    fn items(&self) -> std::sync::MutexGuard<'_, BTreeSet<u8>> {
        self.items.lock().expect("not poisoned")
    }

    fn save(&self) {
        let applied = if self.defect == Defect::ForgetsIndex { 0 } else { self.applied };
        let bytes = rmp_serde::to_vec(&(&*self.items(), applied, &self.rows)).expect("it encodes");
        std::fs::write(&self.file, bytes).expect("a writable directory");
    }
}

impl StateMachine for Set {
    fn recover(&mut self) -> Result<Recovered, MachineError> {
        let rows = self.rows.clone().into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        Ok(Recovered { applied: self.applied, rows })
    }

    fn apply(&mut self, _: u64, command: &Bytes) -> Bytes {
        let removed = self.items().remove(&command[0]);
        self.items().extend((!removed).then_some(command[0]));
        match self.defect {
            Defect::RandomAnswer => return rand::random::<u128>().to_string().into(),
            Defect::AnswerDependsOnRole if self.leads => return "leader".into(),
            Defect::AnswersWithSeconds => {
                return UNIX_EPOCH.elapsed().expect("after 1970").as_secs().to_string().into();
            }
            Defect::AnswersWithUptime => return self.opened.elapsed().as_secs().to_string().into(),
            Defect::WritesBeforeCommit => self.save(),
            _ => {}
        }
        if removed { "removed" } else { "added" }.into()
    }

    fn commit(&mut self, applied: u64, rows: &[RowChange]) -> Result<(), MachineError> {
        self.applied = applied;
        for (key, value) in rows {
            match (value, self.defect) {
                (_, Defect::DropsRows) | (None, Defect::KeepsDeletedRows) => None,
                (Some(value), _) => self.rows.insert(key.to_vec(), value.to_vec()),
                (None, _) => self.rows.remove(&key[..]),
            };
        }
        self.save();
        Ok(())
    }

    fn query(&self, _: &[u8]) -> Result<Bytes, MachineError> {
        Ok(self.items().iter().copied().collect())
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        if self.defect.copies_file() {
            self.save();
            return Ok(Box::new(FileCopy(std::fs::read(&self.file).expect("a readable file"))));
        }
        let copy = Arc::new(Mutex::new(self.items().clone()));
        Ok(Box::new(View(if self.defect == Defect::LiveSnapshot { self.items.clone() } else { copy }, self.defect)))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        if self.defect == Defect::RestoresEarly {
            self.items().clear();
        }
        Ok(Box::new(Restoring(self, Vec::new())))
    }

    fn leadership(&mut self, leading: bool) {
        self.leads = leading;
    }
}

struct View(Arc<Mutex<BTreeSet<u8>>>, Defect);

impl Snapshot for View {
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        if self.1 == Defect::EmptyChunk {
            chunk(Bytes::new())?;
        }
        self.0.lock().expect("not poisoned").iter().try_for_each(|item| chunk(vec![*item].into()))
    }
}

struct FileCopy(Vec<u8>);

impl Snapshot for FileCopy {
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        chunk(self.0.into())
    }
}

struct Restoring<'a>(&'a mut Set, Vec<u8>);

impl Restore for Restoring<'_> {
    fn write(&mut self, chunk: Bytes) -> Result<(), MachineError> {
        self.1.extend(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, applied: u64, rows: &[(Bytes, Bytes)]) -> Result<(), MachineError> {
        let Self(set, items) = *self;
        if set.defect.copies_file() {
            std::fs::write(&set.file, items).expect("a writable directory");
            *set = Set::open(set.file.parent().expect("a directory"), set.defect);
            match set.defect {
                Defect::KeepsSourceRows => set.applied = applied,
                _ => set.rows = rows.iter().map(|(key, value)| (key.to_vec(), value.to_vec())).collect(),
            }
            return set.commit(set.applied, &[]);
        }
        set.items().retain(|_| set.defect == Defect::RestoreMerges);
        set.items().extend(items);
        set.rows.retain(|_, _| set.defect == Defect::RestoreKeepsRows);
        set.commit(applied, &Vec::from_iter(rows.iter().cloned().map(|(key, value)| (key, Some(value)))))
    }
}
