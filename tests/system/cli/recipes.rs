//! The coordination commands, on an etcd group.

mod signals;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::Path;
use std::time::{Duration, Instant};

use bequest::etcd::client::{Client, Error};
use bequest::etcd::proto::{DeleteRangeRequest, PutRequest, WatchCreateRequest};
use bequest_harness::{Cluster, Framing, Process, ProcessBuilder, Proxy, ZooKeeperServer};
use serde_json::{json, Value};
use tempfile::TempDir;

use crate::cli::command::{check, command, json_of};
use crate::cli::pair::{bequest, zookeeper, PATIENCE};

/// Records its start. It and its child hold a lock, so a second run while either lives records an overlap. `$1` runs
/// before the child starts.
const SCRIPT: &str = r#"job=$BEQUEST_ROLE$BEQUEST_TASK; exec 9>"$job.lock"
flock -n 9 || echo overlap >>starts
eval "$1"
echo "$job $0 $BEQUEST_FENCING_TOKEN $BEQUEST_TASK_VALUE" >>starts
sleep 600 & wait"#;
const IGNORE_SIGTERM: &str = "trap '' TERM";

#[derive(Clone, Debug, PartialEq)]
struct Start {
    host: String,
    token: i64,
    value: String,
}

struct World {
    cluster: Cluster,
    leader: usize,
    zk: String,
    dir: TempDir,
    _zookeeper: ZooKeeperServer,
}

impl World {
    async fn start() -> Self {
        let (zookeeper, dir) = (zookeeper().await, tempfile::tempdir().expect("a directory"));
        let zk = format!("zk://{}/recipes", zookeeper.address());
        let mut cluster = Cluster::new(Path::new(env!("CARGO_BIN_EXE_bequest")), &zk, dir.path()).expect("free ports");
        cluster.init(&["--api", "etcd"]).await.expect("init");
        cluster.start().expect("the nodes start");
        let leader = cluster.wait_until_settled(PATIENCE).await.expect("a leader");
        Self { cluster, leader, zk, dir, _zookeeper: zookeeper }
    }

    /// The leader is first, so a client uses it.
    fn endpoints(&self) -> String {
        [self.leader, 1 - self.leader].map(|node| self.cluster.nodes[node].http.to_string()).join(",")
    }

    fn client(&self) -> Client {
        Client::new(self.endpoints().split(',')).expect("valid").with_timeouts(PATIENCE, Duration::from_secs(2))
    }

    fn background(&self, line: &str, name: &str) -> ProcessBuilder {
        let command = bequest().args(line.split(' ')).env("BEQUEST_ENDPOINTS", self.endpoints());
        command.dir(self.dir.path()).log(self.dir.path().join(format!("{name}.log")))
    }

    fn supervise(&self, line: &str, host: &str, setup: &str) -> Process {
        let command = self.background(line, host).args(["--name", host, "--", "sh", "-c", SCRIPT, host, setup]);
        command.spawn().expect("the program starts")
    }

    /// Returns the starts of each role or task, after checking that none overlapped and that no token fell.
    fn starts(&self) -> BTreeMap<String, Vec<Start>> {
        let text = std::fs::read_to_string(self.dir.path().join("starts")).unwrap_or_default();
        let mut starts: BTreeMap<_, Vec<Start>> = BTreeMap::new();
        for line in text.lines() {
            let [job, host, token, value] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else { panic!("{text}") };
            let start = Start { host: host.to_owned(), token: token.parse().expect(line), value: value.to_owned() };
            let earlier = starts.entry(job.to_owned()).or_default();
            assert!(earlier.last().is_none_or(|last| last.token < start.token || *last == start), "{text}");
            earlier.push(start);
        }
        starts
    }

    async fn started(&self, job: &str, host: &str) -> Start {
        let last = async || self.starts().remove(job).and_then(|mut starts| starts.pop());
        until(last, |last| last.as_ref().is_some_and(|start| start.host == host)).await.expect("checked")
    }

    async fn stopped(&self, job: &str) {
        let lock = self.dir.path().join(format!("{job}.lock"));
        let probe = async || Process::builder("flock").arg("-n").arg(&lock).arg("true").run(PATIENCE).await;
        until(async || probe().await.expect("flock runs").0.success(), |is_free| *is_free).await;
    }

    async fn listed(&self, line: &str, condition: impl Fn(&Value) -> bool) -> Value {
        until(async || json_of(&self.zk, line).await, condition).await
    }

    async fn has_candidates(&self, role: &str, count: usize) -> Value {
        self.listed(&format!("role --role {role}"), |list| list["candidates"].as_array().map(Vec::len) == Some(count))
            .await
    }
}

