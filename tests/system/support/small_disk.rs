//! A file system that a test can fill.

use std::path::{Path, PathBuf};

use bequest_harness::Process;

use super::program::probe_failure;
use super::skipped;
use super::wait::TIMEOUT;

/// A file system in memory. It is mounted in a namespace of its own, and so ends with its holder.
pub(crate) struct SmallDisk {
    holder: Process,
    dir: PathBuf,
}

impl SmallDisk {
    /// Returns `None`, and reports the test as skipped, if this user cannot mount one.
    pub(crate) async fn at(dir: &Path, mebibytes: u32) -> Option<Self> {
        let probe = ["--mount", "--propagation", "private", "mount", "-t", "tmpfs", "tmpfs", "/mnt"];
        if let Some(refusal) = probe_failure("unshare", &probe).await {
            skipped(&format!("no disk can be mounted: {refusal}"));
            return None;
        }
        std::fs::create_dir_all(dir).expect("it can be made");
        let script = format!("mount -t tmpfs -o size={mebibytes}m tmpfs \"$0\" && echo mounted && exec sleep inf");
        let holder = Process::builder("unshare")
            .args(["--mount", "--propagation", "private", "sh", "-c", &script])
            .arg(dir)
            .log(dir.with_extension("mount"))
            .spawn()
            .expect("it can be started");
        holder.wait_for_log("mounted", TIMEOUT).await.expect("a disk can be mounted");
        Some(Self { holder, dir: dir.to_owned() })
    }

    /// The wrapper with which a program sees the disk.
    pub(crate) fn prefix(&self) -> Vec<String> {
        vec!["nsenter".to_owned(), format!("--mount=/proc/{}/ns/mnt", self.holder.pid()), "--".to_owned()]
    }

    /// The path under which any program of this user sees the disk.
    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/{}/root{}", self.holder.pid(), self.dir.display()).into()
    }

    async fn run(&self, script: &str) -> (bool, String) {
        let command = Process::builder("sh").prefix(self.prefix()).args(["-c", script]).arg(&self.dir);
        let (status, written) = command.run(TIMEOUT).await.unwrap_or_else(|error| panic!("{error}"));
        (status.success(), written)
    }

    /// Leaves no byte free.
    pub(crate) async fn fill(&self) {
        let (done, written) = self.run("cat /dev/zero >> \"$0/filler\"").await;
        assert!(!done && written.contains("No space left"), "{written}");
    }

    /// Leaves this much free, and never less.
    pub(crate) async fn fill_except(&self, mebibytes: u32) {
        let bytes = format!("$(( $(stat -f -c '%a * %S' \"$0\") - ({mebibytes} << 20) ))");
        let (done, written) = self.run(&format!("fallocate -l {bytes} \"$0/filler\"")).await;
        assert!(done, "{written}");
    }

    pub(crate) async fn drain(&self) {
        let (done, written) = self.run("rm \"$0/filler\"").await;
        assert!(done, "{written}");
    }
}
