//! Runs one `bequest` program on the files of a fixture.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use bequest_harness::{Node, Process};
use serde_json::Value;

use crate::release::archive::Addresses;
use crate::support::TestResult;
use crate::support::program::check;

/// ZooKeeper records a store's URL, which must be absolute. This one follows the fixture's directory wherever it is.
pub(super) const STORE: &str = "file:///proc/self/cwd/store";

/// Options of every node. With these, a busy host causes few failovers, and only the WAL's growth causes a snapshot.
const SERVE: [&str; 3] = ["--election-timeout=500ms", "--early-snapshots=false", "--forward=true"];

/// A cluster in ZooKeeper, and the directory in which its nodes and commands run.
pub(super) struct Site {
    pub(super) program: PathBuf,
    pub(super) zk: String,
    pub(super) dir: PathBuf,
    /// Without these, nodes listen on free ports.
    pub(super) addresses: Option<Addresses>,
    /// A wrapper command for the nodes.
    pub(super) prefix: Vec<String>,
}

/// Reserves the addresses of the fixture `COMMIT.tar.gz`. Each commit has its own host, so that tests need not queue.
pub(super) async fn addresses_of(archive: &Path) -> TestResult<Addresses> {
    let digits = archive.file_name().and_then(|name| name.to_str()?.get(..4));
    let number = digits.and_then(|digits| u16::from_str_radix(digits, 16).ok());
    let [high, low] = number.ok_or("a fixture's name must be COMMIT.tar.gz")?.to_be_bytes();
    Ok(Addresses::reserve(Ipv4Addr::new(127, 78, high, low)).await)
}

impl Site {
    /// Runs `bequest LINE`, which must succeed, and returns its output.
    pub(super) async fn run_offline(&self, line: &str) -> String {
        let command = Process::builder(&self.program).args(line.split(' ')).env("BEQUEST_LOG", "error");
        check(command.dir(&self.dir), 0, "").await
    }

    /// Like [`Self::run_offline`], with the cluster's address.
    pub(super) async fn run(&self, line: &str) -> String {
        self.run_offline(&format!("{line} --zk {}", self.zk)).await
    }

    /// What `bequest status` says about `group`.
    pub(super) async fn status(&self, group: &str) -> TestResult<Value> {
        let mut status: Value = serde_json::from_str(&self.run(&format!("status --json --group {group}")).await)?;
        Ok(status["groups"][0].take())
    }

    /// What `bequest backup --verify` says about `file`.
    pub(super) async fn verify(&self, file: &str) -> TestResult<Value> {
        Ok(serde_json::from_str(&self.run_offline(&format!("backup --json --verify {file}")).await)?)
    }

    /// Describes a stopped node, with its data in `node-ID`.
    pub(super) fn node(&self, group: &str, id: u16) -> TestResult<Node> {
        let name = format!("node-{id}");
        // The path is relative, so that no file can record where it was written.
        let mut node = Node::new(&self.program, id.into(), &self.zk, PathBuf::from(&name))?;
        node.group = group.to_owned();
        node.log_file = Some(self.dir.join("logs").join(name));
        node.options = SERVE.map(str::to_owned).into();
        node.prefix = vec!["env".to_owned(), format!("--chdir={}", self.dir.display())];
        node.prefix.extend(self.prefix.iter().cloned());
        if let Some(addresses) = &self.addresses {
            node.listen = addresses.peer(id);
            node.set_http(addresses.http(id));
        }
        Ok(node)
    }

    /// Starts both nodes of a group, without waiting for them to serve.
    pub(super) fn start(&self, group: &str, [first, second]: [u16; 2]) -> TestResult<[Node; 2]> {
        let mut nodes = [self.node(group, first)?, self.node(group, second)?];
        nodes.iter_mut().try_for_each(Node::start)?;
        Ok(nodes)
    }
}
