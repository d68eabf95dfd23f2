//! The processes under test: ZooKeeper and two nodes.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result, bail};
use bequest_harness::{Cluster, Ensemble, Mode, ZooKeeperServer, node_program};
use bequest_recovery::address::Address as ZooKeeperAddress;
use bequest_recovery::record::Uuid;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::options::Options;
use super::store::Store;
use super::stored::{self, Stored};

/// A node's ID and address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    /// Its ID.
    pub(crate) id: u64,
    /// Its HTTP address.
    pub(crate) http: SocketAddr,
}

/// Two nodes and a ZooKeeper, with the faults that can be injected. A node is identified by its position, 0 or 1.
pub(crate) trait World {
    /// The nodes' addresses, whether or not they are running.
    fn addresses(&self) -> [Address; 2];
    /// Starts a node that is not running.
    fn start(&mut self, node: usize) -> Result<()>;
    /// Sends SIGKILL to a node, without waiting for it to exit.
    fn kill(&mut self, node: usize) -> Result<()>;
    /// Waits until a killed node has exited.
    async fn wait_for_exit(&mut self, node: usize) -> Result<()>;
    /// Deletes a dead node's disk.
    fn wipe(&mut self, node: usize) -> Result<()>;
    /// Pauses a node with SIGSTOP.
    async fn freeze(&mut self, node: usize) -> Result<()>;
    /// Resumes a paused node.
    fn thaw(&mut self, node: usize) -> Result<()>;
    /// Shuts a node down gracefully, and waits for it to exit.
    async fn shut_down(&mut self, node: usize) -> Result<()>;
    /// Kills ZooKeeper, or an ensemble's leader. Returns a description of the killed server.
    async fn kill_zookeeper(&mut self) -> Result<String>;
    /// Restarts the killed server, and waits until it serves.
    async fn restart_zookeeper(&mut self) -> Result<()>;
    /// Pauses a node together with a ZooKeeper server in this role.
    async fn freeze_site(&mut self, node: usize, role: Mode) -> Result<()>;
    /// Resumes all ZooKeeper servers and waits until they serve.
    async fn thaw_zookeeper(&mut self) -> Result<()>;
    /// Reads the snapshot index and the start of the WAL from ZooKeeper.
    async fn stored(&self) -> Result<Stored>;
    /// Fails if a process has exited unexpectedly. The error includes the end of its log.
    fn check(&self) -> Result<()>;
}

/// The ZooKeeper the nodes use.
#[derive(Debug)]
enum ZooKeeper {
    Server(Box<ZooKeeperServer>),
    Ensemble { servers: Ensemble, killed: Option<usize> },
    Existing,
}

/// Real processes.
#[derive(Debug)]
pub(crate) struct Processes {
    cluster: Cluster,
    zookeeper: ZooKeeper,
    address: ZooKeeperAddress,
}

impl Processes {
    /// Starts ZooKeeper, creates the group and prepares both nodes, which are not started yet. Data and logs go to `dir`.
    pub(crate) async fn prepare(options: &Options, dir: &Path, seed: u64, store: Option<&Store>) -> Result<Self> {
        let program = node_program(options.program.as_deref())?;
        let (zookeeper, url) = start_zookeeper(options, dir, seed).await?;
        let mut cluster = Cluster::new(&program, &url, dir)?;
        for node in &mut cluster.nodes {
            node.options.push(format!("--session-timeout={}ms", options.session_timeout().as_millis()));
            if let Some(store) = store {
                node.environment.extend(store.environment());
            }
        }
        let mut arguments = vec![
            format!("--wal-bytes={}", options.wal_bytes()),
            format!("--wal-segments={}", options.wal_segments),
            format!("--state-bytes={}", state_limit(options.state_bytes)),
        ];
        if let Some(store) = store {
            arguments.push(format!("--snapshot-store={}", store.url()));
        }
        // The demo's data is disposable, and a given ensemble may be on another host.
        if options.zk.is_some() {
            arguments.push("--insecure".to_owned());
        }
        cluster.init(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).await?;
        Ok(Self { cluster, zookeeper, address: url.parse()? })
    }

    /// The UUID that the group got at its creation.
    pub(crate) async fn group_uuid(&self) -> Result<Uuid> {
        stored::group_uuid(&self.address).await
    }

    fn ensemble(&self) -> Result<&Ensemble> {
        match &self.zookeeper {
            ZooKeeper::Ensemble { servers, .. } => Ok(servers),
            ZooKeeper::Server(_) | ZooKeeper::Existing => {
                bail!("a site is lost only with --ensemble 3 or more: omit step j")
            }
        }
    }
}

/// The name of a run's znode in an existing ZooKeeper, and of its prefix in an existing store.
pub(crate) fn run_name(seed: u64) -> String {
    format!("rebirth-{seed}-{}-{:08x}", std::process::id(), rand::random::<u32>())
}

/// The URL, with credentials, of the znode `name` under `url`.
fn child_url(url: &str, name: &str) -> Result<String> {
    let mut address: ZooKeeperAddress = url.parse()?;
    address.chroot = format!("{}/{name}", address.chroot.trim_end_matches('/'));
    // `Display` masks the password, so the credentials are added separately.
    let credentials = address.credentials.take().map_or_else(String::new, |credentials| {
        let encode = |text| utf8_percent_encode(text, NON_ALPHANUMERIC);
        format!("{}:{}@", encode(&credentials.user), encode(&credentials.password))
    });
    Ok(address.to_string().replacen("://", &format!("://{credentials}"), 1))
}

