//! The program: `init` creates the group, and `serve` runs one of its nodes.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Result, anyhow};
use bequest::admin::{GroupBuilder, create_from};
use bequest::config::HttpPort;
use bequest::security::{ClientPort, ClusterAddress, Credentials, Secret, ServerTls, Tokens, ZooKeeperSecurity};
use bequest::{Admin, Node, durable, limits};
use bequest_sqlite::{Database, Readers, Replica, Settings, import, sql_routes};
use clap::{ArgAction, Args, Parser, value_parser};
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

/// The API label, which keeps other programs from joining the group.
const API: &str = "sqlite";
const READER_THREADS: usize = 8;
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// A replicated SQLite database over HTTP.
#[derive(Parser)]
enum Command {
    /// Creates the group. Run it once, at installation.
    Init(Init),
    /// Runs a node.
    Serve(Serve),
}

#[derive(Args)]
struct Group {
    /// The ZooKeeper address: zk://HOST:PORT/PATH.
    #[arg(long)]
    zk: String,
    /// The group's name.
    #[arg(long = "group", default_value = "sql")]
    name: String,
    /// Dials the ensemble's current members once `reconfig` has removed every server in --zk.
    #[arg(long, value_name = "BOOL", default_value_t = true, action = ArgAction::Set)]
    zk_follow_reconfig: bool,
    /// The cluster's secret, from `bequest secret new`. It protects ZooKeeper's data and the HTTP port.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
}

impl Group {
    fn credentials(&self) -> Result<Credentials> {
        let credentials =
            Credentials::new().zookeeper(ZooKeeperSecurity::new().follow_reconfig(self.zk_follow_reconfig));
        Ok(match &self.secret_file {
            Some(path) => credentials.secret(Secret::load(path)?),
            None => credentials,
        })
    }
}

#[derive(Args)]
struct Init {
    #[command(flatten)]
    group: Group,
    /// The ids of the nodes.
    #[arg(long, value_delimiter = ',', default_value = "1,2")]
    voters: Vec<u64>,
    /// Keeps snapshots in s3://BUCKET/PREFIX or file:///DIR instead of ZooKeeper.
    #[arg(long)]
    store: Option<String>,
    /// The database's maximum size: 512 MiB by default, or 100 GiB with a store.
    #[arg(long)]
    state_limit_mib: Option<u32>,
    /// The maximum size of the WAL in ZooKeeper: 256 MiB by default.
    #[arg(long)]
    wal_limit_mib: Option<u32>,
    /// Starts the group with a copy of this SQLite database.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Records a new cluster as open to everybody who reaches it.
    #[arg(long)]
    insecure: bool,
}

#[derive(Args)]
struct Serve {
    #[command(flatten)]
    group: Group,
    /// This node's id.
    #[arg(long)]
    id: u64,
    /// The data directory.
    #[arg(long)]
    dir: PathBuf,
    /// The HOST:PORT for the other nodes.
    #[arg(long)]
    listen: String,
    /// The HOST:PORT for clients and operators.
    #[arg(long)]
    http: String,
    /// Serves HTTPS with this PEM certificate.
    #[arg(long, value_name = "FILE", requires = "http_key")]
    http_cert: Option<PathBuf>,
    /// The certificate's PEM key.
    #[arg(long, value_name = "FILE", requires = "http_cert")]
    http_key: Option<PathBuf>,
    /// Requires the tokens in this file, as `bequest serve` does. SQL needs a read-write token.
    #[arg(long, value_name = "FILE")]
    http_tokens: Option<PathBuf>,
    /// The newest version of the service to run. The group upgrades once every node allows it.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=3))]
    max_version: u32,
}

#[tokio::main]
async fn main() -> ExitCode {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "warn,bequest=info".into());
    tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_writer(std::io::stderr).init();
    let result = match Command::parse() {
        Command::Init(options) => init(options).await,
        Command::Serve(options) => serve(options).await,
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("error: {}", bequest::monitor::Printable(format!("{error:#}")));
    ExitCode::FAILURE
}

async fn init(options: Init) -> Result<()> {
    let group = GroupBuilder::new(&options.group.name, &options.voters).api(API);
    let (group, mut limits) = match &options.store {
        Some(url) => (group.snapshot_store(url), limits::default_limits_with_store()),
        None => (group, limits::default_limits()),
    };
    let bytes = |mib| u64::from(mib) << 20;
    limits.state_bytes = options.state_limit_mib.map_or(limits.state_bytes, bytes);
    limits.wal_bytes = options.wal_limit_mib.map_or(limits.wal_bytes, bytes);
    let address = ClusterAddress::new(&options.group.zk, options.group.credentials()?);
    let admin = Admin::connect(address).await?.insecure(options.insecure);
    if let Some(source) = &options.from {
        let dir = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()?;
        let copy = dir.path().join("database.sqlite");
        import(source, &copy)?;
        let state = durable::Durable::new(Database::open(&copy, Settings::new(limits.state_bytes))?, dir.path());
        create_from(&admin, group.limits(limits), state).await?;
    } else {
        admin.create(group.limits(limits)).await?;
    }
    println!("group {} is ready", options.group.name);
    Ok(())
}

fn http_port(options: &Serve, replica: Replica) -> Result<HttpPort> {
    let mut security = ClientPort::default();
    if let Some((certificate, key)) = options.http_cert.as_ref().zip(options.http_key.as_ref()) {
        security = security.with_tls(ServerTls::load(certificate, key, None)?);
    }
    if let Some(path) = &options.http_tokens {
        security = security.with_tokens(Tokens::load(path)?);
    }
    let port = HttpPort::new(&options.http).security(security);
    Ok(port.routes(move |operator| operator.merge(sql_routes(replica.clone()))))
}

async fn serve(options: Serve) -> Result<()> {
    let replica = Replica::default();
    let node = Node::builder(options.id)
        .http(http_port(&options, replica.clone())?)
        .credentials(options.group.credentials()?)
        .zookeeper(options.group.zk)
        .listen(options.listen)
        .data_dir(options.dir)
        .fast_failover(Duration::from_millis(30))
        .log_memory(64 << 20)
        // Fewer, larger ZooKeeper transactions save CPU. With a distant ZooKeeper, the default gives lower latency.
        .segments_in_flight(1)
        .open()
        .await?;

    let path = Arc::new(OnceLock::new());
    let opened = path.clone();
    let database = durable::join(&node, &options.group.name, API, move |context| {
        let settings = Settings { version_max: options.max_version, ..Settings::new(context.initial_state_limit()) };
        Ok(Database::open(opened.get_or_init(|| context.dir().join("database.sqlite")), settings)?)
    })
    .await?;
    let readers = Readers::new(path.wait().clone(), READER_THREADS, QUERY_TIMEOUT);

    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    assert!(replica.set((database.clone(), readers)).is_ok(), "the group is joined once");
    println!("listening on {}", node.http_address().expect("the node has a port"));
    let result = tokio::select! {
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        Err(error) = node.ended() => Err(error.into()),
        Some(cause) = database.client().ended() => Err(anyhow!("the replica has stopped: {cause}")),
    };
    // Open requests finish first. The shutdown then transfers leadership.
    result.and(node.shutdown().await.map_err(Into::into))
}
