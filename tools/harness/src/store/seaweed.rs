//! SeaweedFS in one process: master, volume server, filer and S3 gateway, all on loopback.
//!
//! The S3 port requires the generated credentials. The other ports are unauthenticated, like the test ZooKeeper.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::{Method, StatusCode};
use tokio::sync::Mutex;

use super::filer::Filer;
use crate::error::file_error;
use crate::process::find_program;
use crate::{Error, HttpClient, Process, ProcessBuilder, free_address};

pub(super) const BUCKET: &str = "bequest";
/// An object outside every store's prefix. Reading it shows that the volumes are registered.
const CANARY: &str = "canary";
const START_TIMEOUT: Duration = Duration::from_secs(120);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(50);

const FLAGS: [&str; 14] = [
    "-ip=127.0.0.1",
    "-ip.bind=127.0.0.1",
    "-dir=data",
    "-master.peers=none",
    "-master.telemetry=false",
    "-master.telemetry.url=",
    // Up to 80 GiB, allocated as needed. Deleted objects count until a volume is vacuumed.
    "-master.volumeSizeLimitMB=1024",
    "-volume.max=80",
    "-volume.minFreeSpace=256MiB",
    "-s3",
    "-s3.config=s3.json",
    "-s3.port.iceberg=0",
    // Relative, because the path of a socket is limited to 107 bytes.
    "-filer.localSocket=filer.sock",
    "-s3.localSocket=s3.sock",
];

/// These hide the host's files in `/etc/seaweedfs`, which could name remote databases, queues or storage tiers.
const CONFIGURATION: [(&str, &str); 5] = [
    ("filer.toml", "[leveldb2]\nenabled = true\ndir = \"data/filer\"\n"),
    ("master.toml", ""),
    ("security.toml", ""),
    ("notification.toml", ""),
    ("credential.toml", ""),
];

/// `weed` in `PATH`, or where `scripts/install` puts it.
pub(super) fn program() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let cache = variable("XDG_CACHE_HOME").unwrap_or_else(|| variable("HOME").unwrap_or("/root".into()).join(".cache"));
    find_program("weed").or_else(|| find_program(cache.join("bequest/seaweedfs/bin/weed")))?.canonicalize().ok()
}

/// A running server. Dropping it kills it.
#[derive(Debug)]
pub(super) struct Seaweed {
    command: ProcessBuilder,
    process: Mutex<Process>,
    s3: SocketAddr,
    filer: SocketAddr,
    credentials: Credentials,
    /// The gRPC sockets, whose paths cannot be configured.
    sockets: Vec<PathBuf>,
}

impl Seaweed {
    pub(super) async fn start(dir: &Path) -> Result<Self, Error> {
        let program = program().ok_or(Error::NoSeaweed)?;
        let credentials = Credentials::generate()?;
        configure(dir, &credentials)?;
        // Variables such as SENTRY_DSN, WEED_* and HTTP_PROXY would make it connect to other hosts.
        let mut command = Process::builder(program)
            .name("SeaweedFS")
            .without_env_where(|key| key != "PATH")
            .env("HOME", dir)
            .args(["-logtostderr=true", "server"])
            .args(FLAGS)
            .dir(dir)
            .log(dir.join("seaweedfs.log"));
        let s3 = free_address()?;
        let filer = free_address()?;
        let mut sockets = Vec::new();
        for (service, http) in [("master", free_address()?), ("volume", free_address()?), ("filer", filer), ("s3", s3)]
        {
            let grpc = free_address()?.port();
            command =
                command.args([format!("-{service}.port={}", http.port()), format!("-{service}.port.grpc={grpc}")]);
            sockets.push(format!("/tmp/seaweedfs-{service}-grpc-{grpc}.sock").into());
        }
        let server = Self { process: Mutex::new(command.spawn()?), command, s3, filer, credentials, sockets };
        server.wait_until_serving(true).await?;
        Ok(server)
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.s3
    }

    pub(super) fn sockets(&self) -> &[PathBuf] {
        &self.sockets
    }

