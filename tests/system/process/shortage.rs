//! A host that has no file descriptors, no threads or no names to give: said by name, waited for, and over when it is over.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rustix::process::geteuid;

use crate::support::processes::{Member, ProcessCluster, SMALL};
use crate::support::program::{init, no_defect, refused};
use crate::support::skipped;
use crate::support::wait::{TIMEOUT, eventually};
use crate::support::zookeeper::{ZooKeeper, unresponsive};

/// A name that no resolver knows, ever.
const NOWHERE: &str = "nowhere.invalid";
/// What a process may have that lacks nothing.
const LIMIT: u64 = 256;

/// Copies the libraries that `program` loads from a prebuilt RocksDB, whose directory may be private.
fn copy_libraries(program: &Path, to: &Path) {
    let listing = Command::new("ldd").arg(program).output().expect("ldd runs").stdout;
    for line in String::from_utf8_lossy(&listing).lines() {
        let Some((name, path)) = line.rsplit_once(" (").and_then(|(line, _)| line.trim().split_once(" => ")) else {
            continue;
        };
        if !path.starts_with("/lib") && !path.starts_with("/usr/lib") {
            fs::copy(path, to.join(name)).expect("the library can be copied");
        }
    }
}

/// What keeps a process from having more of something, until it is dropped.
struct Shortage {
    pid: u32,
    resource: &'static str,
    /// What runs a program as the user of whom the process is.
    user: Vec<String>,
}

impl Shortage {
    /// No descriptor beyond the first three, which are taken for as long as it lives: it gets no new one, whatever it closes.
    fn of_files(node: &Member) -> Self {
        Self { pid: node.process().pid(), resource: "nofile", user: Vec::new() }.begin(3)
    }

    /// No thread more than it has, of a node that runs [`as_stranger`].
    fn of_threads(node: &Member) -> Self {
        let pid = node.process().pid();
        let user = fs::metadata(format!("/proc/{pid}")).expect("it runs").uid();
        Self { pid, resource: "nproc", user: as_user(user) }.begin(1)
    }

    fn begin(self, limit: u64) -> Self {
        assert!(self.set(limit), "it can be limited: {}={limit}", self.resource);
        self
    }

    fn set(&self, limit: u64) -> bool {
        let limit = format!("--{}={limit}:{LIMIT}", self.resource);
        let words = ["prlimit".to_owned(), "--pid".to_owned(), self.pid.to_string(), limit];
        let words: Vec<&String> = self.user.iter().chain(&words).collect();
        Command::new(words[0]).args(&words[1..]).status().is_ok_and(|status| status.success())
    }
}

impl Drop for Shortage {
    fn drop(&mut self) {
        // A process that has ended needs nothing.
        self.set(LIMIT);
    }
}

/// Connections that say nothing.
fn idle(count: usize, to: SocketAddr) -> Vec<TcpStream> {
    (0..count).map(|_| TcpStream::connect_timeout(&to, TIMEOUT).expect("the system accepts it")).collect()
}

/// Measures whether a process is busy all the time.
struct Idleness {
    stat: String,
    began: Instant,
    used: Duration,
}

impl Idleness {
    fn of(node: &Member) -> Self {
        let stat = format!("/proc/{}/stat", node.process().pid());
        let used = processor_time(&stat);
        Self { stat, began: Instant::now(), used }
    }

    /// Most of the time it did nothing. A thread that tries again and again would not rest at all; that others keep the
    /// machine busy makes no process busier.
    fn holds(&self) {
        let (used, elapsed) = (processor_time(&self.stat) - self.used, self.began.elapsed());
        assert!(used < elapsed / 4, "processor time used={used:?} in {elapsed:?}");
    }
}

