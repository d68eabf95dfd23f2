//! The coordination commands, on an etcd group.

mod signals;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bequest::etcd::client::{Client, Error};
use bequest::etcd::proto::{DeleteRangeRequest, PutRequest, WatchCreateRequest};
use bequest_harness::{Framing, Process, ProcessBuilder, Proxy};
use serde_json::{Value, json};

use crate::support::processes::ProcessCluster;
use crate::support::program::{bequest, check, command, run_until};
use crate::support::wait::{TIMEOUT, eventually, require};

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

/// Runs coordination commands against a cluster, and observes the jobs that they start.
struct Jobs {
    cluster: ProcessCluster,
    leader: usize,
}

impl Jobs {
    async fn start() -> Self {
        let cluster = ProcessCluster::pair(&["--api", "etcd"], &[]).await;
        Self { leader: cluster.leader().await, cluster }
    }

    /// The leader is first, so a client uses it.
    fn endpoints(&self) -> String {
        [self.leader, 1 - self.leader].map(|node| self.cluster.nodes[node].http.to_string()).join(",")
    }

    fn client(&self) -> Client {
        Client::new(self.endpoints().split(',')).expect("valid").with_timeouts(TIMEOUT, Duration::from_secs(2))
    }

    fn background(&self, line: &str, name: &str) -> ProcessBuilder {
        let command = bequest().args(line.split(' ')).env("BEQUEST_ENDPOINTS", self.endpoints());
        command.dir(self.cluster.dir()).log(self.cluster.dir().join(format!("{name}.log")))
    }

    fn supervise(&self, line: &str, host: &str, setup: &str) -> Process {
        let command = self.background(line, host).args(["--name", host, "--", "sh", "-c", SCRIPT, host, setup]);
        command.spawn().expect("the program starts")
    }

    /// Returns the starts of each role or task, after checking that none overlapped and that no token fell.
    fn starts(&self) -> BTreeMap<String, Vec<Start>> {
        let text = std::fs::read_to_string(self.cluster.dir().join("starts")).unwrap_or_default();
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
        eventually(&format!("{job} to start on {host}"), async || {
            let last = self.starts().remove(job).and_then(|mut starts| starts.pop()).ok_or("no start")?;
            require(last, |start| start.host == host)
        })
        .await
    }

    async fn stopped(&self, job: &str) {
        let lock = self.cluster.dir().join(format!("{job}.lock"));
        run_until(Process::builder("flock").arg("-n").arg(lock).arg("true"), |code, _| code == Some(0)).await;
    }

    async fn listed(&self, line: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let parse = |output: &str| serde_json::from_str::<Value>(output).expect(output);
        let listing = run_until(command(&self.cluster.zk, line).arg("--json"), |code, output| {
            assert_eq!(code, Some(0), "{output}");
            condition(&parse(output))
        });
        parse(&listing.await)
    }

    async fn has_candidates(&self, role: &str, count: usize) -> Value {
        self.listed(&format!("role --role {role}"), |list| list["candidates"].as_array().map(Vec::len) == Some(count))
            .await
    }
}

async fn shut_down(process: &Process) {
    process.terminate().expect("a signal");
    let status = tokio::time::timeout(TIMEOUT, process.wait()).await;
    assert!(status.is_ok_and(|status| status.success()), "{}", process.log_tail());
}

