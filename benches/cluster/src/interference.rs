//! The CPU time that a benchmark lost to the hypervisor and to other processes.

use serde::Serialize;

use crate::cost::Cost;
use crate::machine::{TICKS_PER_SECOND, cpu_times, field, read};

/// Time is stolen in bursts, so a small share already lengthens latencies and downtimes.
const STOLEN_PERCENT_MAX: f64 = 2.0;
/// Leaves room for the sampling error of the kernel's accounting.
const OTHER_PERCENT_MAX: f64 = 10.0;

/// The counters at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reading {
    machine: Cost,
    /// The user time of all processes, minus that of this one and its reaped descendants. System time is left out,
    /// because kernel threads spend it on the benchmark's own disk and network traffic.
    other_seconds: f64,
}

impl Reading {
    /// No child process may be running: its time would count as another's.
    pub(crate) fn now() -> Self {
        let (stat, [own, _, children, _]) = (read("/proc/stat"), cpu_times("self"));
        let all = (field(&stat, "cpu ", 0) + field(&stat, "cpu ", 1)) / TICKS_PER_SECOND;
        Self { machine: Cost::so_far(), other_seconds: all - own - children }
    }

    pub(crate) fn since(self, before: Self) -> Interference {
        let Cost { busy_seconds, idle_seconds, stolen_seconds, .. } = self.machine.since(before.machine);
        let total = busy_seconds + idle_seconds + stolen_seconds;
        let percent = |seconds: f64| if total > 0.0 { seconds.max(0.0) / total * 100.0 } else { 0.0 };
        let (stolen_percent, other_percent) =
            (percent(stolen_seconds), percent(self.other_seconds - before.other_seconds));
        let unreliable = stolen_percent > STOLEN_PERCENT_MAX || other_percent > OTHER_PERCENT_MAX;
        Interference { stolen_percent, other_percent, unreliable }
    }
}

/// Shares of the time of all cores.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Interference {
    stolen_percent: f64,
    other_percent: f64,
    unreliable: bool,
}

impl Interference {
    pub(crate) fn is_unreliable(self) -> bool {
        self.unreliable
    }

    pub(crate) fn describe(self) -> String {
        let Self { stolen_percent, other_percent, unreliable } = self;
        let shares =
            format!("{stolen_percent:.1}% of the CPU time was stolen, and other processes used {other_percent:.1}%");
        if !unreliable {
            return shares;
        }
        format!(
            "warning: these figures are unreliable: {shares}; the limits are {STOLEN_PERCENT_MAX}% and \
             {OTHER_PERCENT_MAX}%, so repeat the run on a quieter machine"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stolen_time_or_other_load_makes_a_run_unreliable() {
        let describe = |stolen_seconds: f64, other_seconds| {
            let machine =
                Cost { busy_seconds: 150.0, idle_seconds: 50.0 - stolen_seconds, stolen_seconds, disk_bytes: 0.0 };
            Reading { machine, other_seconds }.since(Reading::default()).describe()
        };
        assert_eq!(describe(2.0, -1.0), "1.0% of the CPU time was stolen, and other processes used 0.0%");
        assert!(
            describe(10.0, 0.0).starts_with("warning: these figures are unreliable: 5.0% of the CPU time was stolen")
        );
        assert!(describe(0.0, 50.0).starts_with("warning: these figures are unreliable: 0.0%"));
        assert!(!Reading::default().since(Reading::default()).unreliable, "a machine without /proc");
    }
}
