//! Runs the typed examples as processes on a real ZooKeeper.

mod append_log;
mod embed;

use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use crate::support::TestResult;
use crate::support::http::send;
use crate::support::processes::ProcessCluster;
use crate::support::program::{check, command, example_path};
use crate::support::wait::{TIMEOUT, eventually, require};
use crate::support::zookeeper::ZooKeeper;

/// Creates a group whose nodes are examples. The cluster's own nodes stay stopped.
async fn create_group(group: &str, voters: &str) -> ProcessCluster {
    let cluster = ProcessCluster::new(ZooKeeper::shared().await);
    // The WAL limit keeps commands below 1 MiB.
    check(command(&cluster.zk, &format!("init --group {group} --voters {voters} --wal-bytes 1MiB")), 0, "").await;
    cluster
}

struct Example {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Example {
    fn start(cluster: &ProcessCluster, name: &str, arguments: &[&str]) -> TestResult<Self> {
        let mut command = Command::new(example_path(name));
        command.args(arguments).env("ZK", &cluster.zk).current_dir(cluster.dir());
        let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let lines = BufReader::new(child.stdout.take().ok_or("no pipe")?).lines();
        Ok(Self { child, lines })
    }

    fn start_node(cluster: &ProcessCluster, name: &str, id: &str, dir: &str) -> TestResult<Self> {
        Self::start(cluster, name, &[&cluster.zk, id, "127.0.0.1:0", "127.0.0.1:0", dir])
    }

    fn signal(&self, signal: Signal) -> TestResult {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id as i32)).ok_or("it has exited")?;
        Ok(kill_process(pid, signal)?)
    }

    async fn shut_down(mut self) -> TestResult {
        self.signal(Signal::TERM)?;
        assert!(timeout(TIMEOUT, self.child.wait()).await??.success());
        Ok(())
    }

    /// Waits for a line that starts with `prefix`, and returns the rest of it.
    async fn line(&mut self, prefix: &str) -> TestResult<String> {
        while let Ok(Ok(Some(line))) = timeout(TIMEOUT, self.lines.next_line()).await {
            if let Some(rest) = line.strip_prefix(prefix) {
                return Ok(rest.to_owned());
            }
        }
        Err(format!("no line starts with {prefix:?}").into())
    }
}

#[test]
fn the_first_example_stays_short() {
    assert!(include_str!("../../examples/counter.rs").lines().filter(|line| !line.is_empty()).count() <= 25);
}

#[tokio::test]
async fn the_counter_survives_a_restart_and_the_loss_of_its_disk() -> TestResult {
    let cluster = create_group("counter", "1").await;
    for sum in ["5", "10", "15"] {
        if sum == "15" {
            std::fs::remove_dir_all(cluster.dir().join("counter-data"))?;
        }
        let mut counter = Example::start(&cluster, "counter", &[])?;
        assert_eq!([counter.line("sum: ").await?, counter.line("read: ").await?], [sum; 2]);
        assert!(counter.child.wait().await?.success());
    }
    Ok(())
}

#[tokio::test]
async fn the_storage_service_hides_a_failover_and_survives_the_loss_of_both_disks() -> TestResult {
    let cluster = create_group("objects", "1,2").await;
    let mut first = Example::start_node(&cluster, "storage", "1", "1")?;
    assert_eq!(send(first.line("listening on ").await?.parse()?, "POST", "/log", &[], b"start").await.status, 200);
    let mut second = Example::start_node(&cluster, "storage", "2", "2")?;
    let address = second.line("listening on ").await?.parse()?;
    let mut expected = "start".to_owned();
    for number in 0..20 {
        if number == 10 {
            first.child.start_kill()?;
        }
        let data = format!(" {number}");
        let write = send(address, "POST", "/log", &[], data.as_bytes()).await;
        assert_eq!(write.status, 200, "{}", write.text());
        expected.push_str(&data);
        let read = send(address, "GET", "/log", &[], b"").await;
        assert_eq!((read.status, read.text()), (200, expected.clone()));
    }
    second.child.kill().await?;

    let mut reborn = Example::start_node(&cluster, "storage", "1", "empty")?;
    let address = reborn.line("listening on ").await?.parse()?;
    assert_eq!(send(address, "POST", "/log", &[], &vec![b'x'; 1 << 20]).await.status, 413);
    let read = send(address, "GET", "/log", &[], b"").await;
    assert_eq!((read.status, read.text()), (200, expected));
    assert_eq!(send(address, "GET", "/other", &[], b"").await.status, 404);
    Ok(())
}

