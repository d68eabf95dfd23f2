//! The free space of the file system that holds a node's data directory.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::Mutex;

use crate::driver::runtime;

#[derive(Clone, Debug)]
pub(crate) struct DataDisk {
    /// Locked during a measurement, so that a file system that hangs blocks only one thread.
    dir: Arc<Mutex<PathBuf>>,
}

impl DataDisk {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { dir: Arc::new(Mutex::new(dir)) }
    }

    /// Returns the bytes that a new file could take, or `None` if the file system does not say.
    pub(crate) async fn free_bytes(&self) -> Option<u64> {
        let dir = self.dir.clone().lock_owned().await;
        let found = runtime::spawn_blocking(move || rustix::fs::statvfs(dir.as_path())).await.ok()?.ok()?;
        // A file system without a fixed size, or a fixed number of files, reports a total of zero.
        if found.f_blocks == 0 {
            return None;
        }
        if found.f_files > 0 && found.f_favail == 0 {
            return Some(0);
        }
        Some(found.f_bavail.saturating_mul(found.f_frsize))
    }
}
