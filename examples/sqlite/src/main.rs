//! The program: `init` creates the group, and `serve` runs one of its nodes.

use std::future::IntoFuture;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{anyhow, Context, Result};
use bequest::admin::{create_from, GroupBuilder};
use bequest::{durable, limits, Admin, Node};
use bequest_sqlite::{import, routes, Database, Readers, Settings};
use clap::{value_parser, Args, Parser};
use tokio::signal::unix::{signal, SignalKind};
use tokio::sync::oneshot;
use tracing_subscriber::EnvFilter;

/// The API label, which keeps other programs from joining the group.
const API: &str = "sqlite";
const READER_THREADS: usize = 8;
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// The HOST:PORT for clients.
    #[arg(long)]
    http: String,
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
    eprintln!("error: {error:#}");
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
    let (admin, settings) = (Admin::connect(&options.group.zk).await?, Settings::new(limits.state_bytes));
    if let Some(source) = &options.from {
        let dir = tempfile::tempdir()?;
        let copy = dir.path().join("database.sqlite");
        import(source, &copy)?;
        let state = durable::Durable::new(Database::open(&copy, settings)?, dir.path());
        create_from(&admin, group.limits(limits), state).await?;
    } else {
        admin.create(group.limits(limits)).await?;
    }
    println!("group {} is ready", options.group.name);
    Ok(())
}

async fn serve(options: Serve) -> Result<()> {
    let listener = tokio::net::TcpListener::bind(&options.http).await;
    let listener = listener.with_context(|| format!("cannot listen on {}", options.http))?;
    let address = listener.local_addr()?;
    let node = Node::builder(options.id)
        .zookeeper(options.group.zk)
        .listen(options.listen)
        .client_address(address.to_string())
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

    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let (stop, stopped) = oneshot::channel::<()>();
    let server = axum::serve(listener, routes(database.clone(), readers));
    let server = tokio::spawn(server.with_graceful_shutdown(async { drop(stopped.await) }).into_future());
    println!("listening on {address}");
    let result = tokio::select! {
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        Err(error) = node.ended() => Err(error.into()),
        Some(cause) = database.client().ended() => Err(anyhow!("the replica has stopped: {cause}")),
    };
    // Open requests finish first. The shutdown then transfers leadership.
    drop(stop);
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, server).await;
    result.and(node.shutdown().await.map_err(Into::into))
}
