//! Keeps the application's corruption report on the node's disk, in case the process ends before ZooKeeper has it.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use super::sync::lock;
use crate::replica::FiledReport;

/// The path of a group's file in the `diverged` directory of a node.
pub(crate) fn diverged_path(data_dir: &Path, group: &str, uuid: &[u8], suffix: &str) -> PathBuf {
    // A name can be reused by another group, whose indexes begin again.
    let uuid = hex::encode(&uuid[..uuid.len().min(4)]);
    data_dir.join("diverged").join(format!("{group}.{uuid}.{suffix}"))
}

/// A file that exists while a report lasts, and holds the report's cause as text. An empty file is a report too.
#[derive(Debug)]
pub(crate) struct ReportFile {
    path: PathBuf,
    /// The number of the latest report. It is locked while the file changes.
    serial: Mutex<u64>,
}

impl ReportFile {
    pub(crate) fn new(data_dir: &Path, group: &str, uuid: &[u8]) -> Self {
        Self { path: diverged_path(data_dir, group, uuid, "report"), serial: Mutex::new(0) }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Stores a report durably, unless there is one. The disk may be what has failed, so an error is only logged.
    pub(crate) fn create(&self, cause: String) -> FiledReport {
        let mut serial = lock(&self.serial);
        *serial += 1;
        let dir = self.path.parent().expect("the path has a directory");
        let created = fs::create_dir_all(dir).and_then(|()| {
            let mut file = File::create_new(&self.path)?;
            file.write_all(cause.as_bytes())?;
            file.sync_all()?;
            [dir, &dir.join("..")].iter().try_for_each(|dir| File::open(dir)?.sync_all())
        });
        self.log_failure("store", created, ErrorKind::AlreadyExists);
        FiledReport::new(cause, *serial)
    }

    /// Returns the stored report, if there is one.
    pub(crate) fn read(&self) -> Option<FiledReport> {
        let serial = lock(&self.serial);
        let cause = match fs::read(&self.path) {
            Ok(cause) => String::from_utf8_lossy(&cause).into_owned(),
            Err(error) if self.path.exists() => format!("the report is unreadable: {error}"),
            Err(_) => return None,
        };
        Some(FiledReport::new(cause, *serial))
    }

    /// Removes the report with this number, unless a later one needs the file. The removal is durable, because a report
    /// that a power loss brought back would count against a sound state.
    pub(crate) fn remove(&self, ended: u64) {
        let serial = lock(&self.serial);
        if *serial != ended {
            return;
        }
        let dir = self.path.parent().expect("the path has a directory");
        let removed = fs::remove_file(&self.path).and_then(|()| File::open(dir)?.sync_all());
        self.log_failure("remove", removed, ErrorKind::NotFound);
    }

    fn log_failure(&self, action: &str, result: io::Result<()>, expected: ErrorKind) {
        let Err(error) = result else { return };
        if error.kind() != expected {
            tracing::error!(path = %self.path.display(), %error, "cannot {action} the corruption report on this node's disk");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_report_is_found_under_its_released_name() {
        let dir = tempfile::tempdir().expect("creates");
        fs::create_dir(dir.path().join("diverged")).expect("creates");
        fs::write(dir.path().join("diverged/kv.0a0a0a0a.report"), "bad page").expect("writes");
        let report = ReportFile::new(dir.path(), "kv", &[10; 16]).read().expect("there is a report");
        assert_eq!(crate::replica::ReportCustody::default().take(report), "bad page");
    }

    #[test]
    fn the_end_of_a_report_leaves_the_file_to_a_later_one() {
        let dir = tempfile::tempdir().expect("creates");
        let file = ReportFile::new(dir.path(), "group", &[7; 16]);
        file.create("first".into());
        file.create("second".into());
        file.remove(1);
        assert!(file.read().is_some());
        file.remove(2);
        assert!(file.read().is_none());
    }
}
