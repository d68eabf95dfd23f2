//! A local etcd cluster, as the baseline for benchmarks.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use hyper::{Method, StatusCode};

use crate::process::{Process, ProcessBuilder, find_program};
use crate::{Error, HttpClient, free_port};

const PROGRAM: &str = "etcd";
/// The client and peer ports of a member that has its own host.
const HOST_PORTS: [u16; 2] = [2379, 2380];
// A member starts in well under a second, but takes many times as long on a host that is compiling.
const START_LIMIT: Duration = Duration::from_secs(90);
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(25);

/// The settings of an etcd cluster. See [`Etcd::builder`].
#[derive(Clone, Debug)]
pub struct EtcdBuilder {
    size: usize,
    dir: PathBuf,
    program: Option<PathBuf>,
    args: Vec<String>,
    hosts: Vec<(IpAddr, Vec<String>)>,
}

impl EtcdBuilder {
    /// Runs this program instead of the `etcd` in `PATH`.
    #[must_use]
    pub fn program(mut self, program: Option<PathBuf>) -> Self {
        self.program = program;
        self
    }

    /// Adds arguments to every member's command line, after the harness's own.
    #[must_use]
    pub fn args<S: Into<String>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Puts every member on its own host, given as an address and a command prefix such as `ip netns exec NAME`. By
    /// default all members use free ports on the loopback address.
    #[must_use]
    pub fn hosts(mut self, hosts: impl IntoIterator<Item = (IpAddr, Vec<String>)>) -> Self {
        self.hosts = hosts.into_iter().collect();
        self
    }

    /// Starts all members and waits until all report that they are healthy.
    ///
    /// # Errors
    /// [`Error::NoEtcd`] if it is not installed, or as [`Process`].
    pub async fn start(self) -> Result<Etcd, Error> {
        assert!(self.hosts.is_empty() || self.hosts.len() == self.size, "a host for every member, or none");
        let program = match self.program {
            Some(path) => path.canonicalize().map_err(|source| Error::File { action: "find", path, source })?,
            None => find_program(PROGRAM).ok_or(Error::NoEtcd)?,
        };
        let mut endpoints = Vec::new();
        for at in 0..self.size {
            let (ip, prefix, ports) = match self.hosts.get(at) {
                Some((ip, prefix)) => (*ip, prefix.clone(), HOST_PORTS),
                None => {
                    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
                    (ip, Vec::new(), [free_port(ip)?, free_port(ip)?])
                }
            };
            endpoints.push((ports.map(|port| SocketAddr::new(ip, port)), prefix));
        }
        let name = |at: usize| format!("etcd-{}", at + 1);
        let peers = endpoints.iter().enumerate().map(|(at, ([_, peer], _))| format!("{}=http://{peer}", name(at)));
        let cluster = peers.collect::<Vec<_>>().join(",");
        let mut members = Vec::new();
        for (at, ([client, peer], prefix)) in endpoints.into_iter().enumerate() {
            let name = name(at);
            let dir = self.dir.join(&name);
            std::fs::create_dir_all(&dir).map_err(|source| Error::File {
                action: "make",
                path: dir.clone(),
                source,
            })?;
            let command = Process::builder(&program)
                .prefix(prefix)
                .name(&name)
                .args(["--name", &name, "--data-dir"])
                .arg(dir.join("data"))
                .args(["--listen-client-urls", &format!("http://{client}")])
                .args(["--advertise-client-urls", &format!("http://{client}")])
                .args(["--listen-peer-urls", &format!("http://{peer}")])
                .args(["--initial-advertise-peer-urls", &format!("http://{peer}")])
                .args(["--initial-cluster", &cluster, "--initial-cluster-state", "new"])
                .args(["--logger", "zap", "--log-level", "warn"])
                .args(&self.args)
                .dir(&dir)
                .log(dir.join("etcd.log"));
            members.push(EtcdMember { process: command.spawn()?, command, address: client, data: dir.join("data") });
        }
        let etcd = Etcd { members, http: HttpClient::new(ANSWER_LIMIT) };
        for member in &etcd.members {
            etcd.wait_until_healthy(member).await?;
        }
        Ok(etcd)
    }
}

