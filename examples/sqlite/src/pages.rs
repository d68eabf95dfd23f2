//! Copies a database page by page, and syncs the copy in steps so that it does not stall the disk.

use std::fs::File;
use std::path::Path;

use bequest::durable::{self, SyncingWriter};
use rusqlite::Connection;
use rusqlite::backup::{Backup, StepResult};

use crate::database::PAGE_BYTES;

/// Copies the database that `view` reads to the new file `to`.
pub(crate) fn copy(view: &Connection, to: &Path) -> durable::Result<()> {
    let mut file = SyncingWriter::new(File::create_new(to)?);
    let mut copy = Connection::open(to)?;
    copy.execute_batch("PRAGMA synchronous = OFF")?;
    let backup = Backup::new(view, &mut copy)?;
    loop {
        match backup.step((SyncingWriter::STEP_BYTES / PAGE_BYTES) as i32)? {
            StepResult::Done => return Ok(()),
            StepResult::More => file.add_written(SyncingWriter::STEP_BYTES)?,
            other => return Err(format!("cannot copy the database: {other:?}").into()),
        }
    }
}
