//! A ZooKeeper, a CA and two nodes that are not started yet.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bequest_harness::client::{Client, Status};
use bequest_harness::{Authority, Cluster, Node, ZooKeeperServer, ZooKeeperServerBuilder};
use tempfile::TempDir;

use crate::cli::pair::PATIENCE;

pub(super) const WRITER: &str = "writer-s3cr3t-0123456789";
pub(super) const READER: &str = "reader-s3cr3t-0123456789";

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) zookeeper: ZooKeeperServer,
    pub(super) ca: Authority,
    pub(super) other_ca: Authority,
    pub(super) dir: TempDir,
}

impl World {
    pub(super) async fn new() -> Self {
        Self::with_zookeeper(|builder, _, _| builder).await
    }

    pub(super) async fn with_zookeeper(
        configure: impl FnOnce(ZooKeeperServerBuilder, &Authority, &Path) -> ZooKeeperServerBuilder,
    ) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let [ca, other_ca] = ["trusted", "other"].map(|name| Authority::create(dir.path().join(name)));
        let zookeeper = configure(ZooKeeperServer::builder(), &ca, dir.path()).start().await;
        let zookeeper = zookeeper.unwrap_or_else(|error| panic!("{error}"));
        let zk = format!("zk://{}/secure", zookeeper.address());
        let mut cluster = Cluster::new(Path::new(env!("CARGO_BIN_EXE_bequest")), &zk, dir.path()).expect("free ports");
        for node in &mut cluster.nodes {
            // Keeps a busy host from moving the leadership. A dead leader is detected without this timeout.
            node.options.push("--election-timeout=5s".to_owned());
            set(node, "LOG", "info");
        }
        Self { cluster, zookeeper, ca, other_ca, dir }
    }

    /// Gives both nodes mutual TLS on both ports, and the tokens in the returned file.
    pub(super) fn secure_nodes(&mut self) -> PathBuf {
        let tokens = self.file("tokens", &format!("read-write {WRITER}\nread-only {READER}\n"));
        for node in &mut self.cluster.nodes {
            self.ca.secure_node(node);
            set(node, "HTTP_TOKENS", &tokens);
        }
        tokens
    }

    /// Creates the group, starts the nodes, and returns the leader's position.
    pub(super) async fn start(&mut self, init: &[&str]) -> usize {
        self.cluster.init(init).await.unwrap_or_else(|error| panic!("{error}"));
        self.cluster.start().expect("the nodes start");
        self.leader().await
    }

    pub(super) async fn leader(&self) -> usize {
        self.cluster.wait_until_settled(PATIENCE * 2).await.unwrap_or_else(|error| panic!("{error}"))
    }

    pub(super) fn file(&self, name: &str, content: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, content).expect("a writable directory");
        path
    }

    /// Writes a key on whichever node takes it, and returns the write's log index.
    pub(super) async fn put(&self, key: &str) -> u64 {
        eventually(async || {
            let mut errors = Vec::new();
            for node in &self.cluster.nodes {
                match client(node).put(node.http, key, "value".to_owned()).await {
                    Ok(index) => return Ok(index),
                    Err(error) => errors.push(format!("{error}\n{}", node.log_tail())),
                }
            }
            Err(errors.join("\n"))
        })
        .await
    }

    pub(super) async fn keys(&self) -> Vec<String> {
        let leader = &self.cluster.nodes[self.leader().await];
        let listing = client(leader).list(leader.http, "", "", 1000, false).await.expect("the leader lists");
        listing.entries.into_iter().map(|item| item.key).collect()
    }

    pub(super) fn assert_no_secret_is_logged(&self) {
        self.cluster
            .nodes
            .iter()
            .map(log)
            .for_each(|log| assert!(!log.contains("s3cr3t") && !log.contains("PRIVATE"), "{log}"));
    }
}

/// Sets `BEQUEST_NAME` for the node's next start.
pub(super) fn set(node: &mut Node, name: &str, value: impl AsRef<Path>) {
    node.environment.push((format!("BEQUEST_{name}"), value.as_ref().display().to_string()));
}

fn client(node: &Node) -> Client {
    Client::with_tls(PATIENCE, node.credentials.clone())
}

pub(super) async fn status(node: &Node) -> Status {
    eventually(async || client(node).status(node.http).await.map_err(|error| format!("{error}\n{}", node.log_tail())))
        .await
}

pub(super) fn log(node: &Node) -> String {
    std::fs::read_to_string(node.log_path()).unwrap_or_default()
}

/// Waits until the node has logged `text` at least `times`.
pub(super) async fn logged(node: &Node, text: &str, times: usize) {
    eventually(async || match log(node) {
        log if log.matches(text).count() >= times => Ok(()),
        log => Err(format!("node {} did not log {text:?} {times} times:\n{log}", node.id)),
    })
    .await;
}

pub(super) async fn eventually<T>(attempt: impl AsyncFn() -> Result<T, String>) -> T {
    let started = Instant::now();
    loop {
        match attempt().await {
            Ok(output) => return output,
            Err(problem) => assert!(started.elapsed() < PATIENCE * 2, "{problem}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
