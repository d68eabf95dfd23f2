//! The processes of one system, on loopback.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bequest_harness::{Ensemble, Process, ProcessBuilder, ZooKeeperServer, free_port};

use crate::http::{Endpoint, TIMEOUT};

/// As in `benches/cluster`. The harness's own options favour a fast start.
const JVM_OPTIONS: [&str; 3] = ["-XX:-UseSerialGC", "-XX:+UseG1GC", "-XX:TieredStopAtLevel=4"];

pub struct Deployment {
    pub name: &'static str,
    pub durability: &'static str,
    pub nodes: Vec<Node>,
    _zookeeper: Option<Ensemble>,
}

pub struct Node {
    pub endpoint: Endpoint,
    pub process: Process,
    command: ProcessBuilder,
}

impl Deployment {
    pub async fn example(program: &Path, dir: &Path) -> Result<Self> {
        let server = ZooKeeperServer::builder().heap_mb(2048).jvm_opts(JVM_OPTIONS).shipped_settings();
        let zookeeper = Ensemble::builder(3).server(server).dir(dir.join("zookeeper")).start().await?;
        let zk = format!("zk://{}/compare", zookeeper.addresses());
        let init = Process::builder(program).args(["init", "--zk", &zk]).log(dir.join("init.log"));
        let (status, output) = init.run(TIMEOUT).await?;
        ensure!(status.success(), "cannot create the group: {output}");
        let start = |id| {
            let command = Process::builder(program).args(["serve", "--zk", &zk, "--listen", &address()?.to_string()]);
            Node::start(command, id, &dir.join(format!("example-{id}")))
        };
        Ok(Self {
            name: "example",
            durability: "acknowledges once two of three ZooKeeper servers have synced the entry",
            nodes: (1..=2).map(start).collect::<Result<_>>()?,
            _zookeeper: Some(zookeeper),
        })
    }

    pub fn hiqlite(sync: bool, dir: &Path) -> Result<Self> {
        let (name, durability) = match sync {
            false => {
                ("hiqlite", "acknowledges before any sync, and syncs every 200 ms; a power failure can lose writes")
            }
            true => ("hiqlite-sync", "acknowledges once two of three nodes have synced the entry (LogSync::Immediate)"),
        };
        let peers = (0..6).map(|_| Ok(address()?.to_string())).collect::<Result<Vec<_>>>()?.join(",");
        let command = Process::builder(std::env::current_exe()?).args(["hiqlite", "--peers", &peers]);
        let command = command.args(sync.then_some("--sync"));
        let start = |id| Node::start(command.clone(), id, &dir.join(format!("{name}-{id}")));
        Ok(Self { name, durability, nodes: (1..=3).map(start).collect::<Result<_>>()?, _zookeeper: None })
    }

    /// Waits until all nodes are healthy and have applied the same entries. Returns the leader's position.
    pub async fn settle(&self) -> Result<usize> {
        let deadline = Instant::now() + 2 * TIMEOUT;
        loop {
            self.nodes.iter().try_for_each(|node| node.process.check_running())?;
            match self.settled_leader().await {
                Err(_) if Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(50)).await,
                result => return result.with_context(|| format!("{} does not settle", self.name)),
            }
        }
    }

    pub async fn leader(&self) -> Result<&Endpoint> {
        Ok(&self.nodes[self.settle().await?].endpoint)
    }

    async fn settled_leader(&self) -> Result<usize> {
        let mut reports = Vec::new();
        for node in &self.nodes {
            reports.push(node.endpoint.status().await?);
        }
        let leaders: Vec<_> = (0..reports.len()).filter(|node| reports[*node]["role"] == "leader").collect();
        let are_healthy = reports.iter().all(|report| report["healthy"] == true);
        let are_level = reports.iter().all(|report| report["applied"] == reports[0]["applied"]);
        ensure!(leaders.len() == 1 && are_healthy && are_level, "status: {reports:?}");
        Ok(leaders[0])
    }
}

impl Node {
    fn start(command: ProcessBuilder, id: u64, dir: &Path) -> Result<Self> {
        let http = address()?;
        let command = command.args(["--id", &id.to_string(), "--http", &http.to_string(), "--dir"]).arg(dir);
        let command = command.log(dir.with_extension("log"));
        Ok(Self { endpoint: Endpoint::new(http), process: command.spawn()?, command })
    }

    pub fn restart(&mut self) -> Result<()> {
        self.process = self.command.spawn()?;
        Ok(())
    }
}

fn address() -> Result<SocketAddr> {
    Ok((Ipv4Addr::LOCALHOST, free_port(Ipv4Addr::LOCALHOST.into())?).into())
}
