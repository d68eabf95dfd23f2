//! What a load costs the whole machine: where servers, nodes and clients share it, that is what limits them.

use serde::{Deserialize, Serialize};

use crate::machine::TICKS_PER_SECOND;

/// What all processes and the system have used together. Zero where Linux does not tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cost {
    /// Seconds in which a core worked, of all cores.
    pub(crate) busy_seconds: f64,
    /// Seconds in which one had nothing to do, or waited for a disk.
    pub(crate) idle_seconds: f64,
    /// Bytes that went to disks.
    pub(crate) disk_bytes: f64,
}

impl Cost {
    /// Since the machine was started.
    pub(crate) fn so_far() -> Self {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        Self::parse(&read("/proc/stat"), &read("/proc/vmstat"))
    }

    /// As proc(5) has them.
    fn parse(stat: &str, vmstat: &str) -> Self {
        let field = |text: &str, name: &str, at: usize| {
            let line = text.lines().find_map(|line| line.strip_prefix(name));
            line.and_then(|line| line.split_whitespace().nth(at)?.parse().ok()).unwrap_or(0.0)
        };
        let [user, nice, system, idle, iowait, irq, softirq] =
            std::array::from_fn(|at| field(stat, "cpu ", at) / TICKS_PER_SECOND);
        Self {
            busy_seconds: user + nice + system + irq + softirq,
            idle_seconds: idle + iowait,
            disk_bytes: field(vmstat, "pgpgout ", 0) * 1024.0,
        }
    }

    /// What was used from `before` until this.
    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            busy_seconds: self.busy_seconds - before.busy_seconds,
            idle_seconds: self.idle_seconds - before.idle_seconds,
            disk_bytes: self.disk_bytes - before.disk_bytes,
        }
    }

    /// Of all cores' time.
    pub(crate) fn idle_percent(self) -> f64 {
        self.idle_seconds / (self.busy_seconds + self.idle_seconds) * 100.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_a_disk_is_idle_and_time_that_the_host_took_away_is_neither() {
        let before = Cost::parse("cpu  100 0 0 100 0 0 0 0 0 0\n", "pgpgout 1\n");
        let after = Cost::parse("cpu  200 25 100 150 50 25 50 900 0 0\ncpu0 1 1 1 1 1 1 1\n", "pgpgin 9\npgpgout 3\n");
        let cost = after.since(before);
        assert_eq!(cost, Cost { busy_seconds: 3.0, idle_seconds: 1.0, disk_bytes: 2048.0 });
        assert_eq!(cost.idle_percent(), 25.0);
        assert_eq!(Cost::parse("", ""), Cost::default());
    }
}
