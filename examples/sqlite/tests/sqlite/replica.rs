//! A state machine in a temporary directory.

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use bequest::Stamp;
use bequest::durable::{self, DurableStateMachine};
use bequest_sqlite::{Database, Outcome, Settings, Statement};
use serde_json::{Value, json};
use tempfile::TempDir;

pub(crate) const FILE: &str = "database.sqlite";
pub(crate) const NUMBERS: &str = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n)";

pub(crate) fn settings() -> Settings {
    Settings { steps_max: 100_000, ..Settings::new(4 << 20) }
}

pub(crate) fn statement(sql: &str) -> Statement {
    Statement { sql: sql.into(), params: Vec::new() }
}

/// 2001-02-03 04:05:06.789 UTC.
pub(crate) fn stamp(seed: u64) -> Stamp {
    Stamp::new(UNIX_EPOCH + Duration::from_millis(981_173_106_789), seed)
}

pub(crate) struct Replica {
    pub(crate) database: Database,
    settings: Settings,
    dir: TempDir,
}

impl Replica {
    pub(crate) fn new(schema: &[&str]) -> Self {
        Self::at(3, settings(), schema)
    }

    pub(crate) fn open(dir: TempDir, settings: Settings) -> Self {
        Self { database: Database::open(&dir.path().join(FILE), settings).unwrap(), settings, dir }
    }

    pub(crate) fn at(version: u32, settings: Settings, schema: &[&str]) -> Self {
        let mut replica = Self::open(tempfile::tempdir().unwrap(), settings);
        (2..=version).for_each(|version| replica.database.upgrade_to(version).unwrap());
        replica.execute(schema).unwrap();
        replica.commit();
        replica
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.dir.path().join(FILE)
    }

    pub(crate) fn try_execute(&mut self, sql: &[&str]) -> durable::Result<Result<Vec<Outcome>, String>> {
        self.database.apply(1, sql.iter().copied().map(statement).collect(), stamp(7))
    }

    pub(crate) fn execute(&mut self, sql: &[&str]) -> Result<Vec<Outcome>, String> {
        self.try_execute(sql).unwrap_or_else(|error| panic!("{sql:?} stopped the replica: {error}"))
    }

    /// Returns the rows of a statement that runs as a command.
    pub(crate) fn rows(&mut self, sql: &str) -> Value {
        json!(self.execute(&[sql]).unwrap()[0].rows)
    }

    pub(crate) fn commit(&mut self) {
        self.database.commit(&[]).unwrap();
    }

    pub(crate) fn reopen(self) -> Self {
        drop(self.database);
        Self::open(self.dir, self.settings)
    }

    pub(crate) fn wal_bytes(&self) -> u64 {
        self.path().with_extension("sqlite-wal").metadata().unwrap().len()
    }

    /// Returns a directory that holds a snapshot, under the name [`FILE`].
    pub(crate) fn snapshot(&mut self) -> TempDir {
        self.commit();
        let dir = TempDir::with_prefix("a name ?#%41").unwrap();
        self.database.snapshot(dir.path().join(FILE)).unwrap()().unwrap();
        dir
    }

    /// Replaces the state with that of `other`.
    pub(crate) fn restore(&mut self, other: &mut Self) {
        self.commit();
        other.commit();
        let staging = durable::Staging::open(self.dir.path()).unwrap();
        let snapshot = staging.snapshot(|to| other.database.snapshot(to)).unwrap();
        let restore = staging.restore(|copy, _, _| {
            Database::verify_copy(copy.path())?;
            self.database.restore(copy)
        });
        let mut restore = restore.unwrap();
        snapshot.write_to(&mut |chunk| restore.write(chunk)).unwrap();
        restore.finish(1, &[]).unwrap();
    }
}
