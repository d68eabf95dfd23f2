//! Runs the typed examples as processes on a real ZooKeeper.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use bequest_harness::ZooKeeperServer;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

type TestResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

const BEQUEST: &str = env!("CARGO_BIN_EXE_bequest");
const LIMIT: Duration = Duration::from_secs(60);

struct World {
    _server: ZooKeeperServer,
    scratch: tempfile::TempDir,
    zk: String,
}

impl World {
    async fn with_group(group: &str, nodes: &str) -> TestResult<Self> {
        let server = ZooKeeperServer::builder().start().await?;
        let zk = format!("zk://{}/examples", server.address());
        // The WAL limit keeps commands below 1 MiB.
        let arguments = ["init", "--zk", &zk, "--group", group, "--voters", nodes, "--wal-bytes", "1MiB"];
        let init = Command::new(BEQUEST).args(arguments).output().await?;
        assert!(init.status.success(), "{init:?}");
        Ok(Self { _server: server, scratch: tempfile::tempdir()?, zk })
    }

    fn run(&self, name: &str, arguments: &[&str]) -> TestResult<Example> {
        let path = Path::new(BEQUEST).with_file_name("examples").join(name);
        // `cargo test` builds the examples, but not with a `--test` filter.
        assert!(path.exists(), "{} is missing: run `cargo build --examples` first", path.display());
        let mut command = Command::new(path);
        command.args(arguments).env("ZK", &self.zk).current_dir(&self.scratch);
        let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let lines = BufReader::new(child.stdout.take().ok_or("no pipe")?).lines();
        Ok(Example { child, lines })
    }

    fn run_node(&self, name: &str, id: &str, dir: &str) -> TestResult<Example> {
        self.run(name, &[&self.zk, id, "127.0.0.1:0", "127.0.0.1:0", dir])
    }
}

struct Example {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Example {
    /// Waits for a line that starts with `prefix`, and returns the rest of it.
    async fn line(&mut self, prefix: &str) -> TestResult<String> {
        while let Ok(Ok(Some(line))) = timeout(LIMIT, self.lines.next_line()).await {
            if let Some(rest) = line.strip_prefix(prefix) {
                return Ok(rest.to_owned());
            }
        }
        Err(format!("no line starts with {prefix:?}").into())
    }
}

async fn http(address: &str, request: &str, body: &str) -> TestResult<(u16, String)> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("{request} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).await?;
    let mut response = String::new();
    timeout(LIMIT, stream.read_to_string(&mut response)).await??;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("no response")?;
    Ok((head.split(' ').nth(1).ok_or("no status")?.parse()?, body.to_owned()))
}

#[test]
fn the_examples_stay_short() {
    assert!(include_str!("../../examples/counter.rs").lines().count() <= 25);
    assert!(include_str!("../../examples/storage.rs").lines().count() <= 60);
}

#[tokio::test]
async fn the_counter_survives_a_restart_and_the_loss_of_its_disk() -> TestResult {
    let world = World::with_group("counter", "1").await?;
    for sum in ["5", "10", "15"] {
        if sum == "15" {
            std::fs::remove_dir_all(world.scratch.path().join("counter-data"))?;
        }
        let mut counter = world.run("counter", &[])?;
        assert_eq!([counter.line("sum: ").await?, counter.line("read: ").await?], [sum; 2]);
        assert!(counter.child.wait().await?.success());
    }
    Ok(())
}

#[tokio::test]
async fn the_storage_service_hides_a_failover_and_survives_the_loss_of_both_disks() -> TestResult {
    let world = World::with_group("objects", "1,2").await?;
    let mut first = world.run_node("storage", "1", "1")?;
    assert_eq!(http(&first.line("listening on ").await?, "POST /log", "start").await?.0, 200);
    let mut second = world.run_node("storage", "2", "2")?;
    let address = second.line("listening on ").await?;
    let mut expected = "start".to_owned();
    for number in 0..20 {
        if number == 10 {
            first.child.start_kill()?;
        }
        let data = format!(" {number}");
        let (status, body) = http(&address, "POST /log", &data).await?;
        assert_eq!(status, 200, "{body}");
        expected.push_str(&data);
        assert_eq!(http(&address, "GET /log", "").await?, (200, expected.clone()));
    }
    second.child.kill().await?;

    let mut reborn = world.run_node("storage", "1", "empty")?;
    let address = reborn.line("listening on ").await?;
    assert_eq!(http(&address, "POST /log", &"x".repeat(1 << 20)).await?.0, 413);
    assert_eq!(http(&address, "GET /log", "").await?, (200, expected));
    assert_eq!(http(&address, "GET /other", "").await?.0, 404);
    Ok(())
}

#[tokio::test]
async fn the_agent_follows_the_active_master() -> TestResult {
    let world = World::with_group("masters", "1,2").await?;
    let mut agent = world.run("agent", &[&world.zk, "worker"])?;
    agent.line("no master").await?;
    let mut first = world.run_node("master", "1", "1")?;
    let old: u64 = agent.line("registered master=1 token=").await?.parse()?;
    let mut second = world.run_node("master", "2", "2")?;
    second.line("standby").await?;

    first.child.kill().await?;
    let active = second.line("active ").await?;
    assert!(active.ends_with(r#"agents={"worker"}"#), "{active}");
    let new: u64 = agent.line("registered master=2 token=").await?.parse()?;
    assert!(new > old, "new={new} old={old}");
    Ok(())
}

#[tokio::test]
async fn the_pollers_of_a_killed_worker_move_to_the_others() -> TestResult {
    let (server, scratch) = (ZooKeeperServer::builder().start().await?, tempfile::tempdir()?);
    let zk = format!("zk://{}/pollers", server.address());
    let mut cluster = bequest_harness::Cluster::new(Path::new(BEQUEST), &zk, scratch.path())?;
    cluster.init(&["--api", "etcd"]).await?;
    cluster.start()?;
    cluster.wait_until_settled(LIMIT).await?;
    let world = World { _server: server, scratch, zk };
    let mut example = world.run("pollers", &[&cluster.endpoints()])?;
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
    assert!(timeout(LIMIT, example.child.wait()).await??.success());
    Ok(())
}