#[tokio::test]
async fn a_role_moves_without_overlap_however_its_holder_fails() {
    let jobs = Jobs::start().await;
    let pair = async |role: &str, options: &str| {
        let [first, second] = ["a", "b"].map(|host| format!("{role}-{host}"));
        let holder = jobs.supervise(&format!("run --role {role} {options}"), &first, IGNORE_SIGTERM);
        jobs.started(role, &first).await;
        let standby = jobs.supervise(&format!("run --role {role}"), &second, "");
        jobs.has_candidates(role, 2).await;
        (holder, standby)
    };
    let killed = async {
        let (holder, _standby) = pair("killed", "--ttl 4s").await;
        holder.kill().await.expect("a signal");
        jobs.started("killed", "killed-b").await;
    };
    let paused = async {
        let (holder, _standby) = pair("paused", "--ttl 4s").await;
        holder.pause().await.expect("a signal");
        let start = jobs.started("paused", "paused-b").await;
        holder.resume().expect("a signal");
        let first = json!({"name": "paused-b", "holder": true, "token": start.token.to_string()});
        assert_eq!(jobs.has_candidates("paused", 2).await["candidates"][0], first);
    };
    let cut_off = async {
        let proxy = Proxy::start(jobs.cluster.nodes[0].http, Framing::Raw).await.expect("a proxy");
        let (holder, _standby) = pair("cut", &format!("--ttl 4s --endpoints {}", proxy.address())).await;
        proxy.silence();
        jobs.started("cut", "cut-b").await;
        holder.wait_for_log("lease not renewed in time", TIMEOUT).await.expect("it says why");
    };
    let terminated = async {
        // With this TTL, only a release can move the role in time.
        let (holder, standby) = pair("term", "--ttl 10min --grace 1s").await;
        shut_down(&holder).await;
        assert!(holder.log_tail().contains("SIGKILL"), "{}", holder.log_tail());
        jobs.started("term", "term-b").await;
        shut_down(&standby).await;
        assert!(standby.log_tail().contains("SIGTERM"), "{}", standby.log_tail());
        jobs.stopped("term").await;
    };
    let crashing = async {
        let _holder = jobs.supervise("run --role crash", "crash", "(sleep 0.2; kill $$) &");
        let crashes = || jobs.starts().remove("crash").unwrap_or_default();
        let starts = eventually("three starts", async || require(crashes(), |all| all.len() >= 3)).await;
        assert!(starts.is_sorted_by(|a, b| a.token < b.token), "{starts:?}");
    };
    tokio::join!(Box::pin(killed), Box::pin(paused), Box::pin(cut_off), Box::pin(terminated), Box::pin(crashing));
}

#[tokio::test]
async fn a_watch_does_not_resume_in_another_group() {
    let mut first = ProcessCluster::single(&["--api", "etcd"]).await;
    let other = ProcessCluster::single(&["--api", "etcd"]).await;
    let endpoints = [first.http().to_string(), other.http().to_string()];
    let client = Client::new(&endpoints).expect("valid").with_timeouts(TIMEOUT, TIMEOUT);
    let mut watch = client.watch(WatchCreateRequest { key: "k".into(), ..Default::default() }).await.expect("a watch");
    let stranger = Client::new(&endpoints[1..]).expect("valid").with_timeouts(TIMEOUT, TIMEOUT);
    stranger.call_idempotent(PutRequest { key: "k".into(), ..Default::default() }).await.expect("a put");
    first.nodes[0].kill().await;
    assert_eq!(watch.next().await, Err(Error::Compacted { revision: 2 }));
}

