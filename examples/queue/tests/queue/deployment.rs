//! Three processes of the example, with a ZooKeeper server.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bequest::durable::Durable;
use bequest::session::Producer;
use bequest_harness::{HttpClient, Process, ZooKeeperServer, free_address};
use bequest_queue::queue::Queue;
use serde_json::Value;
use tempfile::TempDir;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_bequest-queue");
/// The limit for each thing that is waited for.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const NODES: [usize; 3] = [1, 2, 3];

/// Polls until `check` succeeds. Its last error explains a timeout.
pub(crate) async fn until<T, E: Debug>(what: &str, check: impl AsyncFn() -> Result<T, E>) -> T {
    let started = Instant::now();
    loop {
        match check().await {
            Ok(value) => return value,
            Err(last) => assert!(started.elapsed() < TIMEOUT, "timed out: {what}: {last:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Calls the nodes.
#[derive(Clone)]
pub(crate) struct Api {
    client: HttpClient,
    addresses: [SocketAddr; 3],
}

impl Api {
    /// Sends a request such as `GET /status`. Returns the status and the body, or the status 0 without a response.
    pub(crate) async fn call(&self, node: usize, request: &str) -> (u16, String) {
        let (method, path) = request.split_once(' ').unwrap();
        match self.client.exchange(method.parse().unwrap(), self.addresses[node - 1], path, String::new()).await {
            Ok(answer) => (answer.status.as_u16(), String::from_utf8_lossy(&answer.body).trim_end().into()),
            Err(failure) => (0, format!("{failure:?}")),
        }
    }

    /// Repeats a request until it succeeds on one of the `nodes`, and returns the body.
    pub(crate) async fn ok(&self, nodes: &[usize], request: &str) -> String {
        until(request, async || {
            let mut replies = Vec::new();
            for node in nodes {
                match self.call(*node, request).await {
                    (200, body) => return Ok(body),
                    reply => replies.push(reply),
                }
            }
            Err(replies)
        })
        .await
    }

    /// Returns the status of each group on a node.
    pub(crate) async fn groups(&self, node: usize) -> Vec<Value> {
        let status: Value = serde_json::from_str(&self.call(node, "GET /status").await.1).unwrap_or_default();
        status["groups"].as_array().cloned().unwrap_or_default()
    }

    pub(crate) fn addresses(&self) -> [String; 3] {
        self.addresses.map(|address| address.to_string())
    }

    pub(crate) fn producer(&self, queue: &str) -> Producer<Durable<Queue>> {
        bequest_queue::client::connect(&self.addresses(), queue, Default::default()).with_timeout(TIMEOUT)
    }
}

pub(crate) struct Deployment {
    pub(crate) api: Api,
    processes: [Option<Process>; 3],
    peers: [SocketAddr; 3],
    zookeeper: ZooKeeperServer,
    dir: TempDir,
}

impl Deployment {
    /// Starts ZooKeeper and the nodes, without any queue.
    pub(crate) async fn start() -> Self {
        let zookeeper = ZooKeeperServer::builder().start().await.unwrap();
        let addresses = || NODES.map(|_| free_address().unwrap());
        let api = Api { client: HttpClient::new(TIMEOUT), addresses: addresses() };
        let dir = TempDir::new().unwrap();
        let mut this = Self { api, processes: Default::default(), peers: addresses(), zookeeper, dir };
        this.spawn(&NODES);
        this
    }

    pub(crate) fn zk(&self) -> String {
        format!("zk://{}/test", self.zookeeper.address())
    }

    pub(crate) fn spawn(&mut self, nodes: &[usize]) {
        for &node in nodes {
            let command =
                Process::builder(PROGRAM).args(["serve", &self.zk(), &node.to_string()]).arg(self.data_dir(node));
            let command = command.args([self.peers[node - 1], self.api.addresses[node - 1]].map(|it| it.to_string()));
            self.processes[node - 1] = Some(command.log(self.data_dir(node).with_extension("log")).spawn().unwrap());
        }
    }

    pub(crate) fn process(&self, node: usize) -> &Process {
        self.processes[node - 1].as_ref().unwrap()
    }

    /// Sends SIGKILL to all of them before it waits, so that none has time to take over.
    pub(crate) async fn kill(&self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.process(*node).kill_now().unwrap());
        for node in nodes {
            self.process(*node).wait().await;
        }
    }

    pub(crate) fn data_dir(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("node-{node}"))
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.processes.iter().flatten().for_each(|process| eprintln!("-- log\n{}", process.log_tail()));
        }
    }
}
