//! The archive of a whole cluster: ZooKeeper's data, and a directory `node-ID` for each node.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;

use bequest_harness::{Installation, ZooKeeperServer};

use crate::support::TestResult;
use crate::support::wait::{TIMEOUT, eventually_within};

/// The directories that hold [`ZooKeeperServer::data_dirs`].
const ZOOKEEPER_DIRS: [&str; 2] = ["zookeeper-data", "zookeeper-log"];

/// Stops `server`, and writes its data and that of `dir` to `archive`. Leaves out `dir/logs`, RocksDB's text logs and
/// the files' owners.
pub(super) async fn pack(mut server: ZooKeeperServer, dir: &Path, archive: &Path) -> TestResult {
    server.stop().await?;
    for (from, name) in server.data_dirs().into_iter().zip(ZOOKEEPER_DIRS) {
        copy(from, &dir.join(name))?;
    }
    let options = ["--exclude=LOG*", "--exclude=./logs", "--sort=name", "--owner=:0", "--group=:0", "--numeric-owner"];
    run(Command::new("tar").args(options).args(["-I", "gzip -9n", "-cf"]).arg(archive).arg("-C").arg(dir).arg("."))
}

pub(super) fn unpack(archive: &Path, dir: &Path) -> TestResult {
    run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir))?;
    allow_older_rocksdb(dir)
}

/// An older RocksDB can read the databases below `dir`, but is refused while their option files name a newer one.
fn allow_older_rocksdb(dir: &Path) -> TestResult {
    let is_newer = bequest_storage::unstable::newer_rocksdb(dir).is_some();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            allow_older_rocksdb(&entry.path())?;
        } else if is_newer && entry.file_name().to_string_lossy().starts_with("OPTIONS-") {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Starts the stopped `server` on the data that was unpacked into `dir`.
pub(super) async fn start_zookeeper(server: &mut ZooKeeperServer, dir: &Path) -> TestResult {
    for (to, name) in server.data_dirs().into_iter().zip(ZOOKEEPER_DIRS) {
        copy(&dir.join(name), to)?;
    }
    Ok(server.restart().await?)
}

/// Starts a server for a new archive: Debian's, which is the oldest that must read it, with a small transaction log.
pub(super) async fn empty_zookeeper() -> TestResult<ZooKeeperServer> {
    let server = ZooKeeperServer::builder().installation(Installation::debian()?);
    Ok(server.jvm_opts(["-Dzookeeper.preAllocSize=64"]).start().await?)
}

pub(super) fn url(server: &ZooKeeperServer) -> String {
    format!("zk://{}/fixture", server.address())
}

fn copy(from: &Path, to: &Path) -> TestResult {
    run(Command::new("cp").arg("-R").arg(from.join(".")).arg(to))
}

fn run(command: &mut Command) -> TestResult {
    assert!(command.status()?.success(), "{command:?}");
    Ok(())
}

/// The addresses of an archive's nodes. Nodes dial those that ZooKeeper has recorded, so writer and reader use the same.
pub(super) struct Addresses {
    host: Ipv4Addr,
    /// Keeps other tests and processes away from the fixed ports.
    _lock: TcpListener,
}

impl Addresses {
    const LOCK_PORT: u16 = 7100;
    const NODES_MAX: u16 = 10;

    /// Waits until nobody else uses the ports of the loopback address `host`.
    pub(super) async fn reserve(host: Ipv4Addr) -> Self {
        let bind = |offset| TcpListener::bind((host, Self::LOCK_PORT + offset));
        let reserved = eventually_within(2 * TIMEOUT, "the fixture's ports", async || {
            let lock = bind(0)?;
            for offset in 1..=2 * Self::NODES_MAX {
                bind(offset)?;
            }
            std::io::Result::Ok(Self { host, _lock: lock })
        });
        reserved.await
    }

    pub(super) fn peer(&self, node: u16) -> SocketAddr {
        assert!(node <= Self::NODES_MAX, "node={node}");
        (self.host, Self::LOCK_PORT + node).into()
    }

    pub(super) fn http(&self, node: u16) -> SocketAddr {
        (self.host, self.peer(node).port() + Self::NODES_MAX).into()
    }
}
