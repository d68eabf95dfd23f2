//! The CPU time and disk traffic of the whole machine, which servers, nodes and clients share.

use serde::{Deserialize, Serialize};

use crate::machine::{TICKS_PER_SECOND, field, read};

/// Totals over all cores. They are zero without `/proc`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cost {
    pub(crate) busy_seconds: f64,
    /// Includes waiting for a disk.
    pub(crate) idle_seconds: f64,
    /// The time for which the hypervisor ran something else.
    pub(crate) stolen_seconds: f64,
    /// Bytes written.
    pub(crate) disk_bytes: f64,
}

impl Cost {
    /// The totals since boot.
    pub(crate) fn so_far() -> Self {
        Self::parse(&read("/proc/stat"), &read("/proc/vmstat"))
    }

    fn parse(stat: &str, vmstat: &str) -> Self {
        let [user, nice, system, idle, iowait, irq, softirq, steal] =
            std::array::from_fn(|at| field(stat, "cpu ", at) / TICKS_PER_SECOND);
        Self {
            busy_seconds: user + nice + system + irq + softirq,
            idle_seconds: idle + iowait,
            stolen_seconds: steal,
            disk_bytes: field(vmstat, "pgpgout ", 0) * 1024.0,
        }
    }

    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            busy_seconds: self.busy_seconds - before.busy_seconds,
            idle_seconds: self.idle_seconds - before.idle_seconds,
            stolen_seconds: self.stolen_seconds - before.stolen_seconds,
            disk_bytes: self.disk_bytes - before.disk_bytes,
        }
    }

    pub(crate) fn idle_percent(self) -> f64 {
        self.idle_seconds / (self.busy_seconds + self.idle_seconds) * 100.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_a_disk_is_idle_and_stolen_time_is_neither_busy_nor_idle() {
        let before = Cost::parse("cpu  100 0 0 100 0 0 0 0 0 0\n", "pgpgout 1\n");
        let after = Cost::parse("cpu  200 25 100 150 50 25 50 900 0 0\ncpu0 1 1 1 1 1 1 1\n", "pgpgin 9\npgpgout 3\n");
        let cost = after.since(before);
        assert_eq!(cost, Cost { busy_seconds: 3.0, idle_seconds: 1.0, stolen_seconds: 9.0, disk_bytes: 2048.0 });
        assert_eq!(cost.idle_percent(), 25.0);
        assert_eq!(Cost::parse("", ""), Cost::default());
    }
}
