//! Two processes of the example, with a ZooKeeper server and a snapshot store.

use std::future::Future;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bequest_harness::{
    HttpClient, Method, Process, ProcessBuilder, StoreKind, TestStore, ZooKeeperServer, free_address,
};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The limit for each thing that a test waits for.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(300);

/// Calls the two nodes, which are numbered 0 and 1.
#[derive(Clone)]
pub(crate) struct Api {
    client: HttpClient,
    pub(crate) addresses: [SocketAddr; 2],
}

impl Api {
    /// Returns the status and the body, or the status 0 if there was no response.
    pub(crate) async fn call(&self, node: usize, path: &str, body: Value) -> (u16, Value) {
        let method = if path.starts_with("/status") { Method::GET } else { Method::POST };
        let body = if body.is_null() { String::new() } else { body.to_string() };
        match self.client.exchange(method, self.addresses[node], path, body).await {
            Ok(answer) => (answer.status.as_u16(), serde_json::from_slice(&answer.body).unwrap_or_default()),
            Err(failure) => (0, json!({ "error": format!("{failure:?}") })),
        }
    }

    /// Repeats a call that is safe to repeat until the node gives a definite answer.
    pub(crate) async fn settled(&self, node: usize, path: &str, body: Value) -> (u16, Value) {
        until(path, || async {
            let reply = self.call(node, path, body.clone()).await;
            if [0, 503, 504].contains(&reply.0) {
                return Err(reply.1);
            }
            Ok(reply)
        })
        .await
    }

    /// Returns the rows of a statement that is safe to repeat.
    pub(crate) async fn execute(&self, node: usize, sql: &str) -> Result<Value, String> {
        match self.settled(node, "/execute", json!([{ "sql": sql }])).await {
            (200, mut body) => Ok(body["results"][0]["rows"].take()),
            (status, body) => Err(format!("{status} {body}")),
        }
    }

    pub(crate) async fn query(&self, node: usize, sql: &str, params: Value) -> Value {
        let (status, mut body) = self.settled(node, "/query", json!({ "sql": sql, "params": params })).await;
        assert_eq!(status, 200, "{sql}: {body}");
        body["rows"].take()
    }

    pub(crate) async fn status(&self, node: usize) -> Value {
        self.call(node, "/status?group=sql", Value::Null).await.1
    }
}