async fn start_zookeeper(options: &Options, dir: &Path, seed: u64) -> Result<(ZooKeeper, String)> {
    if let Some(url) = &options.zk {
        // Each run needs a new group, and groups are never deleted.
        let url = child_url(url, &run_name(seed)).context("invalid --zk")?;
        return Ok((ZooKeeper::Existing, url));
    }
    let builder =
        ZooKeeperServer::builder().home(options.zookeeper.clone()).shipped_settings().heap_mb(heap_mb(options));
    if options.ensemble > 1 {
        let files = builder.describe_shipped_ensemble();
        let servers = Ensemble::builder(options.ensemble).server(builder).dir(dir.join("zookeeper")).start().await?;
        println!("{files}");
        let url = format!("zk://{}/rebirth", servers.addresses());
        return Ok((ZooKeeper::Ensemble { servers, killed: None }, url));
    }
    let server = builder.dir(dir.join("zookeeper")).start().await?;
    let url = format!("zk://{}/rebirth", server.address());
    Ok((ZooKeeper::Server(Box::new(server)), url))
}

/// Returns the heap for each ZooKeeper server. It holds the WAL and two snapshots, which share their unchanged chunks,
/// and needs headroom. With a store, it holds only the WAL.
fn heap_mb(options: &Options) -> u32 {
    let bytes = if options.snapshot_store.is_some() { options.wal_bytes() } else { options.state_bytes };
    u32::try_from(512 + 6 * (bytes >> 20)).unwrap_or(u32::MAX)
}

/// The state limit for a group with this much initial state, leaving room for the clients' writes.
fn state_limit(state_bytes: u64) -> u64 {
    (state_bytes + state_bytes / 4).max(bequest::limits::default_limits().state_bytes)
}

impl World for Processes {
    fn addresses(&self) -> [Address; 2] {
        self.cluster.nodes.each_ref().map(|node| Address { id: node.id, http: node.http })
    }

    fn start(&mut self, node: usize) -> Result<()> {
        Ok(self.cluster.nodes[node].start()?)
    }

    fn kill(&mut self, node: usize) -> Result<()> {
        Ok(self.cluster.nodes[node].process()?.kill_now()?)
    }

    async fn wait_for_exit(&mut self, node: usize) -> Result<()> {
        Ok(self.cluster.nodes[node].kill().await?)
    }

    fn wipe(&mut self, node: usize) -> Result<()> {
        Ok(self.cluster.nodes[node].wipe()?)
    }

    async fn freeze(&mut self, node: usize) -> Result<()> {
        Ok(self.cluster.nodes[node].process()?.pause().await?)
    }

    fn thaw(&mut self, node: usize) -> Result<()> {
        Ok(self.cluster.nodes[node].process()?.resume()?)
    }

    async fn shut_down(&mut self, node: usize) -> Result<()> {
        Ok(self.cluster.nodes[node].shut_down().await?)
    }

    async fn kill_zookeeper(&mut self) -> Result<String> {
        match &mut self.zookeeper {
            ZooKeeper::Server(server) => {
                server.kill().await?;
                Ok("ZooKeeper".to_owned())
            }
            ZooKeeper::Ensemble { servers, killed } => {
                let leader = servers.wait_for_leader().await?;
                servers.servers_mut()[leader].kill().await?;
                *killed = Some(leader);
                Ok(format!("ZooKeeper's leader, server {} of {}", leader + 1, servers.servers().len()))
            }
            ZooKeeper::Existing => bail!("an existing ZooKeeper is never killed: omit step h"),
        }
    }

    async fn restart_zookeeper(&mut self) -> Result<()> {
        match &mut self.zookeeper {
            ZooKeeper::Server(server) => server.restart().await?,
            ZooKeeper::Ensemble { servers, killed } => {
                if let Some(server) = killed.take() {
                    servers.servers_mut()[server].restart().await?;
                }
            }
            ZooKeeper::Existing => {}
        }
        Ok(())
    }

    async fn freeze_site(&mut self, node: usize, role: Mode) -> Result<()> {
        let ensemble = self.ensemble()?;
        let leader = ensemble.wait_until_settled().await?;
        let servers = ensemble.servers();
        let server = &servers[if role == Mode::Leader { leader } else { (leader + 1) % servers.len() }];
        tokio::try_join!(self.cluster.nodes[node].process()?.pause(), server.pause())?;
        Ok(())
    }

    async fn thaw_zookeeper(&mut self) -> Result<()> {
        let ensemble = self.ensemble()?;
        ensemble.servers().iter().try_for_each(ZooKeeperServer::resume)?;
        ensemble.wait_until_settled().await?;
        Ok(())
    }

    async fn stored(&self) -> Result<Stored> {
        Stored::read(&self.address).await
    }

    fn check(&self) -> Result<()> {
        Ok(self.cluster.check_running()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_path_is_appended_to_the_parsed_path() {
        for (url, child) in [
            ("zk://a:1", "zk://a:1/run"),
            ("zk://a:1/prod/", "zk://a:1/prod/run"),
            ("zk://a:1/prod,b:1/prod # main", "zk://a:1,b:1/prod/run"),
            ("zk://user:p%2Fss@a:1/prod", "zk://user:p%2Fss@a:1/prod/run"),
        ] {
            assert_eq!(child_url(url, "run").expect(url), child);
        }
    }
}
