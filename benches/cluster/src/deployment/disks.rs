//! One file system per site, so that its writes can be stalled.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use bequest_harness::confine;

use super::sites::SITES;

/// The images are sparse.
const IMAGE_BYTES: u64 = 16 << 30;
/// The thaw is a process of its own, because a writer to a frozen file system cannot be killed.
const STALL: &str =
    r#"cd "$0" && mountpoint -q . && fsfreeze -f . && { (sleep "$1"; fsfreeze -u .) >/dev/null 2>&1 & }"#;

/// The mount point of each site. By default there are none, and all data stays on the host's file system.
#[derive(Debug, Default)]
pub(crate) struct Disks(Vec<PathBuf>);

impl Disks {
    pub(crate) fn mount(dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let mut disks = Self::default();
        for site in SITES {
            let disk = dir.canonicalize()?.join(format!("disk{site}"));
            fs::create_dir(&disk)?;
            File::create(disk.with_extension("img"))?.set_len(IMAGE_BYTES)?;
            shell(r#"mkfs.ext4 -q "$0.img" && mount -o loop,noinit_itable "$0.img" "$0""#, &disk, "")
                .context("the rows with stalled disks need root, mkfs.ext4 and loop devices")?;
            disks.0.push(disk);
        }
        Ok(disks)
    }

    /// Makes the future directory `path` a link to the disk of `site`.
    pub(crate) fn place(&self, site: usize, path: &Path) -> Result<()> {
        let Some(disk) = self.0.get(site) else { return Ok(()) };
        let target = disk.join(fs::read_dir(disk)?.count().to_string());
        DirBuilder::new().mode(0o700).create(&target)?;
        path.parent().map(fs::create_dir_all).transpose()?;
        Ok(symlink(target, path)?)
    }

    /// Blocks all writes in `site` from now until `time` has passed.
    pub(crate) fn stall(&self, site: usize, time: Duration) -> Result<()> {
        shell(STALL, &self.0[site], &time.as_secs_f64().to_string())
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for disk in &self.0 {
            // The mount also ends with this process's namespace.
            let _ = shell(r#"umount --lazy "$0""#, disk, "");
        }
    }
}

/// Runs `script` in its own session, which Ctrl-C does not reach.
fn shell(script: &str, disk: &Path, argument: &str) -> Result<()> {
    let disk = disk.to_str().with_context(|| format!("not UTF-8: {}; choose another --dir", disk.display()))?;
    confine::run("setsid", &["--wait", "sh", "-c", script, disk, argument]).map_err(anyhow::Error::msg)
}