/// Polls until `check` succeeds. Its last error explains a timeout.
pub(crate) async fn until<T, F: Future<Output = Result<T, Value>>>(what: &str, check: impl Fn() -> F) -> T {
    let started = Instant::now();
    loop {
        match check().await {
            Ok(value) => return value,
            Err(last) => assert!(started.elapsed() < TIMEOUT, "timed out: {what}: {last}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub(crate) struct Deployment {
    pub(crate) api: Api,
    /// The highest resident memory of any process of each node that [`inspect`](Self::inspect) has seen.
    pub(crate) peak_bytes: [u64; 2],
    processes: [Option<Process>; 2],
    peers: [SocketAddr; 2],
    pub(crate) store: TestStore,
    zookeeper: ZooKeeperServer,
    dir: TempDir,
}

impl Deployment {
    /// Creates the group, and starts both nodes with this `--max-version`.
    pub(crate) async fn start(store: StoreKind, wal_mib: u32, version: u32) -> Self {
        Self::start_with(store, wal_mib, version, &[]).await
    }

    /// Passes further arguments to `init`.
    pub(crate) async fn start_with(store: StoreKind, wal_mib: u32, version: u32, arguments: &[&str]) -> Self {
        let mut this = Self::without_group(store, wal_mib).await;
        let init = this.command("init").args(["--store", &this.store.url(), "--wal-limit-mib", &wal_mib.to_string()]);
        // It is safe to repeat.
        for _ in 0..2 {
            let (status, output) = init.clone().args(arguments).run(TIMEOUT).await.unwrap();
            assert!(status.success(), "{output}");
        }
        (0..2).for_each(|node| this.spawn(node, version));
        this.leader().await;
        this
    }

    /// Starts only ZooKeeper and the store.
    pub(crate) async fn without_group(store: StoreKind, wal_mib: u32) -> Self {
        let dir = tempfile::tempdir().unwrap();
        // The heap that the manual gives for a group with a store.
        let zookeeper = ZooKeeperServer::builder().heap_mb(750 + 3 * wal_mib).start();
        let store_dir = dir.path().join("store");
        let (zookeeper, store) = tokio::try_join!(zookeeper, TestStore::start_in(store, &store_dir)).unwrap();
        let addresses = || [free_address().unwrap(), free_address().unwrap()];
        let api = Api { client: HttpClient::new(TIMEOUT), addresses: addresses() };

        Self { api, peak_bytes: [0; 2], processes: [None, None], peers: addresses(), store, zookeeper, dir }
    }

    pub(crate) fn zk(&self) -> String {
        format!("zk://{}/test", self.zookeeper.address())
    }

    pub(crate) fn data_dir(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("node-{node}"))
    }

    pub(crate) fn process(&self, node: usize) -> &Process {
        self.processes[node].as_ref().unwrap()
    }

    pub(crate) fn spawn(&mut self, node: usize, version: u32) {
        let command = self
            .command("serve")
            .args(["--id", &(node + 1).to_string(), "--max-version", &version.to_string()])
            .args(["--listen", &self.peers[node].to_string(), "--http", &self.api.addresses[node].to_string()])
            .arg("--dir")
            .arg(self.data_dir(node));
        self.processes[node] = Some(command.log(self.data_dir(node).with_extension("log")).spawn().unwrap());
    }

    /// Runs the program `bequest` on the group, and returns its output.
    pub(crate) async fn bequest(&self, line: &str) -> Result<String, String> {
        let program = Path::new(env!("CARGO_BIN_EXE_bequest-sqlite")).with_file_name("bequest");
        assert!(program.exists(), "{} is missing: run `scripts/cargo build --workspace` first", program.display());
        let command = Process::builder(program).args(line.split(' ')).args(["--zk", &self.zk()]);
        let (status, output) = command.env("BEQUEST_GROUP", "sql").run(TIMEOUT).await.unwrap();
        if status.success() { Ok(output) } else { Err(output) }
    }

    /// Waits until one node leads and the other follows, and returns the leader.
    pub(crate) async fn leader(&self) -> usize {
        until("a leader and a follower", || async {
            (0..2).for_each(|node| self.process(node).check_running().unwrap());
            let status = [self.api.status(0).await, self.api.status(1).await];
            let is = |node: usize, role: &str| status[node]["healthy"] == true && status[node]["role"] == role;
            (0..2).find(|&node| is(node, "leader") && is(1 - node, "follower")).ok_or_else(|| json!(status))
        })
        .await
    }

    /// Fails if the node reports a divergence, and records its peak memory.
    pub(crate) async fn inspect(&mut self, node: usize) {
        let reported = self.api.status(node).await;
        assert_eq!(reported.get("divergence"), Some(&Value::Null), "node {node}: {reported}");
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process(node).pid())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        let kib: u64 = line.trim_end_matches("kB").trim().parse().unwrap();
        self.peak_bytes[node] = self.peak_bytes[node].max(kib << 10);
    }

    /// Waits for the node to exit, and returns whether it reported success.
    pub(crate) async fn exit(&self, node: usize) -> bool {
        tokio::time::timeout(TIMEOUT, self.process(node).wait()).await.expect("the node exits").success()
    }

    pub(crate) fn command(&self, name: &str) -> ProcessBuilder {
        self.store.configure(Process::builder(env!("CARGO_BIN_EXE_bequest-sqlite")).args([name, "--zk", &self.zk()]))
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.processes.iter().flatten().for_each(|process| eprintln!("-- log\n{}", process.log_tail()));
        }
    }
}
