//! Two processes of the example, with a ZooKeeper server and a snapshot store in a directory.

use std::fmt::Debug;
use std::fs;
use std::future::Future;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bequest_harness::{HttpClient, Method, Process, StoreKind, TestStore, ZooKeeperServer, free_address};
use serde_json::Value;
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_bequest-rocksdb");
/// The limit for each thing that a test waits for.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Polls until `check` succeeds. Its last error explains a timeout.
pub(crate) async fn until<T, E: Debug, F: Future<Output = Result<T, E>>>(what: &str, check: impl Fn() -> F) -> T {
    let started = Instant::now();
    loop {
        match check().await {
            Ok(value) => return value,
            Err(last) => assert!(started.elapsed() < TIMEOUT, "timed out: {what}: {last:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Calls the two nodes, which are numbered 0 and 1.
#[derive(Clone)]
pub(crate) struct Api {
    client: HttpClient,
    addresses: [SocketAddr; 2],
}

impl Api {
    /// Sends a request such as `GET /keys`. Returns the status and the body, or the status 0 if there was no response.
    pub(crate) async fn call(&self, node: usize, request: &str, body: &str) -> (u16, String) {
        let (method, path) = request.split_once(' ').unwrap();
        let method: Method = method.parse().unwrap();
        match self.client.exchange(method, self.addresses[node], path, body.into()).await {
            Ok(answer) => (answer.status.as_u16(), String::from_utf8_lossy(&answer.body).trim_end().into()),
            Err(failure) => (0, format!("{failure:?}")),
        }
    }

    /// Repeats a request that is safe to repeat until the node gives a definite answer.
    pub(crate) async fn settled(&self, node: usize, request: &str, body: &str) -> (u16, String) {
        until(request, || async {
            let reply = self.call(node, request, body).await;
            if [0, 503, 504].contains(&reply.0) {
                return Err(reply);
            }
            Ok(reply)
        })
        .await
    }

    /// Like [`settled`](Self::settled), for a request that must succeed.
    pub(crate) async fn ok(&self, node: usize, request: &str, body: &str) -> String {
        let (status, text) = self.settled(node, request, body).await;
        assert_eq!(status, 200, "{request}: {text}");
        text
    }

    pub(crate) async fn json(&self, node: usize, request: &str) -> Value {
        serde_json::from_str(&self.ok(node, request, "").await).unwrap()
    }
}

pub(crate) struct Deployment {
    pub(crate) api: Api,
    /// The group that commands and new processes use.
    pub(crate) group: &'static str,
    processes: [Option<Process>; 2],
    peers: [SocketAddr; 2],
    pub(crate) store: TestStore,
    zookeeper: ZooKeeperServer,
    dir: TempDir,
}

impl Deployment {
    /// Creates the group and starts both nodes. The WAL is so small that a few writes lead to snapshots and compactions.
    pub(crate) async fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let store = TestStore::start_in(StoreKind::File, &dir.path().join("store")).await.unwrap();
        let zookeeper = ZooKeeperServer::builder().start().await.unwrap();
        let addresses = || [free_address().unwrap(), free_address().unwrap()];
        let api = Api { client: HttpClient::new(TIMEOUT), addresses: addresses() };
        let mut this =
            Self { api, group: "rocksdb", processes: [None, None], peers: addresses(), store, zookeeper, dir };
        let url = this.store.url();
        this.bequest(&format!("init --api rocksdb --voters 1,2 --wal-bytes 1MiB --snapshot-store {url}")).await;
        this.spawn_both();
        this.leader().await;
        this
    }

    /// Runs a command of the program `bequest`, which must succeed.
    pub(crate) async fn bequest(&self, line: &str) {
        let program = Path::new(PROGRAM).with_file_name("bequest");
        assert!(program.exists(), "{} is missing: run `scripts/cargo build --workspace` first", program.display());
        let command = Process::builder(program).args(line.split(' ')).args(self.group_flags()).dir(self.dir.path());
        let (status, output) = command.run(TIMEOUT).await.unwrap();
        assert!(status.success(), "{line}: {output}");
    }

    pub(crate) fn spawn(&mut self, node: usize) {
        let command = Process::builder(PROGRAM)
            .args(self.group_flags())
            .args(["--id", &(node + 1).to_string(), "--replay-limit", &(64 << 20).to_string()])
            .args(["--listen", &self.peers[node].to_string(), "--http", &self.api.addresses[node].to_string()])
            .arg("--dir")
            .arg(self.data_dir(node));
        self.processes[node] = Some(command.log(self.data_dir(node).with_extension("log")).spawn().unwrap());
    }

    pub(crate) fn spawn_both(&mut self) {
        (0..2).for_each(|node| self.spawn(node));
    }

    pub(crate) fn process(&self, node: usize) -> &Process {
        self.processes[node].as_ref().unwrap()
    }

    /// Sends SIGKILL to both before it waits, so that neither has time to take over.
    pub(crate) async fn kill_both(&self) {
        (0..2).for_each(|node| self.process(node).kill_now().unwrap());
        for node in 0..2 {
            self.exit(node).await;
        }
    }

    /// Waits for the node to exit, and returns whether it reported success.
    pub(crate) async fn exit(&self, node: usize) -> bool {
        tokio::time::timeout(TIMEOUT, self.process(node).wait()).await.expect("the node exits").success()
    }

    pub(crate) fn wipe_both(&self) {
        (0..2).for_each(|node| fs::remove_dir_all(self.data_dir(node)).unwrap());
    }

    /// Waits until one node leads and the other could take over, and returns the leader.
    pub(crate) async fn leader(&self) -> usize {
        until("a leader and a standby", || async {
            let mut statuses = Vec::new();
            for node in 0..2 {
                self.process(node).check_running().unwrap();
                statuses.push(self.status(node).await);
            }
            assert!(statuses.iter().all(|status| status["divergence"].is_null()), "{statuses:?}");
            let leads = |node: usize| statuses[node]["standbys"] == 1 && statuses[1 - node]["role"] == "follower";
            (0..2).find(|node| leads(*node)).ok_or(statuses)
        })
        .await
    }

    /// Returns the group's status on the node, or null if it does not respond.
    pub(crate) async fn status(&self, node: usize) -> Value {
        let (_, text) = self.api.call(node, &format!("GET /status?group={}", self.group), "").await;
        serde_json::from_str(&text).unwrap_or_default()
    }

    /// Returns all that the node's processes have logged.
    pub(crate) fn log(&self, node: usize) -> String {
        fs::read_to_string(self.process(node).log().unwrap()).unwrap()
    }

    /// Returns the directory of the node's RocksDB.
    pub(crate) fn database(&self, node: usize) -> PathBuf {
        fn find(path: &Path) -> Option<PathBuf> {
            if path.ends_with("db") {
                return Some(path.into());
            }
            path.read_dir().ok()?.flatten().find_map(|entry| find(&entry.path()))
        }
        find(&self.data_dir(node)).unwrap()
    }

    fn data_dir(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("node-{node}"))
    }

    fn group_flags(&self) -> [String; 2] {
        [format!("--zk=zk://{}/test", self.zookeeper.address()), format!("--group={}", self.group)]
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.processes.iter().flatten().for_each(|process| eprintln!("-- log\n{}", process.log_tail()));
        }
    }
}
