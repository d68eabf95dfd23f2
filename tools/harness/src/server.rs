//! One ZooKeeper server as a child process.

mod tls;

use crate::launcher::{self, Launcher};
use crate::process::Process;
use crate::{Error, Installation, free_port};
use bequest_security::{ClientCredentials, Secret, Stream};
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tls::Tls;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

// A server starts in about a second, but takes many times as long on a host that is compiling.
const START_LIMIT: Duration = Duration::from_secs(90);
const STOP_LIMIT: Duration = Duration::from_secs(20);
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(25);
// A small heap, a serial collector and only the quick compiler: a test server must start fast and use little CPU.
const JVM_OPTIONS: [&str; 4] =
    ["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.showDateTime=true"];
/// A symbolic link to `deploy/zoo.cfg`. Cargo packages the file's contents.
const SHIPPED: &str = include_str!("../zoo.cfg");
/// Prefixes of its lines that describe a host or its first start.
const HOST_SETTINGS: [&str; 6] = ["server.", "clientPort", "quorumListen", "data", "db.autocreate", "4lw."];

/// The settings of a ZooKeeper server. See [`ZooKeeperServer::builder`].
#[derive(Clone, Debug)]
pub struct ZooKeeperServerBuilder {
    home: Option<PathBuf>,
    installation: Option<Installation>,
    dir: Option<PathBuf>,
    ip: IpAddr,
    port: Option<u16>,
    tick_ms: u64,
    heap_mb: Option<u32>,
    jvm_options: Vec<String>,
    settings: Vec<(String, String)>,
    prefix: Vec<OsString>,
    member: Option<u32>,
    shipped: bool,
    launcher: Option<bool>,
    tls: Option<Tls>,
}

impl Default for ZooKeeperServerBuilder {
    fn default() -> Self {
        Self {
            home: None,
            installation: None,
            dir: None,
            ip: IpAddr::V4(Ipv4Addr::LOCALHOST),
            port: None,
            tick_ms: 500,
            heap_mb: None,
            jvm_options: Vec::new(),
            settings: Vec::new(),
            prefix: Vec::new(),
            member: None,
            shipped: false,
            launcher: None,
            tls: None,
        }
    }
}

impl ZooKeeperServerBuilder {
    /// Sets the folder with ZooKeeper's jars. Defaults to `ZOOKEEPER_HOME`, or else Debian's package.
    #[must_use]
    pub fn home(mut self, home: Option<PathBuf>) -> Self {
        self.home = home;
        self
    }

    /// Sets the ZooKeeper installation to run. Overrides [`Self::home`].
    #[must_use]
    pub fn installation(mut self, installation: Installation) -> Self {
        self.installation = Some(installation);
        self
    }

