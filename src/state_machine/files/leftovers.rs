//! Deletes the temporary copies that a crash has left, while the replica already serves.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use tempfile::TempDir;

/// A deletion that may still be running. Dropping it waits for its end.
#[derive(Debug, Default)]
pub(super) struct Leftovers(Mutex<Option<JoinHandle<()>>>);

impl Leftovers {
    /// Starts to delete everything that is in `dir` now.
    pub(super) fn delete(dir: &Path) -> io::Result<Self> {
        let entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
        if entries.is_empty() {
            return Ok(Self::default());
        }
        let aside = TempDir::with_prefix_in("deleted-", dir)?;
        for entry in entries {
            fs::rename(entry.path(), aside.path().join(entry.file_name()))?;
        }
        let thread = thread::Builder::new().name("bequest-delete".into()).spawn(move || {
            if let Err(error) = aside.close() {
                tracing::warn!(%error, "cannot delete a temporary copy that a crash has left; delete it to free space");
            }
        })?;
        Ok(Self(Mutex::new(Some(thread))))
    }

    /// Returns once the deletion has ended.
    pub(super) fn wait(&self) {
        // Holding the lock makes a second caller wait too.
        let mut thread = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(thread) = thread.take() {
            drop(thread.join());
        }
    }
}

impl Drop for Leftovers {
    fn drop(&mut self) {
        self.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Staging, STAGING_NAME};
    use super::*;

    #[test]
    fn a_copy_begins_only_after_the_leftovers_of_any_number_of_crashes_are_gone() {
        let parent = TempDir::new().expect("a directory");
        let dir = parent.path().join(STAGING_NAME);
        for name in ["snapshot-a/state", "restore-b", "deleted-c/snapshot-d"] {
            fs::create_dir_all(dir.join(name)).expect("writable");
            (0..300).for_each(|file| fs::write(dir.join(name).join(file.to_string()), "x").expect("writable"));
        }
        let staging = Staging::open_without_waiting(parent.path()).expect("writable");
        let listed = dir.clone();
        let job = move |to| {
            assert_eq!(listed.read_dir()?.count(), 1, "only this copy exists");
            Ok(fs::write(to, "state")?)
        };
        let snapshot = staging.snapshot(|to| Ok(Box::new(move || job(to)))).expect("a view");
        snapshot.write_to(&mut |_| Ok(())).expect("a snapshot");
        assert_eq!(dir.read_dir().expect("readable").count(), 0);
    }
}
