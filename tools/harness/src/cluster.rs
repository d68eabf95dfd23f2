//! Starts a two-node cluster on a running ZooKeeper.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::client::Client;
use crate::{Error, Node, Process, TestStore, init};

const INIT_TIMEOUT: Duration = Duration::from_secs(60);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);

/// Two nodes of one group. Dropping it kills both.
///
/// ```no_run
/// # use std::{path::Path, time::Duration};
/// # async fn example(program: &Path, dir: &Path) -> Result<(), bequest_harness::Error> {
/// let zookeeper = bequest_harness::ZooKeeperServer::builder().start().await?;
/// let mut cluster = bequest_harness::Cluster::new(program, &format!("zk://{}/demo", zookeeper.address()), dir)?;
/// cluster.init(&[]).await?;
/// cluster.start()?;
/// let leader = cluster.wait_until_settled(Duration::from_secs(60)).await?;
/// cluster.nodes[leader].kill().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Cluster {
    /// Nodes 1 and 2.
    pub nodes: [Node; 2],
}

impl Cluster {
    /// Two stopped nodes on free loopback ports, with data in `dir/node-N` and logs in `dir/node-N.log`.
    ///
    /// # Errors
    /// [`Error::NoFreePort`].
    pub fn new(program: &Path, zk: &str, dir: &Path) -> Result<Self, Error> {
        let node = |id| Node::new(program, id, zk, dir.join(format!("node-{id}")));
        Ok(Self { nodes: [node(1)?, node(2)?] })
    }

    /// Gives both nodes and [`init`](Self::init) access to `store`. The caller passes `--snapshot-store` to `init`.
    pub fn use_store(&mut self, store: &TestStore) {
        for node in &mut self.nodes {
            node.environment.extend(store.environment());
        }
    }

    /// Creates the group by running `bequest init` with these extra arguments, in the first node's environment.
    ///
    /// # Errors
    /// [`Error::Ended`] or [`Error::NotReady`], with the command's output.
    pub async fn init(&self, arguments: &[&str]) -> Result<(), Error> {
        let [first, second] = &self.nodes;
        let command = init(&first.program, &first.zk, &first.group, &format!("{},{}", first.id, second.id));
        let command = first.environment.iter().fold(command, |command, (key, value)| command.env(key, value));
        match command.args(arguments).run(INIT_TIMEOUT).await? {
            (status, _) if status.success() => Ok(()),
            (status, log_tail) => Err(Error::Ended { name: "bequest init".to_owned(), status, log_tail }),
        }
    }

    /// Starts both nodes without waiting for them to serve.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn start(&mut self) -> Result<(), Error> {
        self.nodes.iter_mut().try_for_each(Node::start)
    }

    /// The nodes' HTTP addresses.
    pub fn addresses(&self) -> [SocketAddr; 2] {
        self.nodes.each_ref().map(|node| node.http)
    }

    /// The nodes' addresses as `etcdctl --endpoints` takes them. The group must have been created by passing
    /// `--api etcd` to [`init`](Self::init).
    pub fn endpoints(&self) -> String {
        self.addresses().map(|address| address.to_string()).join(",")
    }

    /// Kills both nodes. Both are signalled before either is awaited, so that no failover happens in between.
    ///
    /// # Errors
    /// [`Error::Signal`].
    pub async fn kill(&mut self) -> Result<(), Error> {
        self.processes().try_for_each(Process::kill_now)?;
        for node in &mut self.nodes {
            node.kill().await?;
        }
        Ok(())
    }

    /// Checks that no node has exited on its own.
    ///
    /// # Errors
    /// [`Error::Ended`], with the end of the node's log.
    pub fn check_running(&self) -> Result<(), Error> {
        self.processes().try_for_each(Process::check_running)
    }

    /// Calls [`wait_until_settled`] for these nodes.
    ///
    /// # Errors
    /// As [`wait_until_settled`].
    pub async fn wait_until_settled(&self, timeout: Duration) -> Result<usize, Error> {
        wait_until_settled(self.nodes.each_ref(), timeout).await
    }

    fn processes(&self) -> impl Iterator<Item = &Process> {
        self.nodes.iter().filter_map(|node| node.process.as_ref())
    }
}

/// Waits until [`Client::settled_leader`] succeeds, and returns the leader's position in `nodes`.
///
/// # Errors
/// [`Error::Ended`] if a node exits, or [`Error::NotReady`] with both statuses and logs after `timeout`.
pub async fn wait_until_settled(nodes: [&Node; 2], timeout: Duration) -> Result<usize, Error> {
    let client = Client::with_credentials(STATUS_TIMEOUT, &nodes[0].credentials);
    let started = Instant::now();
    loop {
        let statuses = match client.settled_leader(nodes.map(|node| node.http)).await {
            Ok(leader) => return Ok(leader),
            Err(statuses) => statuses,
        };
        nodes.iter().filter_map(|node| node.process.as_ref()).try_for_each(Process::check_running)?;
        if started.elapsed() > timeout {
            return Err(Error::NotReady {
                name: "cluster".to_owned(),
                wanted: format!("one leader and one follower ({statuses})"),
                waited: started.elapsed(),
                log_tail: nodes.map(|node| format!("node {}:\n{}", node.id, node.log_tail())).join("\n"),
            });
        }
        tokio::time::sleep(POLL).await;
    }
}