    /// Sets the folder for data, configuration and log. Defaults to a temporary one, which is deleted with the server.
    #[must_use]
    pub fn dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.dir = Some(dir.into());
        self
    }

    /// Sets the address to listen on. Defaults to 127.0.0.1.
    #[must_use]
    pub fn ip(mut self, ip: IpAddr) -> Self {
        self.ip = ip;
        self
    }

    /// Sets the client port. Defaults to a free one.
    #[must_use]
    pub fn port(mut self, port: u16) -> Self {
        self.port = Some(port);
        self
    }

    /// The length of a tick, 500 ms by default. Session timeouts are clamped to 2 to 20 ticks.
    #[must_use]
    pub fn tick_ms(mut self, tick_ms: u64) -> Self {
        self.tick_ms = tick_ms;
        self
    }

    /// Uses the timers and limits of `deploy/zoo.cfg`. They override [`Self::tick_ms`] and earlier settings.
    ///
    /// An ensemble also gets the [launcher](Self::launcher). It then holds an election whenever its leader stalls for
    /// half a second. Ordinary tests keep the default timers, or set [`Self::sync_limit_override`].
    #[must_use]
    pub fn shipped_settings(mut self) -> Self {
        self.shipped = true;
        let applies = |line: &&str| !line.starts_with('#') && !HOST_SETTINGS.iter().any(|key| line.starts_with(key));
        let settings = SHIPPED.lines().filter(applies).filter_map(|line| line.split_once('='));
        let ticks = Self::sync_limit_override();
        let settings =
            settings.chain(ticks.iter().flat_map(|ticks| ["syncLimit", "silenceLimit"].map(|key| (key, &**ticks))));
        settings.fold(self, |builder, (key, value)| builder.setting(key, value))
    }

    /// Uses `deploy/zoo-tls.cfg`, so that every port needs a certificate from `secret`. The server's own certificate
    /// also names `proxies`.
    #[must_use]
    pub fn closed(mut self, secret: &Secret, proxies: &[IpAddr]) -> Self {
        self.tls = Some(Tls { secret: secret.clone(), proxies: proxies.to_vec() });
        self
    }

    /// Whether to start it with `deploy/FastFailover.java`. Without a JDK, or on a ZooKeeper release that the launcher
    /// refuses, it starts unmodified, which [`Self::describe_shipped_ensemble`] reports.
    #[must_use]
    pub fn launcher(mut self, enabled: bool) -> Self {
        self.launcher = Some(enabled);
        self
    }

    /// Says which files an ensemble with [`Self::shipped_settings`] runs, and the cost if the launcher is missing.
    /// Compiles the launcher, so that no later start waits for that.
    pub fn describe_shipped_ensemble(&self) -> String {
        let launcher = match self.find_installation() {
            _ if self.launcher == Some(false) => Err("turned off".to_owned()),
            Ok(installation) => Launcher::of(&installation),
            Err(error) => Err(error.to_string()),
        };
        let launcher = launcher.map_or_else(
            |why| format!("without the launcher ({why}): detecting a silent ZooKeeper leader takes 4 s, not 0.5 s"),
            |_| "and deploy/FastFailover.java, as in the three-host guide".to_owned(),
        );
        let ticks = Self::sync_limit_override().map(|ticks| format!("; overridden by ZOOKEEPER_SYNC_LIMIT={ticks}"));
        format!("ZooKeeper ensembles run deploy/zoo.cfg {launcher}{}", ticks.unwrap_or_default())
    }

    fn find_installation(&self) -> Result<Installation, Error> {
        self.installation.clone().map_or_else(|| Installation::find(self.home.as_deref()), Ok)
    }

    /// The value of the variable `ZOOKEEPER_SYNC_LIMIT`, which replaces `syncLimit` and `silenceLimit` in
    /// [`Self::shipped_settings`].
    pub fn sync_limit_override() -> Option<String> {
        std::env::var("ZOOKEEPER_SYNC_LIMIT").ok().filter(|ticks| !ticks.is_empty())
    }

    /// The Java heap's limit; 256 MiB by default.
    #[must_use]
    pub fn heap_mb(mut self, heap_mb: u32) -> Self {
        self.heap_mb = Some(heap_mb);
        self
    }

    /// Adds options for Java, after the harness's own, which they override.
    #[must_use]
    pub fn jvm_opts<S: Into<String>>(mut self, options: impl IntoIterator<Item = S>) -> Self {
        self.jvm_options.extend(options.into_iter().map(Into::into));
        self
    }

    /// Sets the maximum request size (`jute.maxbuffer`). ZooKeeper's default is 1,048,575 bytes.
    #[must_use]
    pub fn jute_max_buffer(self, bytes: u32) -> Self {
        self.jvm_opts([format!("-Djute.maxbuffer={bytes}")])
    }

    /// Adds a line `key=value` to its configuration, after the harness's own.
    #[must_use]
    pub fn setting(mut self, key: impl Into<String>, value: impl fmt::Display) -> Self {
        self.settings.push((key.into(), value.to_string()));
        self
    }

    /// Starts it through a wrapper that executes it, such as `ip netns exec NAME`.
    #[must_use]
    pub fn prefix<A: AsRef<OsStr>>(mut self, prefix: impl IntoIterator<Item = A>) -> Self {
        self.prefix = prefix.into_iter().map(|arg| arg.as_ref().to_owned()).collect();
        self
    }

    /// Makes it the member `id` of an ensemble; its `server.N` lines are given as settings.
    #[must_use]
    pub(crate) fn member(mut self, id: u32) -> Self {
        self.member = Some(id);
        self
    }

    /// Writes the configuration without starting anything.
    ///
    /// # Errors
    /// If Java or the jars are missing, or the folder cannot be written.
    pub fn prepare(self) -> Result<ZooKeeperServer, Error> {
        let installation = self.find_installation()?;
        let (dir, temporary) = match self.dir {
            Some(dir) => (dir, None),
            None => {
                let temporary = tempfile::Builder::new().prefix("bequest-zookeeper-").tempdir().map_err(|source| {
                    Error::File { action: "make a temporary folder in", path: std::env::temp_dir(), source }
                })?;
                (temporary.path().to_owned(), Some(temporary))
            }
        };
        let port = match self.port {
            Some(port) => port,
            None => free_port(self.ip)?,
        };
        let address = SocketAddr::new(self.ip, port);
        let mut options: Vec<String> = JVM_OPTIONS.iter().map(ToString::to_string).collect();
        options.extend(self.heap_mb.map(|mb| format!("-Xmx{mb}m")));
        options.extend(self.jvm_options);
        let server = ZooKeeperServer {
            installation,
            jvm_options: options,
            prefix: self.prefix,
            process: None,
            address,
            credentials: self.tls.as_ref().map(Tls::client).unwrap_or_default(),
            data_dirs: [dir.join("data"), dir.join("transactions")],
            dir,
            member: self.member,
            launcher: self.launcher.unwrap_or(self.shipped && self.member.is_some()),
            _temporary: temporary,
        };
        server.make_data_dirs()?;
        let config = server.config_path();
        let ports = match &self.tls {
            Some(tls) => tls.install(&server.dir, address)?,
            None => format!("clientPort={port}\nclientPortAddress={}\n", self.ip),
        };
        let text = configuration(&server, self.tick_ms, &ports, &self.settings);
        fs::write(&config, text).map_err(|source| Error::File { action: "write", path: config, source })?;
        Ok(server)
    }

    /// Starts it and waits until it serves.
    ///
    /// # Errors
    /// As [`ZooKeeperServerBuilder::prepare`] and [`ZooKeeperServer::restart`].
    pub async fn start(self) -> Result<ZooKeeperServer, Error> {
        let mut server = self.prepare()?;
        server.restart().await?;
        Ok(server)
    }
}

