//! Prometheus's standard `process_*` metrics. A system without `/proc` lacks those that are read from there.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

#[derive(Debug)]
pub(super) struct Process {
    started: SystemTime,
}

impl Process {
    /// Call this when the process starts.
    #[allow(clippy::disallowed_methods, reason = "the metric is a date")]
    pub(super) fn new() -> Self {
        Self { started: SystemTime::now() }
    }
}

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        let help = "User and system CPU time.";
        ConstCounter::new(cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9).encode(encoder.encode_descriptor(
            "process_cpu_seconds",
            help,
            None,
            MetricType::Counter,
        )?)?;

        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let field = |name: &str| -> Option<f64> {
            status.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
        };
        let limit = |resource| Some(getrlimit(resource).current.unwrap_or(u64::MAX) as f64);
        let started = self.started.duration_since(UNIX_EPOCH).ok().map(|time| time.as_secs_f64());
        let open_files = std::fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as f64);
        for (name, help, value) in [
            ("process_start_time_seconds", "When the process started, since the Unix epoch.", started),
            ("process_resident_memory_bytes", "Resident memory.", field("VmRSS:").map(|kib| kib * 1024.0)),
            ("process_virtual_memory_bytes", "Virtual memory.", field("VmSize:").map(|kib| kib * 1024.0)),
            ("process_virtual_memory_max_bytes", "The limit on virtual memory.", limit(Resource::As)),
            ("process_open_fds", "Open file descriptors.", open_files),
            ("process_max_fds", "The limit on file descriptors.", limit(Resource::Nofile)),
            ("process_threads", "Threads of the operating system.", field("Threads:")),
        ] {
            if let Some(value) = value {
                ConstGauge::new(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
            }
        }
        Ok(())
    }
}