fn processor_time(stat: &str) -> Duration {
    let text = fs::read_to_string(stat).expect("it runs");
    // The name in parentheses may hold anything; what follows it is numbered from 3.
    let (_, fields) = text.rsplit_once(") ").expect("a name");
    let ticks: u64 = fields.split(' ').skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    Duration::from_millis(10 * ticks)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_zookeeper_whose_name_nobody_knows_is_named_and_asked_for_again_at_leisure() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let mut node = Member::new(1, &format!("zk://{NOWHERE}:2181/test"), dir.path());
    let began = Instant::now();
    node.start();
    let idleness = Idleness::of(&node);
    let status = node.wait_for("mode", "no-keeper").await;
    assert!(status["reason"].as_str().is_some_and(|reason| reason.contains(NOWHERE)), "{status}");
    node.wait_for_log(&format!("host={NOWHERE} cause=failed to lookup address information"), 1).await;
    // It goes on waiting, and says so now and then.
    node.wait_for_log("waiting for zookeeper", 2).await;
    idleness.holds();
    // A lost DNS query changes the cause. A changed cause is logged after five seconds, and the same one is not repeated.
    let log = node.log();
    let causes: Vec<_> = log.lines().filter_map(|line| line.split("no ZooKeeper server answers").nth(1)).collect();
    assert!((1..=1 + began.elapsed().as_secs() / 5).contains(&(causes.len() as u64)), "{log}");
    assert!(causes.windows(2).all(|pair| pair[0] != pair[1]), "{log}");
    let process = node.process();
    process.terminate().expect("it runs");
    let ended = tokio::time::timeout(TIMEOUT, process.wait()).await.expect("it can be told to end");
    assert!(ended.success(), "{ended}: {}", node.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn one_zookeeper_whose_name_nobody_knows_beside_one_that_works_does_no_harm() {
    let mut cluster = ProcessCluster::prepare_on(ZooKeeper::own().await, &["--insecure"]).await;
    let servers = [NOWHERE.to_owned(), cluster.zookeeper.address().to_string()];
    let orders = [format!("{},{}", servers[0], servers[1]), format!("{},{}", servers[1], servers[0])];
    for (node, servers) in cluster.nodes.iter_mut().zip(orders) {
        node.zk = format!("zk://{servers}{}", cluster.zookeeper.chroot());
    }
    cluster.start_nodes().await;
    cluster.write(3, 10).await;
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_whose_name_nobody_knows_is_named_and_done_without() {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    for node in &mut cluster.nodes {
        node.options = vec![format!("--advertise={NOWHERE}:{}", node.listen.port())];
        node.start();
    }
    cluster.write(5, 10).await;
    eventually("a leader to say that it is alone", async || {
        let mut found = String::new();
        for node in &cluster.nodes {
            let status = node.status().await;
            let alone = status["reason"].as_str().is_some_and(|reason| reason.starts_with("no link to node"));
            if status["role"] == "leader" && status["mode"] == "solo" && alone {
                return Ok(());
            }
            found.push_str(&status.to_string());
        }
        Err(found)
    })
    .await;
    let [first, second] = &mut cluster.nodes;
    second.wait_for_log("cannot connect to peer, retrying", 1).await;
    let log = second.log();
    let why = log.lines().find(|line| line.contains("cannot connect to peer")).expect("it was written");
    assert!(why.contains(NOWHERE) && why.contains("failed to lookup address information"), "{why}");
    // Only the retries are measured. The start and the writes use more time on a slow build.
    let idleness = Idleness::of(second);
    tokio::time::sleep(Duration::from_secs(2)).await;
    idleness.holds();
    assert!(why.contains("WARN") && second.log().matches("cannot resolve").count() == 1, "{}", second.log());
    // What it needs it has from ZooKeeper.
    first.kill().await;
    second.wait_for("role", "leader").await;
    cluster.write(3, 10).await;
    cluster.written.is_served_by(&cluster.nodes[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_file_descriptors_lives_on_and_takes_part_again_once_there_are_some() {
    let mut cluster = ProcessCluster::start_on(ZooKeeper::own().await, &[]).await;
    cluster.write(3, 10).await;
    let (poor, other) = cluster.settled().await;
    let shortage = Shortage::of_files(&cluster.nodes[poor]);
    let crowd = [idle(100, cluster.nodes[poor].http), idle(20, cluster.nodes[poor].listen)];
    cluster.nodes[poor].wait_for_log("cannot accept peer connections", 1).await;
    let idleness = Idleness::of(&cluster.nodes[poor]);
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
    // It cannot connect any more: the other one takes over.
    cluster.nodes[other].wait_for("role", "leader").await;
    cluster.written.write(&cluster.nodes[other..=other], 3, 10).await;
    idleness.holds();
    let log = cluster.nodes[poor].log();
    assert!(cluster.nodes[poor].process().is_running(), "{log}");
    assert_eq!(log.matches("cannot accept peer connections").count(), 1, "told once: {log}");
    drop(shortage);
    drop(crowd);
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_file_descriptors_stays_idle_after_its_session_has_expired() {
    const SESSION_TIMEOUT: Duration = Duration::from_secs(4);
    for is_paused in [false, true] {
        let mut cluster = ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await;
        cluster.add_options(&["--session-timeout", &format!("{}s", SESSION_TIMEOUT.as_secs())]);
        cluster.start_nodes().await;
        let shortage = Shortage::of_files(&cluster.nodes[1]);
        if is_paused {
            cluster.nodes[1].process().pause().await.expect("it runs");
        }
        cluster.zookeeper.server_mut().restart().await.expect("it starts");
        // Nothing shows that the client library's deadline for reconnecting has passed.
        tokio::time::sleep(SESSION_TIMEOUT * 3 / 2).await;
        let node = &cluster.nodes[1];
        node.process().resume().expect("it runs");
        node.wait_for_log("check the free ephemeral ports and the open file limit", 1).await;
        let idleness = Idleness::of(node);
        tokio::time::sleep(Duration::from_secs(2)).await;
        idleness.holds();
        drop(shortage);
        cluster.settled().await;
        cluster.write(3, 10).await;
        no_defect(&cluster.nodes[1].log());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn however_many_clients_connect_a_node_keeps_the_descriptors_it_needs() {
    let mut cluster = ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await;
    cluster.nodes[0].prefix = ["prlimit", "--nofile=128:128"].map(str::to_owned).to_vec();
    cluster.start_nodes().await;
    cluster.write(3, 10).await;
    let crowd = idle(100, cluster.nodes[0].http);
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
    cluster.nodes[0].wait_for_log("connected to ZooKeeper", 2).await;
    drop(crowd);
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
    assert!(!cluster.nodes[0].log().contains("Too many open files"), "{}", cluster.nodes[0].log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_may_open_too_few_files_is_refused_with_the_limit() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let (url, _reserved) = unresponsive();
    let mut node = Member::new(1, &url, dir.path());
    // With so few not even the runtime begins; with more, RocksDB does not.
    for limit in [5, 12, 20] {
        node.prefix = ["prlimit".to_owned(), format!("--nofile={limit}:{limit}")].to_vec();
        let written = node.refused().await;
        assert!(written.contains(&format!("too few file descriptors: limit={limit} needed=128")), "{written}");
        assert!(written.contains("ulimit -n"), "what to do: {written}");
    }
    let init = init(&url, "1,2").prefix(["prlimit", "--nofile=12:12"]);
    let written = refused(init).await;
    assert!(written.contains("too few file descriptors: limit=12"), "{written}");
}

/// What runs a program as a user.
fn as_user(user: u32) -> Vec<String> {
    let words = format!("setpriv --reuid={user} --regid={user} --clear-groups --pdeathsig=KILL --");
    words.split(' ').map(str::to_owned).collect()
}

/// A node with so many threads, where there is need as a user of whom nothing else runs: limits do not bind root, and are
/// on all that runs of a user.
fn as_stranger(node: &mut Member, dir: &Path, threads: u64) {
    static STRANGERS: AtomicU32 = AtomicU32::new(0);

    let limit = ["prlimit".to_owned(), format!("--nproc={threads}:{LIMIT}"), "--".to_owned()];
    node.prefix = limit.to_vec();
    if geteuid().is_root() {
        let stranger = 40_000 + std::process::id() % 1000 * 16 + STRANGERS.fetch_add(1, Ordering::Relaxed) % 16;
        node.prefix.extend(as_user(stranger));
        // Where the program was built, strangers may have no business.
        let program = dir.join("bequest");
        if !program.exists() {
            fs::copy(&node.program, &program).expect("it can be copied");
            copy_libraries(&program, dir);
        }
        node.prefix.extend(["env".to_owned(), format!("LD_LIBRARY_PATH={}", dir.display())]);
        node.program = program;
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755)).expect("it is ours");
        fs::create_dir_all(&node.data_dir).expect("it can be made");
        chown(&node.data_dir, Some(stranger), Some(stranger)).expect("root may");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_may_start_too_few_threads_is_refused_with_what_it_needs() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    // With so few the runtime does not begin; with more, RocksDB does not.
    for threads in [1, 2, 4, 12, 20] {
        let (url, _reserved) = unresponsive();
        let mut node = Member::new(1, &url, dir.path());
        as_stranger(&mut node, dir.path(), threads);
        let written = node.refused().await;
        assert!(written.contains("too few threads: needed=") && written.contains("ulimit -u"), "{written}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_for_which_there_is_no_thread_is_made_once_there_is_one() {
    if !geteuid().is_root() {
        skipped("without root a limit would be on all processes of this user");
        return;
    }
    let mut cluster = ProcessCluster::prepare(SMALL).await;
    let dir = cluster.dir().to_owned();
    as_stranger(&mut cluster.nodes[0], &dir, LIMIT);
    cluster.start_nodes().await;
    let shortage = Shortage::of_threads(&cluster.nodes[0]);
    // More than the share of the limit at which a snapshot is due.
    cluster.write(10, 20_000).await;
    cluster.nodes[0].wait_for_reason(|reason| reason.contains("start the thread of a snapshot")).await;
    assert_eq!(cluster.nodes[0].status().await["snapshot"], 0);
    drop(shortage);
    cluster.nodes[0].status_until("a snapshot", |status| status["snapshot"].as_u64() > Some(0)).await;
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
}
