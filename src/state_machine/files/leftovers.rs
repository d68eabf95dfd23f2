//! Deletes the temporary copies that a crash has left, while the replica already serves.
//!
//! An operator may have linked or mounted the directory, so it can hold files that are not ours.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use tempfile::TempDir;

/// Follows the prefix of a temporary directory, so that nobody picks such a name by accident.
const MARK: &str = "bequest-";
/// The random letters and digits after it.
const RANDOM_CHARS: usize = 12;
/// What a temporary directory is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Snapshot,
    Restore,
    /// It holds other temporary directories, which are being deleted.
    Deletion,
}

impl Purpose {
    fn prefix(self) -> &'static str {
        match self {
            Self::Snapshot => "snapshot-",
            Self::Restore => "restore-",
            Self::Deletion => "deleted-",
        }
    }

    pub(super) fn create_in(self, dir: &Path) -> io::Result<TempDir> {
        let prefix = format!("{}{MARK}", self.prefix());
        let private = fs::Permissions::from_mode(0o700);
        tempfile::Builder::new().prefix(&prefix).rand_bytes(RANDOM_CHARS).permissions(private).tempdir_in(dir)
    }
}

/// Lists our temporary directories in `dir`.
fn find(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = list(dir)?;
    paths.retain(|path| path.is_dir() && !path.is_symlink() && is_marked(path));
    Ok(paths)
}

fn is_marked(path: &Path) -> bool {
    let Some(name) = path.file_name().and_then(|name| name.to_str()) else { return false };
    let all = [Purpose::Snapshot, Purpose::Restore, Purpose::Deletion];
    let random = all.into_iter().find_map(|purpose| name.strip_prefix(purpose.prefix())?.strip_prefix(MARK));
    random.is_some_and(|text| text.len() == RANDOM_CHARS && text.bytes().all(|byte| byte.is_ascii_alphanumeric()))
}

fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
}

/// Deletes the leftovers in `dir` before it returns.
pub(super) fn delete_now(dir: &Path) -> io::Result<()> {
    find(dir)?.iter().try_for_each(fs::remove_dir_all)
}

/// A deletion that may still be running. Dropping it waits for its end.
#[derive(Debug, Default)]
pub(super) struct Leftovers(Mutex<Option<JoinHandle<()>>>);

impl Leftovers {
    /// Starts to delete the leftovers that are in `dir` now.
    pub(super) fn delete(dir: &Path) -> io::Result<Self> {
        let paths = find(dir)?;
        if paths.is_empty() {
            return Ok(Self::default());
        }
        let aside = Purpose::Deletion.create_in(dir)?;
        for path in paths {
            fs::rename(&path, aside.path().join(path.file_name().unwrap_or_default()))?;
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
    use std::os::unix::fs::symlink;

    use super::super::{STAGING_NAME, Staging};
    use super::*;

    const OURS: [&str; 3] = [
        "snapshot-bequest-a1B2c3d4E5f6/partial",
        "restore-bequest-000000000000",
        "deleted-bequest-cccccccccccc/snapshot-dddddd",
    ];

    fn fill(dir: &Path, files: usize) {
        fs::create_dir_all(dir).expect("writable");
        for file in 0..files {
            fs::write(dir.join(file.to_string()), "x").expect("writable");
        }
    }

    #[test]
    fn a_copy_begins_only_after_the_leftovers_of_any_number_of_crashes_are_gone() {
        let parent = TempDir::new().expect("a directory");
        let dir = parent.path().join(STAGING_NAME);
        for name in OURS {
            fill(&dir.join(name), 300);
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

    #[test]
    fn an_operators_files_stay_whether_the_directory_is_linked_or_not() {
        let foreign = ["lost+found", "snapshot-backup/state.db", "snapshot-202612/state", "deleted-eeeeee/nightly"];
        for open in [Staging::open, Staging::open_without_waiting] {
            for is_linked in [false, true] {
                let parent = TempDir::new().expect("a directory");
                let staging = parent.path().join(STAGING_NAME);
                let dir = if is_linked { parent.path().join("other-disk") } else { staging.clone() };
                for name in OURS.iter().chain(&foreign) {
                    fill(&dir.join(name), 1);
                }
                fs::write(dir.join("restore-script"), "x").expect("writable");
                symlink("snapshot-202612", dir.join("snapshot-latest")).expect("a link");
                if is_linked {
                    symlink(&dir, &staging).expect("a link");
                }
                drop(open(parent.path()).expect("writable"));
                assert!(foreign.iter().all(|name| dir.join(name).join("0").exists()));
                let left = list(&dir).expect("readable");
                assert_eq!(left.len(), foreign.len() + 2, "{left:?}");
                assert_eq!(staging.is_symlink(), is_linked);
            }
        }
    }

    #[test]
    fn a_dangling_link_does_not_prevent_a_start() {
        let parent = TempDir::new().expect("a directory");
        let dir = parent.path().join(STAGING_NAME);
        symlink("unmounted/scratch", &dir).expect("a link");
        Staging::open_without_waiting(parent.path()).expect("writable");
        assert!(dir.is_dir());
    }
}
