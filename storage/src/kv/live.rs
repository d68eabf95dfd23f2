//! The generation of a group's state that is in force. The machine commits to it, and a restore replaces it.

use std::sync::Arc;
use std::thread::JoinHandle;

use rocksdb::WriteBatch;

use crate::error::StorageError;
use crate::ids::GroupUuid;
use crate::kv::database::Database;
use crate::kv::generation::{put_generation, put_mark, read_generation, read_mark, remove_space, Mark};
use crate::kv::space::Space;

pub(super) struct Live {
    /// Dropped first, as it waits until the state in force is named.
    pub(super) keeping: Option<Keeping>,
    pub(super) database: Arc<Database>,
    pub(super) space: Space,
    /// The latest generation that was begun.
    pub(super) newest: u64,
    /// As committed.
    pub(super) mark: Mark,
    /// Bytes of the state with what is pending.
    pub(super) state_bytes: u64,
    pub(super) failed: Option<StorageError>,
}

impl Live {
    pub(super) fn open(database: Arc<Database>, group: GroupUuid) -> Result<Self, StorageError> {
        // What an earlier machine of this group committed may not be there yet.
        database.write_back()?;
        let space = read_generation(&database, group)?.map_or_else(|| create(&database, group), Ok)?;
        let mark = read_mark(&database, space)?;
        let (newest, state_bytes) = (space.generation, mark.state_bytes);
        Ok(Self { keeping: None, database, space, newest, mark, state_bytes, failed: None })
    }

    /// Puts a restored generation in force at once, and makes it durable in the background.
    pub(super) fn replace(&mut self, space: Space, mark: Mark) {
        self.keeping = Some(Keeping::begin(&self.database, self.space, space));
        (self.space, self.mark, self.state_bytes, self.failed) = (space, mark, mark.state_bytes, None);
    }
}

/// A new state: empty, and in force. A crash leaves all of it or nothing.
fn create(database: &Database, group: GroupUuid) -> Result<Space, StorageError> {
    let space = Space { group, generation: 1 };
    let mut batch = WriteBatch::default();
    put_mark(database, &mut batch, space, Mark::default())?;
    put_generation(database, &mut batch, space)?;
    database.write(&batch, false)?;
    Ok(space)
}

/// The thread that makes a restored state durable. Dropping it waits for that.
pub(super) struct Keeping(Option<JoinHandle<()>>);

impl Keeping {
    fn begin(database: &Arc<Database>, old: Space, new: Space) -> Self {
        let keep = move |database: &Database| {
            if let Err(error) = keep(database, old, new) {
                // A disk that fails has ended the store, and whoever uses it next is told. The next open removes what is left.
                tracing::warn!(%error, generation = new.generation, "cannot keep a restored state");
            }
        };
        let theirs = database.clone();
        let thread = std::thread::Builder::new().name("kv-restored".to_owned()).spawn(move || keep(&theirs));
        if thread.is_err() {
            // The system has no thread left: it takes longer then.
            keep(database);
        }
        Self(thread.ok())
    }
}

impl Drop for Keeping {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            // It does not panic, or the hook has told it.
            let _ = thread.join();
        }
    }
}

/// Names `new` the live generation once all of it is in files, with what was committed to it since, and removes `old`.
fn keep(database: &Database, old: Space, new: Space) -> Result<(), StorageError> {
    database.flush_states()?;
    let mut batch = WriteBatch::default();
    put_generation(database, &mut batch, new)?;
    database.write(&batch, true)?;
    remove_space(database, old)
}