fn configuration(server: &ZooKeeperServer, tick_ms: u64, ports: &str, settings: &[(String, String)]) -> String {
    let [data, transactions] = &server.data_dirs;
    let mut text = format!(
        "tickTime={tick_ms}\ninitLimit=20\nsyncLimit=10\ndataDir={}\ndataLogDir={}\n{ports}\
         maxClientCnxns=0\nadmin.enableServer=false\n\
         4lw.commands.whitelist=srvr,mntr,ruok,stat\nautopurge.snapRetainCount=3\nautopurge.purgeInterval=1\n",
        data.display(),
        transactions.display(),
    );
    for (key, value) in settings {
        text.push_str(&format!("{key}={value}\n"));
    }
    text
}

/// A ZooKeeper server that this process started, or can start again. Dropping it kills it.
#[derive(Debug)]
pub struct ZooKeeperServer {
    installation: Installation,
    jvm_options: Vec<String>,
    prefix: Vec<OsString>,
    process: Option<Process>,
    address: SocketAddr,
    credentials: ClientCredentials,
    dir: PathBuf,
    data_dirs: [PathBuf; 2],
    member: Option<u32>,
    launcher: bool,
    _temporary: Option<TempDir>,
}

impl ZooKeeperServer {
    /// Returns a builder. The default is a standalone server on a free loopback port, with temporary data.
    pub fn builder() -> ZooKeeperServerBuilder {
        ZooKeeperServerBuilder::default()
    }

    /// Where clients connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// What a client needs to connect: a certificate if the server is [closed](ZooKeeperServerBuilder::closed).
    pub fn credentials(&self) -> &ClientCredentials {
        &self.credentials
    }

    /// Like [`four_letter_word`], with the server's [credentials](Self::credentials).
    ///
    /// # Errors
    /// As [`four_letter_word`].
    pub async fn ask(&self, command: &str) -> Result<String, Error> {
        ask(self.address, &self.credentials, command).await
    }

    /// The folder of its data, configuration and log.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The path of `zoo.cfg`. Changes to the file take effect at the next start.
    pub fn config_path(&self) -> PathBuf {
        self.dir.join("zoo.cfg")
    }

    /// The installation that the next start uses.
    pub fn installation(&self) -> &Installation {
        &self.installation
    }

    /// Upgrades or downgrades the server at its next start. Data, configuration and ports are kept.
    pub fn set_installation(&mut self, installation: Installation) {
        self.installation = installation;
    }

    /// Adds JVM options for the next start. A later `-Xmx` or `-Dkey=value` overrides an earlier one.
    pub fn add_jvm_opts<S: Into<String>>(&mut self, options: impl IntoIterator<Item = S>) {
        self.jvm_options.extend(options.into_iter().map(Into::into));
    }

    /// Appends `key=value` to `zoo.cfg` for the next start. It overrides an earlier value of the key.
    ///
    /// # Errors
    /// [`Error::File`] if the file cannot be updated.
    pub fn add_setting(&self, key: &str, value: impl fmt::Display) -> Result<(), Error> {
        let path = self.config_path();
        fs::read_to_string(&path)
            .and_then(|text| fs::write(&path, format!("{text}{key}={value}\n")))
            .map_err(|source| Error::File { action: "update", path, source })
    }