async fn until<T: Debug>(observe: impl AsyncFn() -> T, condition: impl Fn(&T) -> bool) -> T {
    let started = Instant::now();
    loop {
        let observed = observe().await;
        if condition(&observed) {
            return observed;
        }
        assert!(started.elapsed() < PATIENCE, "still {observed:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn shut_down(process: &Process) {
    process.terminate().expect("a signal");
    let status = tokio::time::timeout(PATIENCE, process.wait()).await;
    assert!(status.is_ok_and(|status| status.success()), "{}", process.log_tail());
}

#[tokio::test]
async fn a_role_moves_without_overlap_however_its_holder_fails() {
    let world = World::start().await;
    let pair = async |role: &str, options: &str| {
        let [first, second] = ["a", "b"].map(|host| format!("{role}-{host}"));
        let holder = world.supervise(&format!("run --role {role} {options}"), &first, IGNORE_SIGTERM);
        world.started(role, &first).await;
        let standby = world.supervise(&format!("run --role {role}"), &second, "");
        world.has_candidates(role, 2).await;
        (holder, standby)
    };
    let killed = async {
        let (holder, _standby) = pair("killed", "--ttl 4s").await;
        holder.kill().await.expect("a signal");
        world.started("killed", "killed-b").await;
    };
    let paused = async {
        let (holder, _standby) = pair("paused", "--ttl 4s").await;
        holder.pause().await.expect("a signal");
        let start = world.started("paused", "paused-b").await;
        holder.resume().expect("a signal");
        let first = json!({"name": "paused-b", "holder": true, "token": start.token.to_string()});
        assert_eq!(world.has_candidates("paused", 2).await["candidates"][0], first);
    };
    let cut_off = async {
        let proxy = Proxy::start(world.cluster.nodes[0].http, Framing::Raw).await.expect("a proxy");
        let (holder, _standby) = pair("cut", &format!("--ttl 4s --endpoints {}", proxy.address())).await;
        proxy.silence();
        world.started("cut", "cut-b").await;
        holder.wait_for_log("lease not renewed in time", PATIENCE).await.expect("it says why");
    };
    let terminated = async {
        // With this TTL, only a release can move the role in time.
        let (holder, standby) = pair("term", "--ttl 10min --grace 1s").await;
        shut_down(&holder).await;
        assert!(holder.log_tail().contains("SIGKILL"), "{}", holder.log_tail());
        world.started("term", "term-b").await;
        shut_down(&standby).await;
        assert!(standby.log_tail().contains("SIGTERM"), "{}", standby.log_tail());
        world.stopped("term").await;
    };
    let crashing = async {
        let _holder = world.supervise("run --role crash", "crash", "(sleep 0.2; kill $$) &");
        let starts = until(async || world.starts().remove("crash").unwrap_or_default(), |all| all.len() >= 3).await;
        assert!(starts.is_sorted_by(|a, b| a.token < b.token), "{starts:?}");
    };
    tokio::join!(Box::pin(killed), Box::pin(paused), Box::pin(cut_off), Box::pin(terminated), Box::pin(crashing));
}

#[tokio::test]
async fn a_role_a_registration_and_a_watch_ride_through_a_failover() {
    let mut world = World::start().await;
    let holder = world.supervise("run --role r --ttl 10s --grace 0s", "a", "");
    let start = world.started("r", "a").await;
    let watcher = world.background("service watch --service web --json", "watch").spawn().expect("starts");
    let register = |world: &World, name: &str, ttl: &str| {
        let line = format!("service register --service web --name {name} --value {name}:80 --ttl {ttl}");
        world.background(&line, name).spawn().expect("starts")
    };
    let seen = async |event: &str, name: &str| {
        let line = json!({"event": event, "name": name, "value": format!("{name}:80")}).to_string();
        watcher.wait_for_log(&line, PATIENCE).await.expect(&line);
    };
    let steady = register(&world, "steady", "10min");
    seen("joined", "steady").await;
    let client = world.client();
    let mut watch = client.watch(WatchCreateRequest { key: "k".into(), ..Default::default() }).await.expect("a watch");

    world.cluster.nodes[world.leader].kill().await.expect("a signal");
    let failed_over = Instant::now();
    let survivor = Client::new([world.cluster.nodes[1 - world.leader].http.to_string()]).expect("valid");
    let put = PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    survivor.with_timeouts(PATIENCE, PATIENCE).call_idempotent(put).await.expect("a put");
    let events = tokio::time::timeout(PATIENCE, watch.next()).await.expect("in time").expect("the watch resumes");
    assert_eq!(events[0].kv.as_ref().map(|kv| kv.version), Some(1));

    let brief = register(&world, "brief", "2s");
    seen("joined", "brief").await;
    brief.kill().await.expect("a signal");
    seen("left", "brief").await;
    assert!(!watcher.log_tail().contains(r#""left","name":"steady""#), "{}", watcher.log_tail());
    let delete = DeleteRangeRequest { key: "/bequest/services/web/steady".into(), ..Default::default() };
    assert_eq!(client.call(delete).await.expect("a deletion").deleted, 1);
    let only_steady = json!({"instances": [{"name": "steady", "value": "steady:80"}]});
    world.listed("service list --service web", |list| *list == only_steady).await;
    shut_down(&steady).await;
    world.listed("service list --service web", |list| list["instances"] == json!([])).await;

    // Without renewals by the new leader, the command would have been stopped by then.
    tokio::time::sleep_until((failed_over + Duration::from_secs(10)).into()).await;
    assert_eq!(world.starts()["r"], [start]);
    assert!(holder.is_running() && !holder.log_tail().contains("stopping"), "{}", holder.log_tail());
}

#[tokio::test]
async fn tasks_are_balanced_and_never_run_twice() {
    let world = World::start().await;
    let loads = async |expected: Value| {
        world.listed("worker list --pool p", |list| list["workers"] == expected).await;
        let is_running = |task: &Value| {
            let last = task["name"].as_str().and_then(|name| world.starts().remove(name)?.pop());
            last.is_some_and(|start| task["worker"] == start.host && task["token"] == json!(start.token.to_string()))
        };
        let all_run = |list: &Value| list["tasks"].as_array().is_some_and(|tasks| tasks.iter().all(is_running));
        world.listed("task list --pool p", all_run).await;
    };
    check(command(&world.zk, "task add --pool p t1 t2 t3 t4").args(["--value", "a $b"]), 0, "added task t4").await;
    check(command(&world.zk, "task add --pool p t1").args(["--value", "a $b"]), 0, "nothing changed").await;
    check(command(&world.zk, "task list --pool p"), 0, "name=t1 state=waiting value=\"a $b\"").await;
    // Its commands need the whole grace period to stop, and the next owner must wait for that.
    let slow = world.supervise("worker run --pool p --ttl 10min --grace 1s", "slow", IGNORE_SIGTERM);
    loads(json!([{"name": "slow", "tasks": 4}])).await;
    assert_eq!(world.starts()["t1"][0].value, "a $b");
    let doomed = world.supervise("worker run --pool p --ttl 5s --grace 0s", "doomed", "");
    loads(json!([{"name": "doomed", "tasks": 2}, {"name": "slow", "tasks": 2}])).await;
    doomed.kill().await.expect("a signal");
    loads(json!([{"name": "slow", "tasks": 4}])).await;

    check(command(&world.zk, "task add --pool p t1 --value new"), 0, "added").await;
    check(command(&world.zk, "task remove --pool p t2 t3 t9"), 0, "no task t9").await;
    until(async || world.starts()["t1"].last().cloned(), |last| last.as_ref().is_some_and(|it| it.value == "new"))
        .await;
    world.stopped("t2").await;
    let _last = world.supervise("worker run --pool p --ttl 10min", "last", "");
    loads(json!([{"name": "last", "tasks": 1}, {"name": "slow", "tasks": 1}])).await;
    shut_down(&slow).await;
    loads(json!([{"name": "last", "tasks": 2}])).await;

    let forged = PutRequest { key: "/bequest/placement/p/assignments/last/t9".into(), ..Default::default() };
    let refusal = world.client().call(forged).await.expect_err("reserved");
    assert!(matches!(&refusal, Error::Refused { message, .. } if message.contains("only the server")), "{refusal}");
}

#[tokio::test]
async fn mistakes_are_reported_before_anything_is_contacted() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoint = listener.local_addr().expect("an address").to_string();
    for (line, code, part) in [
        ("run --role a/b -- true", 2, "slashes"),
        ("run --role r --ttl 1500ms -- true", 2, "whole number of seconds"),
        ("run --role r", 2, "COMMAND"),
        ("run --role r --grace 6s -- true", 1, "limit=5s"),
        ("run --role r -- ./no-such-program", 1, "command not found"),
        ("worker run --pool p -- no-such-program", 1, "command not found"),
    ] {
        check(bequest().args(line.split(' ')).env("BEQUEST_ENDPOINTS", &endpoint), code, part).await;
    }
    let both = command(&format!("zk://{endpoint}/p"), "role --role r").args(["--endpoints", &endpoint]);
    check(both, 2, "either --endpoints or --zk").await;
    listener.set_nonblocking(true).expect("a socket");
    assert!(listener.accept().is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock));
}
