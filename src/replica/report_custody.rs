//! Decides when the file of an application's corruption report may be removed (I16).
//!
//! The file is the report's only record until the notes have put the node's snapshots in doubt. The driver and the
//! simulator both pass every report through a [`ReportCustody`], and decide nothing themselves.

/// A report that has been written to the node's disk.
#[derive(Clone, Debug)]
pub struct FiledReport {
    cause: String,
    /// Rises with each report. Later reports share the file, so it may be removed only for the latest one.
    serial: u64,
}

impl FiledReport {
    /// Describes the report with this number.
    pub fn new(cause: String, serial: u64) -> Self {
        Self { cause, serial }
    }
}

/// The reports that one replica has received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReportCustody {
    /// The number of the latest report, until its file may be removed.
    latest: Option<u64>,
}

impl ReportCustody {
    /// Takes a report, and returns its cause for the core. At a join, that includes a report against a state that no
    /// longer exists.
    pub fn take(&mut self, report: FiledReport) -> String {
        self.latest = Some(report.serial);
        report.cause
    }

    /// Returns the number of a report whose file may now be removed. `is_needed` is the core's answer, from a step by
    /// which it had received all reports of this custody.
    pub fn release_unless(&mut self, is_needed: bool) -> Option<u64> {
        if is_needed {
            return None;
        }
        self.latest.take()
    }
}