    /// Its process id while it runs.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// Starts it without waiting until it serves. Does nothing if it runs.
    ///
    /// # Errors
    /// [`Error::Spawn`] or [`Error::File`].
    pub fn launch(&mut self) -> Result<(), Error> {
        if self.process.as_ref().is_some_and(Process::is_running) {
            return Ok(());
        }
        let name = self.member.map_or_else(|| "zookeeper".to_owned(), |id| format!("zookeeper-{id}"));
        let (class_path, main) = if let Some(Ok(launcher)) = self.launcher.then(|| Launcher::of(&self.installation)) {
            launcher.install(&self.dir)?;
            (launcher::class_path(&self.installation), launcher::CLASS)
        } else {
            (self.installation.class_path().to_owned(), "org.apache.zookeeper.server.quorum.QuorumPeerMain")
        };
        let command = Process::builder(self.installation.java())
            .name(name)
            .prefix(&self.prefix)
            .args(&self.jvm_options)
            .arg("-cp")
            .arg(class_path)
            .arg(main)
            .arg(self.config_path())
            .dir(&self.dir)
            .log(self.dir.join("zookeeper.log"));
        self.process = Some(command.spawn()?);
        Ok(())
    }

    /// Waits until it reports that it is serving.
    ///
    /// # Errors
    /// [`Error::Ended`] or [`Error::NotReady`], both with the end of its log.
    pub async fn wait_until_serving(&self) -> Result<ServerInfo, Error> {
        let process = self.running()?;
        let started = Instant::now();
        loop {
            process.check_running()?;
            let answer = match self.info().await {
                Ok(info) => return Ok(info),
                Err(error) => error,
            };
            if started.elapsed() > START_LIMIT {
                return Err(process.not_ready(&format!("it to serve ({answer})"), started.elapsed()));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Kills it if it runs, starts it on the same data and port, and waits until it serves.
    ///
    /// # Errors
    /// If the server cannot be started, exits at once, or does not serve in time.
    pub async fn restart(&mut self) -> Result<(), Error> {
        self.kill().await?;
        self.launch()?;
        self.wait_until_serving().await.map(|_| ())
    }

    /// Sends SIGKILL, and waits until it has exited. Does nothing if it is not running.
    ///
    /// # Errors
    /// [`Error::Signal`].
    pub async fn kill(&mut self) -> Result<(), Error> {
        if let Some(process) = self.process.take() {
            process.kill().await?;
        }
        Ok(())
    }

    /// Sends SIGTERM, waits until it has exited, and kills it after a timeout. Does nothing if it is not running.
    ///
    /// # Errors
    /// [`Error::Signal`].
    pub async fn stop(&mut self) -> Result<(), Error> {
        let Some(process) = self.process.take() else {
            return Ok(());
        };
        if process.is_running() {
            // A paused process would not handle the signal.
            process.resume()?;
            process.terminate()?;
            if tokio::time::timeout(STOP_LIMIT, process.wait()).await.is_ok() {
                return Ok(());
            }
        }
        process.kill().await.map(|_| ())
    }

    /// Stops all its threads, as a frozen machine would; its sockets stay open.
    ///
    /// # Errors
    /// [`Error::NotRunning`] or [`Error::Signal`].
    pub async fn pause(&self) -> Result<(), Error> {
        self.running()?.pause().await
    }

    /// Resumes it after [`ZooKeeperServer::pause`].
    ///
    /// # Errors
    /// [`Error::NotRunning`] or [`Error::Signal`].
    pub fn resume(&self) -> Result<(), Error> {
        self.running()?.resume()
    }

    /// Whether it is stopped by [`ZooKeeperServer::pause`].
    pub fn is_paused(&self) -> bool {
        self.process.as_ref().is_some_and(Process::is_paused)
    }

    /// Kills it and deletes its data. It stays down until [`ZooKeeperServer::restart`], then starts empty.
    ///
    /// # Errors
    /// [`Error::File`] or [`Error::Signal`].
    pub async fn wipe(&mut self) -> Result<(), Error> {
        self.kill().await?;
        for dir in &self.data_dirs {
            fs::remove_dir_all(dir).map_err(|source| Error::File { action: "delete", path: dir.clone(), source })?;
        }
        self.make_data_dirs()
    }

    /// The folders of its snapshots and of its transaction log.
    pub fn data_dirs(&self) -> [&Path; 2] {
        let [snapshots, transactions] = &self.data_dirs;
        [snapshots, transactions]
    }

    /// Queries the server's version, mode and number of znodes.
    ///
    /// # Errors
    /// [`Error::Answer`] if it does not serve.
    pub async fn info(&self) -> Result<ServerInfo, Error> {
        let answer = self.ask("srvr").await?;
        ServerInfo::parse(&answer).ok_or_else(|| Error::Answer {
            address: self.address,
            command: "srvr".to_owned(),
            answer: answer.trim().to_owned(),
        })
    }

    /// The last lines of its log.
    pub fn log_tail(&self) -> String {
        crate::process::log_tail(&self.dir.join("zookeeper.log"))
    }

    fn running(&self) -> Result<&Process, Error> {
        self.process.as_ref().ok_or_else(|| Error::NotRunning { name: format!("zookeeper at {}", self.address) })
    }

    fn make_data_dirs(&self) -> Result<(), Error> {
        for dir in &self.data_dirs {
            fs::create_dir_all(dir).map_err(|source| Error::File { action: "make", path: dir.clone(), source })?;
        }
        if let Some(id) = self.member {
            let path = self.data_dirs[0].join("myid");
            fs::write(&path, format!("{id}\n")).map_err(|source| Error::File { action: "write", path, source })?;
        }
        Ok(())
    }
}

/// A server's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A single server.
    Standalone,
    /// The leader of an ensemble.
    Leader,
    /// A follower in an ensemble.
    Follower,
    /// A member without a vote.
    Observer,
}

/// A server's response to `srvr`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerInfo {
    /// Its version, like `3.8.0`.
    pub version: String,
    /// Its role.
    pub mode: Mode,
    /// Number of znodes it holds.
    pub znodes: u64,
}

impl ServerInfo {
    fn parse(answer: &str) -> Option<Self> {
        let value = |key: &str| answer.lines().find_map(|line| line.strip_prefix(key)).map(str::trim);
        let mode = match value("Mode:")? {
            "standalone" => Mode::Standalone,
            "leader" => Mode::Leader,
            "follower" => Mode::Follower,
            "observer" => Mode::Observer,
            _ => return None,
        };
        let version = value("Zookeeper version:")?.split(['-', ',']).next()?.to_owned();
        let znodes = value("Node count:")?.parse().ok()?;
        Some(Self { version, mode, znodes })
    }
}

/// Sends a four-letter word to a server and returns its response.
///
/// # Errors
/// [`Error::Answer`] if the server cannot be reached or does not answer in time.
pub async fn four_letter_word(address: SocketAddr, command: &str) -> Result<String, Error> {
    ask(address, &ClientCredentials::default(), command).await
}

/// Opens a connection to a client port.
pub(crate) async fn connect(address: SocketAddr, credentials: &ClientCredentials) -> io::Result<Box<dyn Stream>> {
    // ZooKeeper ignores the name of the protocol.
    credentials.connect(&address.to_string(), b"zookeeper").await
}

async fn ask(address: SocketAddr, credentials: &ClientCredentials, command: &str) -> Result<String, Error> {
    let ask = async {
        let mut stream = connect(address, credentials).await?;
        stream.write_all(command.as_bytes()).await?;
        stream.flush().await?;
        let mut answer = Vec::new();
        match stream.read_to_end(&mut answer).await {
            // A server may close without TLS's close notification.
            Err(error) if answer.is_empty() || error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
            _ => Ok(String::from_utf8_lossy(&answer).into_owned()),
        }
    };
    let failed = |answer: String| Error::Answer { address, command: command.to_owned(), answer };
    match tokio::time::timeout(ANSWER_LIMIT, ask).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(error)) => Err(failed(error.to_string())),
        Err(_) => Err(failed(format!("silence for {ANSWER_LIMIT:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_does_not_serve_yet_is_not_taken_for_one_that_does() {
        assert_eq!(ServerInfo::parse("This ZooKeeper instance is not currently serving requests\n"), None);
    }

    #[test]
    fn version_and_mode_are_read_from_what_a_server_says() {
        let answer = "Zookeeper version: 3.8.0-5a02a05eddb59aee6ac762f7ea82e92a68eb9c0f, built on 2022\nLatency \
                      min/avg/max: 0/0.0/0\nZxid: 0x0\nMode: standalone\nNode count: 5\n";
        let info = ServerInfo::parse(answer).expect("a full answer");
        assert_eq!(info, ServerInfo { version: "3.8.0".to_owned(), mode: Mode::Standalone, znodes: 5 });
    }
}
