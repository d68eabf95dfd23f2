//! An append-only log of binary records, with its state in one file. Start reading at `store.rs`.
//!
//! ```sh
//! bequest init --zk $ZK --zk-heap 1GiB --group log --api append-log --voters 1,2
//! scripts/cargo run --example append_log $ZK 1 127.0.0.1:8301   # in a terminal of its own
//! scripts/cargo run --example append_log $ZK 2 127.0.0.1:8302   # likewise
//! curl --data-binary @FILE 127.0.0.1:8301/producers/camera/0
//! curl 127.0.0.1:8302/records/0
//! ```
//!
//! The log is never trimmed. At the group's state limit, it refuses appends until you raise that limit.

mod service;
mod store;

use std::process::ExitCode;
use std::time::Duration;

use bequest::config::HttpPort;
use bequest::{Node, durable};
use tokio::signal::unix::{SignalKind, signal};

use store::Log;

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let Err(error) = serve().await else { return ExitCode::SUCCESS };
    eprintln!("error: {}", bequest::monitor::Printable(error));
    ExitCode::FAILURE
}

async fn serve() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [zk, id, http] = &arguments[..] else { return Err("usage: append_log ZK ID HTTP".into()) };

    let replica = service::Replica::new();
    let routes = service::routes(replica.clone());
    let port = HttpPort::new(http).routes(move |operator| operator.merge(routes.clone()));
    let node = Node::builder(id.parse()?).zookeeper(zk).listen("127.0.0.1:0").data_dir(format!("node-{id}"));
    let node = node.http(port).fast_failover(Duration::from_millis(60)).open().await?;
    let log = durable::join(&node, "log", "append-log", |context| Log::open(&context.dir().join("log"))).await?;

    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    replica.set(log.clone());
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        Some(cause) = log.client().ended() => return Err(cause.into()),
    }
    // This finishes the open requests, and transfers the leadership.
    Ok(node.shutdown().await?)
}
