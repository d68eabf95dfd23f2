//! An application's corruption reports. The driver's own `ReportCustody` decides how long their file lasts.

use bequest::unstable::FiledReport;

use crate::checkers::corruption::CAUSE;
use crate::environment::process::{number, DiskJob};
use crate::environment::world::{Pid, Place, World};

impl World {
    /// Does what `report_corruption` does before it returns: it syncs the file, and queues the report for the core.
    pub fn report_corruption(&mut self, pid: Pid, group: usize) {
        let serial = self.next_serial();
        self.disks.entry(self.processes[&pid].place).or_default().reports.insert(group, serial);
        let input = self.replica_mut(pid, group).reports.made(FiledReport::new(CAUSE.to_owned(), serial));
        self.report_machine(pid, group, input);
    }

    /// Passes the file to a replica that joins.
    pub fn find_report_file(&mut self, pid: Pid, group: usize) {
        let Some(serial) = self.report_file(self.processes[&pid].place, group) else { return };
        let input = self.replica_mut(pid, group).reports.found(FiledReport::new(CAUSE.to_owned(), serial));
        self.counts.one("report found at a join");
        self.report_machine(pid, group, input);
    }

    /// Has the file removed if the details of this step allow it.
    pub fn release_report_file(&mut self, pid: Pid, group: usize) {
        let replica = self.replica_mut(pid, group);
        if let Some(serial) = replica.reports.release(&replica.details) {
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
