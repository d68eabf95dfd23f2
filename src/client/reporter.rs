//! Takes an application's corruption reports to the replica that has the state now.
//!
//! A scan can outlast the replica or the node whose handle it holds. Its report is stored in the data directory, so a
//! replica that has joined since must learn of it at once. Otherwise the file would count against some later state.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};

use super::replica_calls::ReplicaCalls;
use crate::driver::event_loop::call::Call;
use crate::driver::report_file::ReportFile;
use crate::driver::sync::lock;
use crate::replica::{FiledReport, GroupNumber};

/// The reporters of this process, by the path of their file. Each lives as long as some handle of its group does.
static REPORTERS: Mutex<BTreeMap<PathBuf, Weak<Reporter>>> = Mutex::new(BTreeMap::new());

/// Stores and delivers the reports about one group on one data directory. All handles of that group share one reporter.
pub(crate) struct Reporter {
    file: Arc<ReportFile>,
    /// The replica that joined last.
    replica: Mutex<Option<(ReplicaCalls, GroupNumber)>>,
}

impl Reporter {
    pub(crate) fn of(file: ReportFile) -> Arc<Self> {
        let mut reporters = lock(&REPORTERS);
        let known = reporters.entry(file.path().to_owned()).or_default();
        known.upgrade().unwrap_or_else(|| {
            let reporter = Arc::new(Self { file: Arc::new(file), replica: Mutex::new(None) });
            *known = Arc::downgrade(&reporter);
            reporter
        })
    }

    /// Starts a replica, and returns whether `join` has queued it. A concurrent report is either passed to `join`, or
    /// sent behind it.
    pub(crate) fn join(
        &self,
        replica: (ReplicaCalls, GroupNumber),
        join: impl FnOnce(Arc<ReportFile>, Option<FiledReport>) -> bool,
    ) -> bool {
        let mut current = lock(&self.replica);
        *current = Some(replica);
        join(self.file.clone(), self.file.read())
    }

    pub(super) fn report(&self, cause: String) {
        let current = lock(&self.replica);
        let report = self.file.create(cause);
        if let Some((calls, group)) = &*current {
            calls.send(Call::ReportCorruption { group: *group, report });
        }
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        let mut reporters = lock(&REPORTERS);
        // A later join may have registered another one meanwhile.
        if reporters.get(self.file.path()).is_some_and(|known| known.strong_count() == 0) {
            reporters.remove(self.file.path());
        }
    }
}
