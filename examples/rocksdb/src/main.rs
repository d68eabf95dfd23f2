//! Runs one node. Create the group first, with `bequest init --group rocksdb --api rocksdb`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, anyhow};
use bequest::config::HttpPort;
use bequest::http::ClientSlot;
use bequest::security::{Credentials, Secret};
use bequest::{Node, durable};
use bequest_rocksdb::{Database, Replica, Store, routes};
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

/// The API label, which keeps other programs from joining the group.
const API: &str = "rocksdb";

/// A node of a replicated RocksDB database over HTTP.
#[derive(Parser)]
struct Options {
    /// The ZooKeeper address: zk://HOST:PORT/PATH.
    #[arg(long)]
    zk: String,
    /// The group's name.
    #[arg(long, default_value = "rocksdb")]
    group: String,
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
    /// The most log that a rebirth should replay after the newest snapshot. By default, about the database's size.
    #[arg(long, value_name = "BYTES")]
    replay_limit: Option<u64>,
    /// The cluster's secret, from `bequest secret new`. It protects ZooKeeper's data and the HTTP port.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "warn,bequest=info".into());
    tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_writer(std::io::stderr).init();
    let Err(error) = serve(Options::parse()).await else { return ExitCode::SUCCESS };
    eprintln!("error: {}", bequest::monitor::Printable(format!("{error:#}")));
    ExitCode::FAILURE
}

async fn serve(options: Options) -> Result<()> {
    let slot = ClientSlot::new();
    let routes = routes(slot.clone());
    let secret = options.secret_file.map(Secret::load).transpose()?;
    let port = HttpPort::new(options.http).routes(move |operator| operator.merge(routes.clone()));
    let node = Node::builder(options.id)
        .zookeeper(options.zk)
        .credentials(secret.into_iter().fold(Credentials::new(), Credentials::secret))
        .listen(options.listen)
        .data_dir(options.dir)
        .http(port)
        .fast_failover(Duration::from_millis(60))
        .replay_limit(options.replay_limit)
        .open()
        .await?;

    let database = Database::default();
    let shared = database.clone();
    let store = durable::join(&node, &options.group, API, |context| Store::open(&context.dir().join("db"), shared));
    let store = store.await?;

    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    slot.set(Replica { store: store.clone(), database });
    println!("listening on {}", node.http_address().expect("the node has a port"));
    let outcome = tokio::select! {
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        Err(error) = node.ended() => Err(error.into()),
        Some(cause) = store.client().ended() => Err(anyhow!("the replica has stopped: {cause}")),
    };
    // This finishes the open requests, transfers the leadership, and closes the database.
    let stopped = node.shutdown().await;
    outcome?;
    Ok(stopped?)
}