#[tokio::test]
async fn a_role_a_registration_and_a_watch_ride_through_a_failover() {
    let mut jobs = Jobs::start().await;
    let holder = jobs.supervise("run --role r --ttl 10s --grace 0s", "a", "");
    let start = jobs.started("r", "a").await;
    let watcher = jobs.background("service watch --service web --json", "watch").spawn().expect("starts");
    let register = |jobs: &Jobs, name: &str, ttl: &str| {
        let line = format!("service register --service web --name {name} --value {name}:80 --ttl {ttl}");
        jobs.background(&line, name).spawn().expect("starts")
    };
    let seen = async |event: &str, name: &str| {
        let line = json!({"event": event, "name": name, "value": format!("{name}:80")}).to_string();
        watcher.wait_for_log(&line, TIMEOUT).await.expect(&line);
    };
    let steady = register(&jobs, "steady", "10min");
    seen("joined", "steady").await;
    let client = jobs.client();
    let mut watch = client.watch(WatchCreateRequest { key: "k".into(), ..Default::default() }).await.expect("a watch");

    jobs.cluster.nodes[jobs.leader].kill().await;
    let failed_over = Instant::now();
    let survivor = Client::new([jobs.cluster.nodes[1 - jobs.leader].http.to_string()]).expect("valid");
    let put = PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    survivor.with_timeouts(TIMEOUT, TIMEOUT).call_idempotent(put).await.expect("a put");
    let events = tokio::time::timeout(TIMEOUT, watch.next()).await.expect("in time").expect("the watch resumes");
    assert_eq!(events[0].kv.as_ref().map(|kv| kv.version), Some(1));

    let brief = register(&jobs, "brief", "2s");
    seen("joined", "brief").await;
    brief.kill().await.expect("a signal");
    seen("left", "brief").await;
    assert!(!watcher.log_tail().contains(r#""left","name":"steady""#), "{}", watcher.log_tail());
    let delete = DeleteRangeRequest { key: "/bequest/services/web/steady".into(), ..Default::default() };
    assert_eq!(client.call(delete).await.expect("a deletion").deleted, 1);
    let only_steady = json!({"instances": [{"name": "steady", "value": "steady:80"}]});
    jobs.listed("service list --service web", |list| *list == only_steady).await;
    shut_down(&steady).await;
    jobs.listed("service list --service web", |list| list["instances"] == json!([])).await;

    // Without renewals by the new leader, the command would have been stopped by then.
    tokio::time::sleep_until((failed_over + Duration::from_secs(10)).into()).await;
    assert_eq!(jobs.starts()["r"], [start]);
    assert!(holder.is_running() && !holder.log_tail().contains("stopping"), "{}", holder.log_tail());
}

#[tokio::test]
async fn tasks_are_balanced_and_never_run_twice() {
    let jobs = Jobs::start().await;
    let loads = async |expected: Value| {
        jobs.listed("worker list --pool p", |list| list["workers"] == expected).await;
        let is_running = |task: &Value| {
            let last = task["name"].as_str().and_then(|name| jobs.starts().remove(name)?.pop());
            last.is_some_and(|start| task["worker"] == start.host && task["token"] == json!(start.token.to_string()))
        };
        let all_run = |list: &Value| list["tasks"].as_array().is_some_and(|tasks| tasks.iter().all(is_running));
        jobs.listed("task list --pool p", all_run).await;
    };
    check(command(&jobs.cluster.zk, "task add --pool p t1 t2 t3 t4").args(["--value", "a $b"]), 0, "added task t4")
        .await;
    check(command(&jobs.cluster.zk, "task add --pool p t1").args(["--value", "a $b"]), 0, "nothing changed").await;
    check(command(&jobs.cluster.zk, "task list --pool p"), 0, "name=t1 state=waiting value=\"a $b\"").await;
    // Its commands need the whole grace period to stop, and the next owner must wait for that.
    let slow = jobs.supervise("worker run --pool p --ttl 10min --grace 1s", "slow", IGNORE_SIGTERM);
    loads(json!([{"name": "slow", "tasks": 4}])).await;
    assert_eq!(jobs.starts()["t1"][0].value, "a $b");
    let doomed = jobs.supervise("worker run --pool p --ttl 5s --grace 0s", "doomed", "");
    loads(json!([{"name": "doomed", "tasks": 2}, {"name": "slow", "tasks": 2}])).await;
    doomed.kill().await.expect("a signal");
    loads(json!([{"name": "slow", "tasks": 4}])).await;

    check(command(&jobs.cluster.zk, "task add --pool p t1 --value new"), 0, "added").await;
    check(command(&jobs.cluster.zk, "task remove --pool p t2 t3 t9"), 0, "no task t9").await;
    let value = || jobs.starts()["t1"].last().map(|start| start.value.clone());
    eventually("a restart of t1", async || require(value(), |value| value.as_deref() == Some("new"))).await;
    jobs.stopped("t2").await;
    let _last = jobs.supervise("worker run --pool p --ttl 10min", "last", "");
    loads(json!([{"name": "last", "tasks": 1}, {"name": "slow", "tasks": 1}])).await;
    shut_down(&slow).await;
    loads(json!([{"name": "last", "tasks": 2}])).await;

    let forged = PutRequest { key: "/bequest/placement/p/assignments/last/t9".into(), ..Default::default() };
    let refusal = jobs.client().call(forged).await.expect_err("reserved");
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
