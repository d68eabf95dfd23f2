//! The machine that everything is measured on.

use std::fs::File;
use std::hint::black_box;
use std::io::Write;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use bequest_harness::stats::Latencies;
use serde::Serialize;

/// What Linux tells user space of processors' time is in hundredths on every machine.
pub(crate) const TICKS_PER_SECOND: f64 = 100.0;
const SYNCS: usize = 200;
const SYNC_BYTES: usize = 512;
const CALCULATIONS: usize = 200;
const CALCULATION_STEPS: u64 = 400_000;

/// What bears on the figures.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Machine {
    /// Cores.
    pub(crate) cores: usize,
    /// Memory, in MiB.
    pub(crate) memory_mib: u64,
    /// The release of Linux; empty without `/proc`.
    pub(crate) kernel: String,
    /// Microseconds that half of the syncs of 512 bytes took at most, on the disk that was used.
    pub(crate) sync_p50_us: u32,
    /// The same of 99 in a hundred.
    pub(crate) sync_p99_us: u32,
    /// Microseconds that half of the runs of one calculation took at most. On a host that others work on too, processors are
    /// slower at times, and nothing else tells.
    pub(crate) calculation_p50_us: u32,
    /// Load of the last minute before the run began: what else went on.
    pub(crate) load_before: f64,
}

impl Machine {
    /// Looks, and syncs a file in `dir` some hundred times.
    pub(crate) fn look(dir: &Path) -> Result<Self> {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let memory = read("/proc/meminfo");
        let kib = memory.lines().find_map(|line| line.strip_prefix("MemTotal:"));
        let kib: u64 = kib.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0);
        let load = read("/proc/loadavg");
        let syncs = syncs(dir).context("cannot sync a file where the data goes")?;
        Ok(Self {
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            memory_mib: kib / 1024,
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            sync_p50_us: syncs.micros(0.5).unwrap_or(0),
            sync_p99_us: syncs.micros(0.99).unwrap_or(0),
            calculation_p50_us: calculation(),
            load_before: load.split_whitespace().next().and_then(|word| word.parse().ok()).unwrap_or(0.0),
        })
    }

    /// In words.
    pub(crate) fn in_words(&self) -> String {
        let Self { cores, memory_mib, kernel, sync_p50_us, sync_p99_us, calculation_p50_us, load_before } = self;
        let system = match kernel.as_str() {
            "" => "no /proc, so all figures of memory, load and CPU time are 0".to_owned(),
            _ => format!("{memory_mib} MiB, Linux {kernel}"),
        };
        format!(
            "machine: {cores} cores, {system}; a sync of {SYNC_BYTES} B takes {sync_p50_us} us \
             (p50), {sync_p99_us} us (p99); CPU calibration loop {calculation_p50_us} us (p50); load \
             average before the run: {load_before}"
        )
    }
}

/// Memory that a process has in use, in MiB; 0 if it has ended.
pub(crate) fn resident_mib(pid: u32) -> u64 {
    resident_kib(pid) / 1024
}

/// The same in KiB.
pub(crate) fn resident_kib(pid: u32) -> u64 {
    status_kib(pid, "VmRSS:")
}

/// The most memory that a process has had in use, in MiB; 0 if it has ended.
pub(crate) fn peak_resident_mib(pid: u32) -> u64 {
    status_kib(pid, "VmHWM:") / 1024
}

fn status_kib(pid: u32, field: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// Seconds that a process has kept a core busy; 0 if it has ended.
pub(crate) fn busy_seconds(pid: u32) -> f64 {
    busy(&format!("/proc/{pid}/stat"))
}

/// Id and name of each thread of a process, and the seconds that it has kept a core busy; none if it has ended.
pub(crate) fn busy_threads(pid: u32) -> Vec<(u32, String, f64)> {
    let folder = format!("/proc/{pid}/task");
    let threads = std::fs::read_dir(&folder).into_iter().flatten().flatten();
    let threads = threads.filter_map(|thread| {
        let id = thread.file_name().to_str()?.parse().ok()?;
        let name = std::fs::read_to_string(format!("{folder}/{id}/comm")).ok()?;
        Some((id, name.trim_end().to_owned(), busy(&format!("{folder}/{id}/stat"))))
    });
    threads.collect()
}

fn busy(stat: &str) -> f64 {
    let stat = std::fs::read_to_string(stat).unwrap_or_default();
    // The name in parentheses may hold anything. Times in user and system mode are fields 14 and 15 of the line.
    let fields: Vec<&str> = stat.rsplit_once(") ").map(|(_, rest)| rest.split(' ').collect()).unwrap_or_default();
    let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<f64>().ok()).unwrap_or(0.0);
    (ticks(11) + ticks(12)) / TICKS_PER_SECOND
}

/// Microseconds that half of the runs of a calculation take at most.
fn calculation() -> u32 {
    let times = (0..CALCULATIONS).map(|_| {
        let began = Instant::now();
        let sum = (0..CALCULATION_STEPS).fold(0u64, |sum, step| black_box(sum.rotate_left(5) ^ step));
        black_box(sum);
        u32::try_from(began.elapsed().as_micros()).unwrap_or(u32::MAX)
    });
    times.collect::<Latencies>().micros(0.5).unwrap_or(0)
}

/// Measures fsync latency in `dir`.
fn syncs(dir: &Path) -> std::io::Result<Latencies> {
    let path = dir.join("syncs");
    let mut file = File::create(&path)?;
    let mut times = Latencies::default();
    for _ in 0..SYNCS {
        file.write_all(&[0x5a; SYNC_BYTES])?;
        let began = Instant::now();
        file.sync_data()?;
        times.record(u32::try_from(began.elapsed().as_micros()).unwrap_or(u32::MAX));
    }
    std::fs::remove_file(path)?;
    Ok(times)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_works_has_memory_and_keeps_a_core_busy() {
        let own = std::process::id();
        let (before, began) = (busy_seconds(own), Instant::now());
        while busy_seconds(own) <= before {
            assert!(began.elapsed().as_secs() < 60, "no time is told");
        }
        assert!(resident_mib(own) > 0);
        assert_eq!((resident_mib(0), busy_seconds(0)), (0, 0.0), "there is no such process");
    }
}
