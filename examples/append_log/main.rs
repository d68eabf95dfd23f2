//! An append-only log of binary records, with its state in one file. `docs/guides/embedding.md` explains it.
//!
//! ```sh
//! bequest init --zk $ZK --zk-heap 1GiB --group log --api append-log --voters 1,2
//! scripts/cargo run --example append_log $ZK 1 127.0.0.1:8301   # in a terminal of its own
//! scripts/cargo run --example append_log $ZK 2 127.0.0.1:8302   # likewise
//! curl --data-binary @FILE 127.0.0.1:8301/producers/camera/0
//! curl 127.0.0.1:8302/records/0
//! ```
//!
//! The example neither trims the log nor enforces the group's state limit. At twice that size its snapshots fail, and
//! writes stop once the WAL is full, until you raise the limit with `bequest group limits`. It also serves no routes for
//! operators, so commands that call a node, such as `bequest drill`, do not work.

mod service;
mod store;

use std::process::ExitCode;

use bequest::{durable, Node};

use store::Log;

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let Err(error) = serve().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn serve() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [zk, id, http] = &arguments[..] else { return Err("usage: append_log ZK ID HTTP".into()) };

    let node = Node::builder(id.parse()?).zookeeper(zk).listen("127.0.0.1:0").data_dir(format!("node-{id}"));
    let node = node.open().await?;
    let log = durable::join(&node, "log", "append-log", |context| Log::open(&context.dir().join("log"))).await?;

    let listener = tokio::net::TcpListener::bind(http).await?;
    tokio::select! {
        served = axum::serve(listener, service::routes(log.clone())) => Ok(served?),
        Some(cause) = log.client().ended() => Err(cause.into()),
    }
}
