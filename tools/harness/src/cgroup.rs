//! Limits the memory or CPU time of processes, with either version of Linux's control groups.

use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = "/sys/fs/cgroup";
/// The kernel's default period for CPU quotas.
const PERIOD_US: f64 = 100_000.0;

/// A control group. Dropping it deletes it, if its processes have exited.
#[derive(Debug)]
pub struct ControlGroup {
    dir: PathBuf,
}

impl ControlGroup {
    /// Creates a group whose processes may allocate `bytes` after joining it.
    ///
    /// # Errors
    /// The cause, if that is not permitted.
    pub fn memory(name: &str, bytes: u64) -> Result<Self, String> {
        Self::create(name, [("", "memory.max"), ("memory", "memory.limit_in_bytes")], bytes)
    }

    /// Creates a group that is throttled once it has used `cores` times 100 ms in a period of 100 ms.
    ///
    /// # Errors
    /// The cause, if that is not permitted.
    pub fn cpu(name: &str, cores: f64) -> Result<Self, String> {
        Self::create(name, [("", "cpu.max"), ("cpu", "cpu.cfs_quota_us")], (cores * PERIOD_US) as u64)
    }

    /// `versions` holds the hierarchy and the limit's file, for versions 2 and 1.
    fn create(name: &str, versions: [(&str, &str); 2], limit: u64) -> Result<Self, String> {
        let mut errors = Vec::new();
        for (hierarchy, file) in versions {
            let dir = Path::new(ROOT).join(hierarchy).join(format!("bequest-{}-{name}", std::process::id()));
            let created = fs::create_dir(&dir).and_then(|()| {
                let group = Self { dir: dir.clone() };
                // Where the directory is not a control group, the file is missing and must not be created.
                fs::metadata(dir.join(file))?;
                fs::write(dir.join(file), limit.to_string()).map(|()| group)
            });
            match created {
                Ok(group) => return Ok(group),
                Err(error) => errors.push(format!("{}: {error}", dir.join(file).display())),
            }
        }
        Err(errors.join("; "))
    }

    /// Moves a process into the group.
    ///
    /// # Errors
    /// The cause, for example that the process has exited.
    pub fn add(&self, pid: u32) -> Result<(), String> {
        let path = self.dir.join("cgroup.procs");
        fs::write(&path, pid.to_string()).map_err(|error| format!("{}: {error}", path.display()))
    }

    /// The number of periods in which a [`ControlGroup::cpu`] group was throttled.
    pub fn throttled_periods(&self) -> Option<u64> {
        let statistics = fs::read_to_string(self.dir.join("cpu.stat")).ok()?;
        statistics.lines().find_map(|line| line.strip_prefix("nr_throttled ")?.parse().ok())
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        // An empty group that is left behind limits nothing.
        let _ = fs::remove_dir(&self.dir);
    }
}
