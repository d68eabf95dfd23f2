//! A group of which only one node runs, so that load cannot move the leadership during a test.

use std::net::SocketAddr;
use std::path::Path;

use bequest_harness::{Cluster, ZooKeeperServer};
use tempfile::TempDir;

use crate::support::http::get_until;
use crate::cli::pair::zookeeper;

pub(crate) struct Single {
    /// The address of node 1, the leader.
    pub(crate) http: SocketAddr,
    /// Node 2 has not been started.
    pub(crate) cluster: Cluster,
    pub(crate) zookeeper: ZooKeeperServer,
    _dir: TempDir,
}

impl Single {
    pub(crate) async fn start(init_arguments: &[&str]) -> Self {
        Self::start_on(zookeeper().await, init_arguments).await
    }

    pub(crate) async fn start_on(zookeeper: ZooKeeperServer, init_arguments: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let zk = format!("zk://{}/single", zookeeper.address());
        let mut cluster = Cluster::new(Path::new(env!("CARGO_BIN_EXE_bequest")), &zk, dir.path()).expect("free ports");
        cluster.init(init_arguments).await.expect("the group is created");
        cluster.nodes[0].start().expect("the node starts");
        let http = cluster.nodes[0].http;
        get_until(http, "/leader", |response| response.status == 200).await;
        Self { http, cluster, zookeeper, _dir: dir }
    }
}
