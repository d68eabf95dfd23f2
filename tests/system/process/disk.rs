//! The local disk damaged, taken away, or put back to what it was: it is a cache.

use std::path::{Path, PathBuf};

use bequest_harness::Process;

use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::probe_failure;
use crate::support::skipped;
use crate::support::wait::eventually;

/// Files below `dir`, by the beginning and the end of their names.
fn files(dir: &Path, begin: &str, end: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("it can be read").flatten() {
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        if path.is_dir() {
            found.extend(files(&path, begin, end));
        } else if name.starts_with(begin) && name.ends_with(end) {
            found.push(path);
        }
    }
    found
}

/// Turns bits all over a file.
fn damage(path: &Path) {
    let mut bytes = std::fs::read(path).expect("it can be read");
    let step = (bytes.len() / 16).max(1);
    for byte in bytes.iter_mut().step_by(step) {
        *byte ^= 0x55;
    }
    std::fs::write(path, bytes).expect("it can be written");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_database_is_moved_aside_and_rebuilt_from_zookeeper() {
    // The last are those of the groups' logs.
    for (begin, end) in [("", ".sst"), ("MANIFEST", ""), ("CURRENT", ""), ("0000000000", "")] {
        let mut cluster = ProcessCluster::start(&[]).await;
        cluster.write(20, 2000).await;
        // What the first life wrote is in tables from the second on.
        cluster.kill_nodes().await;
        cluster.start_nodes().await;
        cluster.kill_nodes().await;
        for node in &cluster.nodes {
            let files = files(&node.data_dir, begin, end);
            assert!(!files.is_empty(), "no {begin}*{end}");
            files.iter().for_each(|file| damage(file));
        }
        cluster.start_nodes().await;
        cluster.write(3, 10).await;
        cluster.nothing_is_lost().await;
        for node in &cluster.nodes {
            let log = node.log();
            assert!(log.contains("moved aside"), "{begin}*{end}: {log}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_is_deleted_ends_and_the_other_serves() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(5, 10).await;
    let (leader, _) = cluster.settled().await;
    std::fs::remove_dir_all(&cluster.nodes[leader].data_dir).expect("it can be deleted");
    cluster.write(5, 10).await;
    let log = cluster.nodes[leader].failed().await;
    assert!(log.contains("local disk failed"), "{log}");
    cluster.write(5, 10).await;
    cluster.nodes[leader].start();
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_put_back_to_what_it_was_catches_up_from_zookeeper() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(5, 10).await;
    cluster.kill_nodes().await;
    let old = cluster.dir().join("old");
    copy(&cluster.nodes[0].data_dir, &old);
    cluster.start_nodes().await;
    cluster.write(10, 10).await;
    cluster.nothing_is_lost().await;
    cluster.kill_nodes().await;
    cluster.nodes[0].wipe();
    copy(&old, &cluster.nodes[0].data_dir);
    cluster.nodes[1].wipe();
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

/// A node whose disk thread never returns from its next system call, as from a write to a disk that does not answer. Until this is
/// dropped.
struct HungDisk {
    _tracer: Process,
}

impl HungDisk {
    async fn of(node: &Member) -> Option<Self> {
        if let Some(refusal) = probe_failure("strace", &["-qq", "-o", "/dev/null", "true"]).await {
            skipped(&format!("no thread can be stopped alone: {refusal}"));
            return None;
        }
        let threads = std::fs::read_dir(format!("/proc/{}/task", node.process().pid())).expect("it runs");
        let named = |thread: &PathBuf| {
            std::fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.trim_end() == "bequest-disk")
        };
        let thread = threads.flatten().map(|thread| thread.path()).find(named).expect("a node has a disk thread");
        let id = thread.file_name().and_then(|id| id.to_str()).expect("a number");
        let tracer = Process::builder("strace").args(["-qq", "-o", "/dev/null", "-p", id]).spawn();
        let tracer = tracer.expect("it can be traced");
        let traced = eventually("the thread to be traced", async || {
            if !tracer.is_running() {
                return Ok(false);
            }
            let status = std::fs::read_to_string(thread.join("status")).unwrap_or_default();
            status.contains(&format!("TracerPid:\t{}\n", tracer.pid())).then_some(true).ok_or(status)
        })
        .await;
        if !traced {
            skipped("strace may not attach to other processes");
            return None;
        }
        // It answers for none of the thread's calls any more.
        tracer.pause().await.expect("it runs");
        Some(Self { _tracer: tracer })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_hangs_gives_the_group_to_the_other_node() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(5, 10).await;
    let (leader, follower) = cluster.settled().await;
    let Some(hung) = HungDisk::of(&cluster.nodes[leader]).await else { return };
    // The leader answers these without its disk, and resigns only later.
    cluster.write(5, 10).await;
    cluster.nodes[follower].wait_for("role", "leader").await;
    cluster.nodes[leader].wait_for("role", "follower").await;
    cluster.nodes[leader].wait_for("reason", "every node is linked; the local disk does not answer").await;
    cluster.nodes[leader].wait_for_log("cause=disk_stalled term=", 1).await;
    drop(hung);
    cluster.nodes[leader].wait_for("reason", "every node is linked").await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_go_on_says_so_though_its_disk_hangs() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(5, 10).await;
    let (leader, _) = cluster.settled().await;
    let Some(hung) = HungDisk::of(&cluster.nodes[leader]).await else { return };
    let former = cluster.replace(leader).await;
    former.process().resume().expect("it is paused");
    former.wait_for_log("node stopped: superseded", 1).await;
    // Only now: no process ends before a thread that is traced.
    drop(hung);
    former.failed().await;
    cluster.nothing_is_lost().await;
}

/// Copies a folder with all that is in it.
pub(crate) fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("it can be made");
    for entry in std::fs::read_dir(from).expect("it can be read").flatten() {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).expect("it can be copied");
        }
    }
}
