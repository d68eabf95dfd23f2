//! ZooKeeper's settings for benchmarks, and the upkeep of its servers between measurements.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use bequest_harness::{Ensemble, ZooKeeperServer, ZooKeeperServerBuilder};

use crate::options::Common;

/// Large enough that garbage collection does not dominate.
const HEAP_MB: u32 = 4096;
/// The options of `deploy/zookeeper.service`. They replace the harness's, which favour a fast start.
const JVM_OPTIONS: [&str; 6] = [
    "-XX:-UseSerialGC",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=50",
    "-XX:GCTimeRatio=4",
    "-XX:+PerfDisableSharedMem",
    "-XX:TieredStopAtLevel=4",
];

/// A server as in production.
pub(crate) fn server(common: &Common) -> ZooKeeperServerBuilder {
    let server = ZooKeeperServer::builder().home(common.zookeeper.clone()).heap_mb(HEAP_MB).jvm_opts(JVM_OPTIONS);
    server.shipped_settings().launcher(!common.no_launcher)
}

/// The leader, or the only server.
pub(crate) async fn leader(ensemble: &Ensemble) -> Result<&ZooKeeperServer> {
    let servers = ensemble.servers();
    Ok(&servers[if servers.len() == 1 { 0 } else { ensemble.wait_for_leader().await? }])
}

/// The latest transaction id. Its upper half is the epoch, which every election increments.
pub(crate) async fn zxid(ensemble: &Ensemble) -> Result<u64> {
    statistic(leader(ensemble).await?, "Zxid: 0x", 16).await
}

/// The number of requests that all servers have received.
pub(crate) async fn received(ensemble: &Ensemble) -> Result<u64> {
    let mut sum = 0;
    for server in ensemble.servers() {
        sum += statistic(server, "Received: ", 10).await?;
    }
    Ok(sum)
}

async fn statistic(server: &ZooKeeperServer, prefix: &str, radix: u32) -> Result<u64> {
    let text = server.ask("srvr").await?;
    let number = text.lines().find_map(|line| u64::from_str_radix(line.strip_prefix(prefix)?.trim(), radix).ok());
    number.with_context(|| format!("unexpected response: {text}"))
}

/// Waits until `counter` grows by at most `growth` in one `interval`. Gives up silently after `intervals`.
pub(crate) async fn wait_until_quiet(
    counter: impl AsyncFn() -> Result<u64>,
    growth: u64,
    interval: Duration,
    intervals: u32,
) -> Result<()> {
    let mut before = counter().await?;
    for _ in 0..intervals {
        tokio::time::sleep(interval).await;
        let now = counter().await?;
        if now.saturating_sub(std::mem::replace(&mut before, now)) <= growth {
            break;
        }
    }
    Ok(())
}

/// Deletes all but the newest snapshot and the logs that follow it. ZooKeeper itself purges only once an hour.
pub(crate) fn purge(ensemble: &Ensemble) -> tokio::task::JoinHandle<()> {
    let dirs: Vec<_> = ensemble.servers().iter().flat_map(ZooKeeperServer::data_dirs).map(Path::to_owned).collect();
    tokio::task::spawn_blocking(move || dirs.iter().for_each(|dir| purge_directory(dir)))
}

fn purge_directory(dir: &Path) {
    let list = |kind: &str| {
        let files = std::fs::read_dir(dir.join("version-2")).into_iter().flatten().flatten();
        let zxid = |name: &str| u64::from_str_radix(name.strip_prefix(kind)?, 16).ok();
        let mut files: Vec<(u64, PathBuf)> =
            files.filter_map(|file| Some((zxid(file.file_name().to_str()?)?, file.path()))).collect();
        files.sort_unstable();
        files
    };
    let snapshots = list("snapshot.");
    let newest = snapshots.last().map(|(zxid, _)| *zxid);
    for mut files in [snapshots, list("log.")] {
        files.retain(|(zxid, _)| Some(*zxid) <= newest);
        files.pop();
        // A file that remains only wastes space.
        files.iter().for_each(|(_, path)| drop(std::fs::remove_file(path)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_keeps_the_newest_snapshot_and_its_logs() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let files = dir.path().join("version-2");
        std::fs::create_dir(&files).expect("created");
        for name in ["log.1", "log.9", "log.1a", "log.1ff", "snapshot.0", "snapshot.ff", "currentEpoch"] {
            std::fs::write(files.join(name), "").expect("written");
        }
        purge_directory(dir.path());
        let mut left: Vec<_> = std::fs::read_dir(&files).expect("listed").flatten().map(|it| it.file_name()).collect();
        left.sort_unstable();
        assert_eq!(left, ["currentEpoch", "log.1a", "log.1ff", "snapshot.ff"]);
    }
}
