//! Describes the machine, and reads the resource use of its processes from `/proc`.

use std::fmt;
use std::fs::File;
use std::hint::black_box;
use std::io::{self, Write};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use bequest_harness::stats::Latencies;
use serde::Serialize;

/// The unit of CPU times in `/proc`.
pub(crate) const TICKS_PER_SECOND: f64 = 100.0;
const PROBES: usize = 200;
const SYNC_BYTES: usize = 512;
const CALCULATION_STEPS: u64 = 400_000;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Machine {
    cores: usize,
    memory_mib: u64,
    /// Empty without `/proc`.
    kernel: String,
    sync_p50_us: u32,
    sync_p99_us: u32,
    /// The time of a fixed loop. Nothing else shows that a shared host's processors are slow.
    calculation_p50_us: u32,
    /// The load average of the minute before the run.
    load_before: f64,
}

impl Machine {
    /// Times a CPU loop, and the syncs of a file in `dir`.
    pub(crate) fn probe(dir: &Path) -> Result<Self> {
        let load_before = field(&read("/proc/loadavg"), "", 0);
        let syncs = syncs(&dir.join("syncs")).context("cannot sync a file in the data directory")?;
        let calculate = || (0..CALCULATION_STEPS).fold(0u64, |sum, step| black_box(sum.rotate_left(5) ^ step));
        let calculations: Latencies = (0..PROBES).map(|_| time(calculate).0).collect();
        Ok(Self {
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            memory_mib: field(&read("/proc/meminfo"), "MemTotal:", 0) as u64 / 1024,
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            sync_p50_us: syncs.micros(0.5).unwrap_or(0),
            sync_p99_us: syncs.micros(0.99).unwrap_or(0),
            calculation_p50_us: calculations.micros(0.5).unwrap_or(0),
            load_before,
        })
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cores, memory_mib, kernel, sync_p50_us, sync_p99_us, calculation_p50_us, load_before } = self;
        let system = match kernel.as_str() {
            "" => "no /proc, so all figures of memory, load and CPU time are 0".to_owned(),
            _ => format!("{memory_mib} MiB, Linux {kernel}"),
        };
        write!(
            formatter,
            "machine: {cores} cores, {system}; a sync of {SYNC_BYTES} B takes {sync_p50_us} us \
             (p50), {sync_p99_us} us (p99); CPU calibration loop {calculation_p50_us} us (p50); load \
             average before the run: {load_before}"
        )
    }
}

fn syncs(path: &Path) -> io::Result<Latencies> {
    let (mut file, mut times) = (File::create(path)?, Latencies::default());
    for _ in 0..PROBES {
        file.write_all(&[0x5a; SYNC_BYTES])?;
        let (micros, synced) = time(|| file.sync_data());
        synced?;
        times.record(micros);
    }
    std::fs::remove_file(path)?;
    Ok(times)
}

fn time<T>(work: impl FnOnce() -> T) -> (u32, T) {
    let began = Instant::now();
    let result = work();
    (began.elapsed().as_micros().try_into().unwrap_or(u32::MAX), result)
}

/// The free space of the file system of `dir`.
pub(crate) fn free_bytes(dir: &Path) -> Result<u64> {
    let stats = rustix::fs::statvfs(dir).with_context(|| format!("cannot read the free space of {}", dir.display()))?;
    Ok(stats.f_bavail * stats.f_frsize)
}

/// A process's resident memory. Like the other figures of a process, it is 0 once the process has exited.
pub(crate) fn resident_kib(pid: u32) -> u64 {
    field(&read(&format!("/proc/{pid}/status")), "VmRSS:", 0) as u64
}

pub(crate) fn resident_mib(pid: u32) -> u64 {
    resident_kib(pid) / 1024
}

pub(crate) fn peak_resident_mib(pid: u32) -> u64 {
    field(&read(&format!("/proc/{pid}/status")), "VmHWM:", 0) as u64 / 1024
}

/// A process's CPU time in user and system mode.
pub(crate) fn busy_seconds(pid: u32) -> f64 {
    cpu_times(&pid.to_string())[..2].iter().sum()
}

/// The id, name and CPU time of each thread of a process.
pub(crate) fn busy_threads(pid: u32) -> Vec<(u32, String, f64)> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let describe = |id: u32| {
        let thread = format!("{pid}/task/{id}");
        (id, read(&format!("/proc/{thread}/comm")).trim_end().to_owned(), cpu_times(&thread)[..2].iter().sum())
    };
    threads.filter_map(|thread| thread.file_name().to_str()?.parse().ok()).map(describe).collect()
}

/// The user and system time of the task at `/proc/{task}`, then those of its reaped children, in seconds.
pub(crate) fn cpu_times(task: &str) -> [f64; 4] {
    let stat = read(&format!("/proc/{task}/stat"));
    // The name in parentheses may contain anything. The times are fields 14 to 17 of the whole line.
    let after_name = stat.rsplit_once(") ").unwrap_or_default().1;
    std::array::from_fn(|at| field(after_name, "", 11 + at) / TICKS_PER_SECOND)
}

/// The number at position `at` after `prefix`, in the first line that starts with it; or 0.
pub(crate) fn field(text: &str, prefix: &str, at: usize) -> f64 {
    let line = text.lines().find_map(|line| line.strip_prefix(prefix));
    line.and_then(|line| line.split_whitespace().nth(at)?.parse().ok()).unwrap_or(0.0)
}

/// The contents of a file, which are empty if it cannot be read.
pub(crate) fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_working_process_uses_memory_and_cpu_time() {
        let own = std::process::id();
        let (before, began) = (busy_seconds(own), Instant::now());
        while busy_seconds(own) <= before {
            assert!(began.elapsed().as_secs() < 60, "the CPU time does not advance");
        }
        assert!(resident_mib(own) > 0);
        assert_eq!((resident_mib(0), busy_seconds(0)), (0, 0.0), "there is no such process");
    }
}