#[tokio::test]
async fn the_guides_client_appends_once_although_a_frozen_leader_resumes_with_its_attempts() -> TestResult {
    let guide = include_str!("../../docs/guides/embedding.md");
    let client = guide.split("```").find_map(|block| block.strip_prefix("sh\npost()")).ok_or("no client")?;
    let cluster = create_group("objects", "1,2").await;
    let mut first = Example::start_node(&cluster, "storage", "1", "1")?;
    let one = first.line("listening on ").await?.parse()?;
    assert_eq!(send(one, "POST", "/diary", &[], b"\xff").await.status, 200);
    let mut second = Example::start_node(&cluster, "storage", "2", "2")?;
    let two = second.line("listening on ").await?.parse()?;

    first.signal(Signal::STOP)?;
    let script = format!("set -e; nodes='{one} {two}'\npost(){client}\necho $session");
    let output = Command::new("bash").args(["-c", &script]).output().await?;
    assert!(output.status.success(), "{output:?}");
    first.signal(Signal::CONT)?;
    let session = String::from_utf8(output.stdout)?.lines().last().ok_or("no session")?.to_owned();
    for (sequence, data, status) in [(1, "first ", 409), (2, "second ", 200), (2, "other", 409), (0, "", 400)] {
        let path = format!("/diary?session={session}&sequence={sequence}");
        let late = async || require(send(one, "POST", &path, &[], data.as_bytes()).await.status, |it| *it < 500);
        assert_eq!(eventually("an answer", late).await, status, "{path}");
    }
    let mut stalled = std::net::TcpStream::connect(one)?;
    std::io::Write::write_all(&mut stalled, b"POST /diary HTTP/1.1\r\ncontent-length: 9\r\n\r\n")?;
    first.shut_down().await?;
    assert_eq!(send(two, "GET", "/diary", &[], b"").await.body[..], b"\xfffirst second "[..]);
    Ok(())
}

#[tokio::test]
async fn the_agent_follows_the_active_master() -> TestResult {
    let cluster = create_group("masters", "1,2").await;
    let mut agent = Example::start(&cluster, "agent", &[&cluster.zk, "worker"])?;
    agent.line("no master").await?;
    let mut first = Example::start_node(&cluster, "master", "1", "1")?;
    let old: u64 = agent.line("registered master=1 token=").await?.parse()?;
    let mut second = Example::start_node(&cluster, "master", "2", "2")?;
    second.line("standby").await?;

    first.child.kill().await?;
    let active = second.line("active ").await?;
    assert!(active.ends_with(r#"agents={"worker"}"#), "{active}");
    let new: u64 = agent.line("registered master=2 token=").await?.parse()?;
    assert!(new > old, "new={new} old={old}");
    second.shut_down().await
}

#[tokio::test]
async fn the_pollers_of_a_killed_worker_move_to_the_others() -> TestResult {
    let cluster = ProcessCluster::pair(&["--api", "etcd"], &[]).await;
    let mut example = Example::start(&cluster, "pollers", &[&cluster.endpoints()])?;
    example.line("worker-3 has []").await?;
    let mut feeds = async |workers: &[u8]| -> TestResult<Vec<Vec<String>>> {
        let mut lists = Vec::new();
        for worker in workers {
            let list = example.line(&format!("worker-{worker} has [")).await?;
            lists.push(list.trim_end_matches(']').split(' ').map(str::to_owned).collect());
        }
        Ok(lists)
    };
    let (before, after) = (feeds(&[1, 2, 3]).await?, feeds(&[2, 3]).await?);
    assert!(before.iter().all(|feeds| (3..=4).contains(&feeds.len())) && before.concat().len() == 10, "{before:?}");
    assert!(after.iter().all(|feeds| feeds.len() == 5), "{after:?}");
    assert!(before.concat().iter().all(|feed| after.concat().contains(feed)), "{before:?} {after:?}");
    assert!(timeout(TIMEOUT, example.child.wait()).await??.success());
    Ok(())
}
