//! Decides when the file of an application's corruption report may be removed (I16).
//!
//! The file is the report's only record until the notes have put the node's snapshots in doubt. The driver and the
//! simulator both pass every report through a [`ReportCustody`], and decide nothing themselves.

use super::input::MachineReport;
use super::output::GroupDetails;

/// A report that has been written to the node's disk.
#[derive(Clone, Debug)]
#[non_exhaustive]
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
#[non_exhaustive]
pub struct ReportCustody {
    /// The number of the latest report, until its file may be removed.
    latest: Option<u64>,
}

impl ReportCustody {
    /// Returns the input for a file that was found at the join, whether or not the reported state still exists.
    pub fn found(&mut self, report: FiledReport) -> MachineReport {
        self.latest = Some(report.serial);
        MachineReport::ReportedBeforeJoin(report.cause)
    }

    /// Returns the input for a report against the running replica.
    pub fn made(&mut self, report: FiledReport) -> MachineReport {
        self.latest = Some(report.serial);
        MachineReport::ReportedCorrupt(report.cause)
    }

    /// Returns the number of a report whose file may now be removed. The core must have taken all inputs from this
    /// custody by the step of these details.
    pub fn release(&mut self, details: &GroupDetails) -> Option<u64> {
        self.release_unless(details.needs_report_file)
    }

    /// Like [`release`](Self::release), for a caller that has asked the rules themselves whether they need the file.
    pub fn release_unless(&mut self, is_needed: bool) -> Option<u64> {
        if is_needed {
            return None;
        }
        self.latest.take()
    }
}
