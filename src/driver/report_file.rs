//! Keeps the application's corruption report on the node's disk, in case the process ends before ZooKeeper has it.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;

/// The file exists while the report lasts, and holds its cause as text. An empty one is a report too.
#[derive(Clone, Debug)]
pub(crate) struct ReportFile(pub(crate) PathBuf);

impl ReportFile {
    /// Stores a report durably, unless there is one. The disk may be what has failed, so an error is only logged.
    pub(crate) fn create(&self, cause: &str) {
        let dir = self.0.parent().expect("the path has a directory");
        let created = fs::create_dir_all(dir).and_then(|()| {
            let mut file = File::create_new(&self.0)?;
            file.write_all(cause.as_bytes())?;
            file.sync_all()?;
            [dir, &dir.join("..")].iter().try_for_each(|dir| File::open(dir)?.sync_all())
        });
        self.log_failure("store", created, ErrorKind::AlreadyExists);
    }

    /// Returns the report against a state that was recovered at `applied`. An empty state is not the reported one.
    pub(crate) fn recover(&self, applied: u64) -> Option<String> {
        let cause = match fs::read(&self.0) {
            Ok(cause) => String::from_utf8_lossy(&cause).into_owned(),
            Err(error) => self.0.exists().then(|| format!("the report is unreadable: {error}"))?,
        };
        if applied == 0 {
            self.remove();
        }
        (applied > 0).then_some(cause)
    }

    /// Removes a report durably, because one that a power loss brought back would count against a sound state.
    pub(crate) fn remove(&self) {
        let dir = self.0.parent().expect("the path has a directory");
        let removed = fs::remove_file(&self.0).and_then(|()| File::open(dir)?.sync_all());
        self.log_failure("remove", removed, ErrorKind::NotFound);
    }

    fn log_failure(&self, action: &str, result: io::Result<()>, expected: ErrorKind) {
        if let Some(error) = result.err().filter(|error| error.kind() != expected) {
            tracing::error!(path = %self.0.display(), %error, "cannot {action} the corruption report on this node's disk");
        }
    }
}
