//! The adapter between SQLite and the library. A batch of commands is one SQLite transaction.

use std::path::{Path, PathBuf};

use bequest::durable::{self, CopyJob, CopyOpener, DurableStateMachine, Received};
use bequest::{RowChange, Stamp};
use rusqlite::OpenFlags;

use crate::{Database, Outcome, Statement, digest, live, pages, readers, verify};

impl DurableStateMachine for Database {
    type Command = Vec<Statement>;
    type Answer = Result<Vec<Outcome>, String>;
    type Query = Statement;
    type QueryAnswer = Result<Outcome, String>;

    fn apply(&mut self, _index: u64, transaction: Vec<Statement>, stamp: Stamp) -> durable::Result<Self::Answer> {
        self.execute(transaction, stamp)
    }
    fn commit(&mut self, rows: &[RowChange]) -> durable::Result<()> {
        let db = self.end_batch()?;
        for (key, value) in rows {
            match value {
                Some(value) => db.prepare_cached("REPLACE INTO _bequest_rows VALUES (?, ?)")?.execute([&**key, value]),
                None => db.prepare_cached("DELETE FROM _bequest_rows WHERE key = ?")?.execute([&**key]),
            }?;
        }
        Ok(db.execute_batch("COMMIT")?)
    }
    fn rows(&self) -> durable::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut select = self.connection.prepare("SELECT key, value FROM _bequest_rows")?;
        let rows = select.query_map([], |row| row.try_into())?;
        Ok(rows.collect::<Result<_, _>>()?)
    }
    fn has_data(&self) -> durable::Result<Option<bool>> {
        Ok(Some(self.schema_has("name NOT GLOB '_bequest_*'")?))
    }
    fn query(&self, query: Statement) -> durable::Result<Self::QueryAnswer> {
        Ok(readers::query_once(&self.path, &query)?)
    }
    fn snapshot(&mut self, to: PathBuf) -> durable::Result<CopyJob> {
        // The read pins the current state, while later commits go to SQLite's own WAL.
        let view = live::connect(&self.path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        view.execute_batch("BEGIN; SELECT count(*) FROM sqlite_schema")?;
        Ok(Box::new(move || pages::copy(&view, &to)))
    }
    fn verify_copy(path: &Path) -> durable::Result<()> {
        verify::copy(path)
    }
    fn copy_opener(&self) -> Option<CopyOpener<Self>> {
        let settings = self.settings;
        Some(Box::new(move |path| Ok(Self::open(path, settings)?)))
    }
    fn restore(&mut self, copy: Received) -> durable::Result<()> {
        live::keep_journal(&self.connection)?;
        copy.move_to(&live::replacement(&self.path))?;
        // This puts the file in place, and makes the readers reconnect.
        *self = Self::open(&self.path, self.settings)?;
        Ok(())
    }
    fn supported_versions(&self) -> std::ops::RangeInclusive<u32> {
        1..=self.settings.version_max
    }
    fn upgrade_to(&mut self, version: u32) -> durable::Result<()> {
        Ok(self.set_version(version)?)
    }
    fn state_digest(&self, index: u64) -> Option<u64> {
        digest::sample(&self.connection, index)
    }
    fn state_size_bytes(&self) -> Option<u64> {
        self.bytes().ok()
    }
    fn set_state_limit(&mut self, bytes: u64) {
        self.settings.state_bytes_max = bytes;
    }
}
