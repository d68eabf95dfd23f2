//! An application's corruption reports. The driver's own `ReportCustody` decides how long their file lasts.

use bequest::unstable::replica::{FiledReport, GroupInput};

use crate::checkers::corruption::CAUSE;
use crate::environment::process::{DiskJob, number};
use crate::environment::world::{Pid, Place, World};

impl World {
    /// Does what `report_corruption` does before it returns: it syncs the file, and queues the report for the core.
    pub fn report_corruption(&mut self, pid: Pid, group: usize) {
        let serial = self.next_serial();
        self.disks.entry(self.processes[&pid].place).or_default().reports.insert(group, serial);
        let cause = self.replica_mut(pid, group).reports.take(FiledReport::new(CAUSE.to_owned(), serial));
        self.send_group_input(pid, group, GroupInput::ReportCorruption(cause));
    }

    /// Returns the cause in the file, for a replica that joins.
    pub fn find_report_file(&mut self, pid: Pid, group: usize) -> Option<String> {
        let serial = self.report_file(self.processes[&pid].place, group)?;
        self.counts.one("report found at a join");
        Some(self.replica_mut(pid, group).reports.take(FiledReport::new(CAUSE.to_owned(), serial)))
    }

    /// Has the file removed unless the core still needs it.
    pub fn release_report_file(&mut self, pid: Pid, group: usize, is_needed: bool) {
        if let Some(serial) = self.replica_mut(pid, group).reports.release_unless(is_needed) {
            self.push_disk(pid, number(group), DiskJob::EndReport(serial));
        }
    }

    pub fn remove_report_file(&mut self, place: Place, group: usize, serial: u64) {
        if self.report_file(place, group) != Some(serial) {
            return;
        }
        self.disks.entry(place).or_default().reports.remove(&group);
        if let Some(corruption) = &mut self.corruption {
            corruption.file_removed(place.node, self.now);
        }
    }

    /// The disk thread works off its queue before a graceful exit.
    pub fn finish_report_removals(&mut self, pid: Pid) {
        let process = &self.processes[&pid];
        let place = process.place;
        let mut removals = Vec::new();
        for (group, replica) in process.replicas.iter().enumerate() {
            for job in &replica.writes {
                if let DiskJob::EndReport(serial) = job {
                    removals.push((group, *serial));
                }
            }
        }
        for (group, serial) in removals {
            self.remove_report_file(place, group, serial);
        }
    }

    fn report_file(&self, place: Place, group: usize) -> Option<u64> {
        self.disks.get(&place)?.reports.get(&group).copied()
    }
}
