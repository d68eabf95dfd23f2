//! One `bequest serve` process: its command line, its data directory and its lifecycle.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bequest_security::ClientCredentials;

use crate::{Error, Process, ProcessBuilder, free_port, serve};

/// The group that nodes serve unless [`Node::group`] is changed.
pub const DEFAULT_GROUP: &str = "kv";
/// The node's own bound on a graceful shutdown, plus a margin for a busy host.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);

/// A node that can be started any number of times. Changed fields apply at the next start. Dropping it kills it.
pub struct Node {
    /// The node id.
    pub id: u64,
    /// The `bequest` executable.
    pub program: PathBuf,
    /// The ZooKeeper URL, which may contain a password.
    pub zk: String,
    /// The group name.
    pub group: String,
    /// The address at which clients reach the HTTP API.
    pub http: SocketAddr,
    /// The address that the HTTP API binds.
    pub http_listen: SocketAddr,
    /// The address that the peer port binds.
    pub listen: SocketAddr,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Overrides [`Node::log_path`].
    pub log_file: Option<PathBuf>,
    /// A wrapper command, such as `ip netns exec NAME`.
    pub prefix: Vec<String>,
    /// Extra arguments of `bequest serve`.
    pub options: Vec<String>,
    /// Extra environment variables.
    pub environment: Vec<(String, String)>,
    /// The TLS settings and the token with which clients reach the node.
    pub credentials: ClientCredentials,
    /// The current process. It stays here after exiting on its own, so that its status can be read.
    pub process: Option<Process>,
}

impl Node {
    /// A stopped node on free loopback ports.
    ///
    /// # Errors
    /// [`Error::NoFreePort`].
    pub fn new(program: &Path, id: u64, zk: &str, data_dir: PathBuf) -> Result<Self, Error> {
        let http = free_address()?;
        Ok(Self {
            id,
            program: program.to_owned(),
            zk: zk.to_owned(),
            group: DEFAULT_GROUP.to_owned(),
            http,
            http_listen: http,
            listen: free_address()?,
            data_dir,
            log_file: None,
            prefix: Vec::new(),
            options: Vec::new(),
            environment: Vec::new(),
            credentials: ClientCredentials::default(),
            process: None,
        })
    }

    /// Sets both [`Node::http`] and [`Node::http_listen`].
    pub fn set_http(&mut self, address: SocketAddr) {
        self.http = address;
        self.http_listen = address;
    }

    /// The command that runs this node, without a log file.
    pub fn command(&self) -> ProcessBuilder {
        self.command_for(&self.zk)
    }

    /// Like [`Node::command`], with another ZooKeeper URL.
    pub fn command_for(&self, zk: &str) -> ProcessBuilder {
        let command = serve(&self.program, self.id, zk, &self.group, self.listen, self.http_listen)
            .prefix(&self.prefix)
            .arg("--data-dir")
            .arg(&self.data_dir)
            .args(&self.options);
        self.environment.iter().fold(command, |command, (key, value)| command.env(key, value))
    }

    /// The file to which output is appended: by default the data directory's path with the extension `log`.
    pub fn log_path(&self) -> PathBuf {
        self.log_file.clone().unwrap_or_else(|| self.data_dir.with_extension("log"))
    }

    /// The last lines of the log.
    pub fn log_tail(&self) -> String {
        crate::process::log_tail(&self.log_path())
    }

    /// Starts the node without waiting for it to serve. A previous process is killed first.
    ///
    /// # Errors
    /// As [`ProcessBuilder::spawn`].
    pub fn start(&mut self) -> Result<(), Error> {
        self.process = None;
        self.process = Some(self.command().log(self.log_path()).spawn()?);
        Ok(())
    }

    /// The current process.
    ///
    /// # Errors
    /// [`Error::NotRunning`] if the node was not started, or was killed or shut down.
    pub fn process(&self) -> Result<&Process, Error> {
        self.process.as_ref().ok_or_else(|| Error::NotRunning { name: format!("node {}", self.id) })
    }

    /// The id of the current process.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// Sends SIGKILL, if there is a process, and waits for it to exit.
    ///
    /// # Errors
    /// [`Error::Signal`].
    pub async fn kill(&mut self) -> Result<(), Error> {
        if let Some(process) = self.process.take() {
            process.kill().await?;
        }
        Ok(())
    }

    /// Sends SIGTERM and waits for a successful exit.
    ///
    /// # Errors
    /// [`Error::NotRunning`], [`Error::NotReady`] on a timeout, or [`Error::Ended`] if the exit status is not 0.
    pub async fn shut_down(&mut self) -> Result<(), Error> {
        let process = self.process()?;
        process.terminate()?;
        let status = tokio::time::timeout(SHUTDOWN_TIMEOUT, process.wait())
            .await
            .map_err(|_| process.not_ready("a graceful shutdown", SHUTDOWN_TIMEOUT))?;
        if !status.success() {
            return Err(process.ended(status));
        }
        self.process = None;
        Ok(())
    }

    /// Deletes the data directory, if it exists.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn wipe(&self) -> Result<(), Error> {
        match std::fs::remove_dir_all(&self.data_dir) {
            Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                Err(Error::File { action: "delete", path: self.data_dir.clone(), source })
            }
            _ => Ok(()),
        }
    }
}

// Omits the URL and the options, which may contain a password.
impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.id).field("http", &self.http).finish_non_exhaustive()
    }
}

/// A loopback address with a [`free_port`].
///
/// # Errors
/// [`Error::NoFreePort`].
pub fn free_address() -> Result<SocketAddr, Error> {
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    Ok(SocketAddr::new(ip, free_port(ip)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn password_is_in_neither_arguments_nor_debug_output() {
        let node = Node::new(Path::new("echo"), 1, "zk://user:secret@host:1/path", "data".into()).expect("free ports");
        let (_, arguments) = node.command().run(Duration::from_secs(60)).await.expect("echo runs");
        let visible = format!("{arguments} {node:?} {:?}", node.command());
        assert!(visible.contains("--node 1") && !visible.contains("secret"), "{visible}");
    }
}
