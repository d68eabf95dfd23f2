//! Two `bequest serve` processes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bequest::Limits;
use bequest::security::ClientCredentials;
use bequest_harness::client::{Client, Status};
use bequest_harness::{Cluster, Node};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::gateway;
use crate::load::balanced::{Balanced, Balancer};
use crate::load::http::Http;
use crate::load::values::Values;
use crate::load::writers::Writers;
use crate::wait::{SETTLE_TIMEOUT, poll};

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit on the writers' attempts that stay open.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const WRITER_KEYS: u64 = 4096;

pub(crate) struct Nodes {
    pub(crate) cluster: Cluster,
    pub(crate) gateway: gateway::Launcher,
    /// ZooKeeper's addresses with the cluster's path.
    pub(crate) place: String,
    pub(crate) values: Values,
    /// The limit on each wait for the nodes.
    pub(crate) timeout: Duration,
}

impl Nodes {
    pub(super) fn new(cluster: Cluster, gateway: gateway::Launcher, place: String, seed: u64) -> Self {
        Self { cluster, gateway, place, values: Values::printable(seed), timeout: SETTLE_TIMEOUT }
    }

    /// Adds arguments of `serve` for the next start.
    pub(crate) fn add_options(&mut self, options: &[&str]) {
        for node in &mut self.cluster.nodes {
            node.options.extend(options.iter().map(ToString::to_string));
        }
    }

    /// Creates the group with `limits` and these extra arguments of `init`.
    pub(crate) async fn init(&self, limits: Limits, arguments: &[&str]) -> Result<()> {
        let [bytes, segments, state] =
            [limits.wal_bytes, limits.wal_segments, limits.state_bytes].map(|it| it.to_string());
        let limits = ["--wal-bytes", &bytes, "--wal-segments", &segments, "--state-bytes", &state];
        Ok(self.cluster.init(&[&limits, arguments].concat()).await?)
    }

    /// Creates the group and starts both nodes. Returns the leader's position.
    pub(crate) async fn launch(&mut self, limits: Limits, arguments: &[&str]) -> Result<usize> {
        self.init(limits, arguments).await?;
        self.cluster.start()?;
        self.leader().await
    }

    /// Waits for a leader and a follower, and returns the leader's position.
    pub(crate) async fn leader(&self) -> Result<usize> {
        Ok(self.cluster.wait_until_settled(self.timeout).await?)
    }

    pub(crate) async fn status(&self, node: usize) -> Result<Status> {
        let status = self.client(STATUS_TIMEOUT).status(self.cluster.nodes[node].http).await;
        status.with_context(|| format!("no status from node {}", node + 1))
    }

    /// Returns once the other node has taken over from the one at position `leader`.
    pub(crate) async fn transfer(&self, leader: usize) -> Result<()> {
        const BODY: &str = r#"{"group":"kv"}"#;
        let node = &self.cluster.nodes[leader];
        let mut stream = node.credentials.connect(&node.http.to_string(), b"http/1.1").await?;
        let mut head = format!("POST /leader/transfer HTTP/1.1\r\nHost: {}\r\n", node.http);
        head.extend(node.credentials.current_token().map(|token| format!("Authorization: Bearer {token}\r\n")));
        head.push_str("Connection: close\r\nContent-Type: application/json");
        stream.write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{BODY}", BODY.len()).as_bytes()).await?;
        let mut response = String::new();
        tokio::time::timeout(self.timeout, stream.read_to_string(&mut response)).await??;
        ensure!(response.starts_with("HTTP/1.1 200"), "the transfer was refused: {response}");
        Ok(())
    }

    pub(crate) async fn leader_status(&self) -> Result<Status> {
        self.status(self.leader().await?).await
    }

    /// Waits until a node leads, whether or not the other one runs.
    pub(crate) async fn wait_until_led(&self) -> Result<()> {
        let is_led = async || {
            self.cluster.check_running()?;
            for node in (0..2).filter(|node| self.cluster.nodes[*node].process.is_some()) {
                if self.status(node).await.is_ok_and(|status| status.role == "leader") {
                    return Ok(Some(()));
                }
            }
            Ok(None)
        };
        poll("a leader", self.timeout, is_led).await
    }

    /// Stops the running nodes gracefully.
    pub(crate) async fn shut_down(&mut self) -> Result<()> {
        for node in self.cluster.nodes.iter_mut().filter(|node| node.process.is_some()) {
            node.shut_down().await?;
        }
        Ok(())
    }

    /// Restarts both nodes once they are linked. They keep their data.
    pub(crate) async fn restart(&mut self) -> Result<()> {
        self.leader().await?;
        self.shut_down().await?;
        Ok(self.cluster.start()?)
    }

    /// Kills both nodes and deletes their disks.
    pub(crate) async fn destroy(&mut self) -> Result<()> {
        self.cluster.kill().await?;
        Ok(self.cluster.nodes.iter().try_for_each(Node::wipe)?)
    }

    /// Returns when the first write was acknowledged. More than one writer would slow a recovery down.
    pub(crate) async fn first_write(&self) -> Result<Instant> {
        Ok(self.writers(1).wait_for(|_| true).await?.ended)
    }

    pub(crate) fn writers(&self, count: usize) -> Writers {
        Writers::start(&self.writer_client(), 2, count, self.timeout)
    }

    pub(crate) fn writer_client(&self) -> Arc<Http> {
        Arc::new(self.http(WRITE_TIMEOUT))
    }

    /// Starts writers behind the gateway and HAProxy.
    pub(crate) async fn balanced(&self, balancer: &Balancer, recovery_timeout: Duration) -> Result<Balanced> {
        let (credentials, values) = (self.credentials(), self.values.clone());
        let own = credentials.clone();
        let connect = move |address: SocketAddr| {
            let client = Client::with_credentials(recovery_timeout, &own);
            Arc::new(Http { client, servers: vec![address], keys: WRITER_KEYS, digits: 4, values: values.clone() })
        };
        balancer.start(&self.cluster.addresses(), Some(&self.gateway), credentials, connect, recovery_timeout).await
    }

    fn http(&self, timeout: Duration) -> Http {
        let (client, servers) = (self.client(timeout), self.cluster.addresses().to_vec());
        Http { client, servers, keys: WRITER_KEYS, digits: 4, values: self.values.clone() }
    }

    /// A client that writes `keys` keys at the present leader. They differ from the keys of [`Nodes::writers`].
    pub(crate) async fn leader_client(&self, keys: u64) -> Result<Arc<Http>> {
        Ok(self.client_through(self.cluster.nodes[self.leader().await?].http, keys))
    }

    /// Like [`Nodes::leader_client`], but it writes to `server`.
    pub(crate) fn client_through(&self, server: SocketAddr, keys: u64) -> Arc<Http> {
        Arc::new(Http { servers: vec![server], keys: keys.max(1), digits: 12, ..self.http(self.timeout) })
    }

    pub(crate) fn client(&self, timeout: Duration) -> Client {
        Client::with_credentials(timeout, self.credentials())
    }

    pub(crate) fn credentials(&self) -> &ClientCredentials {
        &self.cluster.nodes[0].credentials
    }
}
