//! Injects resource faults into a process: a full disk, failed or slow syncs, and a memory limit.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use bequest_harness::Process;
use bequest_harness::confine::{is_installed, run};
use rustix::process::{Pid, Resource, Rlimit, prlimit};

const FILLER: &str = "filler";
/// How long a tracer may take to detach.
const DETACH_TIMEOUT: Duration = Duration::from_secs(3);

/// Mounts a small tmpfs at `dir`.
///
/// # Errors
/// A message, if mounting is not permitted.
pub(crate) fn mount(dir: &Path, megabytes: u32) -> Result<(), String> {
    let dir = dir.display().to_string();
    let size = format!("size={megabytes}m");
    run("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", &dir])
}

/// Fills the disk that holds `dir` to the last byte.
pub(crate) fn fill(dir: &Path) -> Result<()> {
    let mut file = File::create(dir.join(FILLER)).context("cannot fill the disk")?;
    for bytes in [1 << 20, 1 << 12, 1] {
        // Write blocks of this size until one no longer fits.
        let block = vec![0x5a; bytes];
        while file.write_all(&block).is_ok() {}
    }
    Ok(())
}

/// Frees the space that [`fill`] took.
pub(crate) fn remove_filler(dir: &Path) {
    // The file is already gone if the whole disk was deleted meanwhile.
    let _ = fs::remove_file(dir.join(FILLER));
}

/// Checks that strace can inject faults into syncs on this host.
///
/// # Errors
/// A message, if it cannot.
pub(crate) fn can_trace() -> Result<(), String> {
    if !is_installed("strace") {
        return Err("strace is not installed".to_owned());
    }
    run("strace", &["-qq", "-o", "/dev/null", "-e", "inject=fsync:error=EIO", "true"])
}

/// Makes the `nth` sync of each thread of a process fail. Returns the tracer.
pub(crate) fn fail_sync(pid: u32, nth: u64, log: &Path) -> Result<Process> {
    inject(pid, &format!("error=EIO:when={nth}"), log)
}

/// Delays every sync of a process.
pub(crate) fn delay_syncs(pid: u32, delay: Duration, log: &Path) -> Result<Process> {
    inject(pid, &format!("delay_enter={}", delay.as_micros()), log)
}

fn inject(pid: u32, fault: &str, log: &Path) -> Result<Process> {
    let inject = format!("inject=fsync,fdatasync:{fault}");
    let pid = pid.to_string();
    // Only syncs are traced, so the log shows what was injected and no other system calls.
    let tracer = Process::builder("strace")
        .args(["-f", "-qq", "-e", "trace=fsync,fdatasync", "-e", &inject, "-p", &pid, "-o"])
        .arg(log)
        .log(log.with_extension("tracer"))
        .spawn()?;
    Ok(tracer)
}

/// Stops the tracer, and returns whether it failed or delayed a sync.
pub(crate) async fn stop_tracing(tracer: Process, log: &Path) -> Result<bool> {
    // The tracer has already exited if the traced process has.
    let _ = tracer.terminate();
    if tokio::time::timeout(DETACH_TIMEOUT, tracer.wait()).await.is_err() {
        tracer.kill().await?;
    }
    Ok(fs::read_to_string(log).is_ok_and(|text| text.contains("INJECTED") || text.contains("DELAYED")))
}

/// Limits a process's memory to its current size plus `extra_bytes`.
pub(crate) fn limit_memory(pid: u32, extra_bytes: u64) -> Result<()> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).context("the process is gone")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmData:"));
    let kilobytes: u64 =
        line.and_then(|line| line.split_whitespace().next()?.parse().ok()).context("cannot read the process size")?;
    let limit = Some(kilobytes * 1024 + extra_bytes);
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).context("no process id")?;
    // Limit writable memory rather than address space, which is reserved far ahead of its use.
    prlimit(Some(pid), Resource::Data, Rlimit { current: limit, maximum: limit }).context("cannot limit its memory")?;
    Ok(())
}
