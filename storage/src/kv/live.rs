//! The live generation of a group's state. The state machine commits to it, and a restore replaces it.

use std::sync::Arc;
use std::thread::JoinHandle;

use rocksdb::WriteBatch;

use crate::error::StorageError;
use crate::ids::GroupUuid;
use crate::kv::database::Database;
use crate::kv::generation::{Mark, put_generation, put_mark, read_generation, read_mark, remove_space};
use crate::kv::space::Space;

pub(super) struct Live {
    /// Dropped first, which waits until a restored generation has been recorded as live.
    pub(super) persisting: Option<Persisting>,
    pub(super) database: Arc<Database>,
    pub(super) space: Space,
    /// The highest generation that was started, even if its restore was abandoned.
    pub(super) newest: u64,
    /// The mark of the last commit.
    pub(super) mark: Mark,
    /// The state's size, including uncommitted changes.
    pub(super) state_bytes: u64,
    pub(super) failed: Option<StorageError>,
}

impl Live {
    pub(super) fn open(database: Arc<Database>, group: GroupUuid) -> Result<Self, StorageError> {
        // The commits of this group's previous state machine may still be in the cache.
        database.write_back()?;
        let space = read_generation(&database, group)?.map_or_else(|| create(&database, group), Ok)?;
        let mark = read_mark(&database, space)?;
        let newest = space.generation;
        let state_bytes = mark.state_bytes;
        Ok(Self { persisting: None, database, space, newest, mark, state_bytes, failed: None })
    }

    /// Switches to a restored generation at once, and makes it durable in the background.
    pub(super) fn replace(&mut self, space: Space, mark: Mark) {
        self.persisting = Some(Persisting::begin(&self.database, self.space, space));
        self.space = space;
        self.mark = mark;
        self.state_bytes = mark.state_bytes;
        self.failed = None;
    }
}

/// Creates an empty state and makes it live. One batch writes both records, so a crash leaves both or neither.
fn create(database: &Database, group: GroupUuid) -> Result<Space, StorageError> {
    let space = Space { group, generation: 1 };
    let mut batch = WriteBatch::default();
    put_mark(database, &mut batch, space, Mark::default())?;
    put_generation(database, &mut batch, space)?;
    database.write(&batch, false)?;
    Ok(space)
}

/// The thread that makes a restored state durable. Dropping this waits for the thread.
pub(super) struct Persisting(Option<JoinHandle<()>>);

impl Persisting {
    fn begin(database: &Arc<Database>, old: Space, new: Space) -> Self {
        let persist = move |database: &Database| {
            if let Err(error) = persist(database, old, new) {
                // A disk failure has stopped the store, which reports it to its next caller. The next open removes the
                // remains.
                tracing::warn!(%error, generation = new.generation, "cannot keep a restored state");
            }
        };
        let theirs = database.clone();
        let thread = std::thread::Builder::new().name("kv-restored".to_owned()).spawn(move || persist(&theirs));
        if thread.is_err() {
            // No thread could be started, so do the work synchronously.
            persist(database);
        }
        Self(thread.ok())
    }
}

impl Drop for Persisting {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            // If it has panicked, the panic hook has already reported that.
            let _ = thread.join();
        }
    }
}

/// Flushes `new` with its commits so far, records it as the live generation, and then removes `old`.
///
/// In this order, the generation that is recorded as live is complete on disk at every crash point.
fn persist(database: &Database, old: Space, new: Space) -> Result<(), StorageError> {
    database.flush_states()?;
    let mut batch = WriteBatch::default();
    put_generation(database, &mut batch, new)?;
    database.write(&batch, true)?;
    remove_space(database, old)
}