/// A running etcd cluster. Dropping it kills all its members.
#[derive(Debug)]
pub struct Etcd {
    members: Vec<EtcdMember>,
    http: HttpClient,
}

/// One member of an [`Etcd`].
#[derive(Debug)]
pub struct EtcdMember {
    command: ProcessBuilder,
    process: Process,
    address: SocketAddr,
    data: PathBuf,
}

impl EtcdMember {
    /// Where clients connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Its process, which can be killed, paused and resumed.
    pub fn process(&self) -> &Process {
        &self.process
    }
}

impl Etcd {
    /// Describes a cluster of `size` members whose data and logs go to folders in `dir`.
    pub fn builder(size: usize, dir: impl Into<PathBuf>) -> EtcdBuilder {
        EtcdBuilder { size, dir: dir.into(), program: None, args: Vec::new(), hosts: Vec::new() }
    }

    /// Whether etcd is installed.
    pub fn is_installed() -> bool {
        find_program(PROGRAM).is_some()
    }

    /// The members.
    pub fn members(&self) -> &[EtcdMember] {
        &self.members
    }

    /// Its version, like `3.4.23`.
    ///
    /// # Errors
    /// [`Error::Answer`] if the first member does not report it.
    pub async fn version(&self) -> Result<String, Error> {
        let address = self.members[0].address;
        let (_, text) = self.get(address, "/version").await?;
        let version = text.split("\"etcdserver\":\"").nth(1).and_then(|rest| rest.split('"').next());
        let failed = || Error::Answer { address, command: "/version".to_owned(), answer: text.clone() };
        version.map(str::to_owned).ok_or_else(failed)
    }

    /// Restarts a member with its existing data, and waits until it is healthy.
    ///
    /// # Errors
    /// As [`EtcdBuilder::start`].
    pub async fn restart(&mut self, member: usize) -> Result<(), Error> {
        self.launch(member).await?;
        self.wait_until_healthy(&self.members[member]).await
    }

    /// Restarts a member without waiting for it, since it may lack a quorum.
    ///
    /// # Errors
    /// As [`Process`].
    pub async fn launch(&mut self, member: usize) -> Result<(), Error> {
        let restarted = &mut self.members[member];
        restarted.process.kill().await?;
        restarted.process = restarted.command.spawn()?;
        Ok(())
    }

    /// Kills a member, and deletes its data.
    ///
    /// # Errors
    /// [`Error::File`], or as [`Process`].
    pub async fn wipe(&self, member: usize) -> Result<(), Error> {
        let EtcdMember { process, data, .. } = &self.members[member];
        process.kill().await?;
        std::fs::remove_dir_all(data).map_err(|source| Error::File { action: "delete", path: data.clone(), source })
    }

    /// Waits until a member reports that it is healthy, which means that it knows a leader and can serve.
    async fn wait_until_healthy(&self, member: &EtcdMember) -> Result<(), Error> {
        let started = Instant::now();
        loop {
            member.process.check_running()?;
            let answer = match self.get(member.address, "/health").await {
                Ok((StatusCode::OK, text)) if text.contains("true") => return Ok(()),
                Ok((_, text)) => text,
                Err(error) => error.to_string(),
            };
            if started.elapsed() > START_LIMIT {
                return Err(member.process.not_ready(&format!("it to be healthy ({answer})"), started.elapsed()));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn get(&self, address: SocketAddr, path: &str) -> Result<(StatusCode, String), Error> {
        let answer = self.http.exchange(Method::GET, address, path, String::new()).await;
        let failed = |answer| Error::Answer { address, command: path.to_owned(), answer };
        let answer = answer.map_err(|failure| failed(format!("{failure:?}")))?;
        Ok((answer.status, String::from_utf8_lossy(&answer.body).into_owned()))
    }
}