    pub(super) fn filer(&self) -> Filer {
        Filer::new(self.filer, BUCKET)
    }

    pub(super) fn environment(&self, address: SocketAddr) -> Vec<(String, String)> {
        let variables = [
            ("AWS_ENDPOINT_URL", format!("http://{address}")),
            ("AWS_ALLOW_HTTP", "true".to_owned()),
            ("AWS_REGION", "us-east-1".to_owned()),
            ("AWS_ACCESS_KEY_ID", self.credentials.key_id.clone()),
            ("AWS_SECRET_ACCESS_KEY", self.credentials.secret.clone()),
            ("AWS_EC2_METADATA_DISABLED", "true".to_owned()),
            // An inherited HTTP_PROXY must not get these requests.
            ("NO_PROXY", address.ip().to_string()),
        ];
        variables.map(|(key, value)| (key.to_owned(), value)).into()
    }

    pub(super) async fn kill(&self) -> Result<(), Error> {
        self.process.lock().await.kill().await.map(drop)
    }

    pub(super) async fn restart(&self) -> Result<(), Error> {
        self.kill().await?;
        *self.process.lock().await = self.command.spawn()?;
        self.wait_until_serving(false).await
    }

    pub(super) async fn pause(&self) -> Result<(), Error> {
        self.process.lock().await.pause().await
    }

    pub(super) async fn resume(&self) -> Result<(), Error> {
        self.process.lock().await.resume()
    }

    async fn wait_until_serving(&self, is_new: bool) -> Result<(), Error> {
        let process = self.process.lock().await;
        let started = Instant::now();
        loop {
            process.check_running()?;
            let Err(problem) = self.probe(is_new).await else { return Ok(()) };
            if started.elapsed() > START_TIMEOUT {
                return Err(process.not_ready(&format!("it to serve ({problem})"), started.elapsed()));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Succeeds if objects can be read and an unsigned S3 request is refused.
    async fn probe(&self, is_new: bool) -> Result<(), String> {
        let path = format!("/{BUCKET}/{CANARY}");
        match HttpClient::new(PROBE_TIMEOUT).exchange(Method::GET, self.s3, &path, String::new()).await {
            Ok(answer) if answer.status == StatusCode::FORBIDDEN => {}
            other => return Err(format!("an unsigned request got {other:?}")),
        }
        let filer = self.filer();
        // The master refuses writes during its first 15 s, except for the one that creates the first volume.
        if is_new {
            for _ in 0..2 {
                filer.write(CANARY, Bytes::from_static(b"canary")).await.map_err(|error| error.to_string())?;
            }
        }
        filer.read(CANARY).await.map(drop).map_err(|error| error.to_string())
    }
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        for socket in &self.sockets {
            // Other versions create no such socket.
            let _ = fs::remove_file(socket);
        }
    }
}

struct Credentials {
    key_id: String,
    secret: String,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    fn generate() -> Result<Self, Error> {
        let source = Path::new("/dev/urandom");
        let mut random = [0; 30];
        File::open(source).and_then(|mut file| file.read_exact(&mut random)).map_err(file_error("read", source))?;
        let mut key_id = hex::encode_upper(random);
        let secret = key_id.split_off(20);
        Ok(Self { key_id, secret })
    }
}

fn configure(dir: &Path, credentials: &Credentials) -> Result<(), Error> {
    let data = dir.join("data/filer");
    fs::create_dir_all(&data).map_err(file_error("create", &data))?;
    // Without the action `Admin`, a client cannot create a bucket by writing to it, as on AWS.
    let identities = serde_json::json!({ "identities": [{
        "name": "bequest",
        "credentials": [{ "accessKey": credentials.key_id, "secretKey": credentials.secret }],
        "actions": ["Read", "Write", "List"],
    }]})
    .to_string();
    for (name, text) in CONFIGURATION.into_iter().chain([("s3.json", identities.as_str())]) {
        let path = dir.join(name);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(file_error("write", &path))?;
    }
    Ok(())
}
