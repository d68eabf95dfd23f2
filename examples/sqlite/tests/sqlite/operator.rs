//! The commands of the program `bequest`, on the example's nodes.

use std::future::IntoFuture;
use std::path::Path;

use bequest::{durable, Node};
use bequest_harness::{Process, StoreKind};
use bequest_sqlite::{routes, Database, Readers, Settings};
use serde_json::{json, Value};
use tokio::net::TcpListener;

use crate::deployment::{Deployment, TIMEOUT};

/// Runs a command that must succeed and print `part`.
async fn bequest(deployment: &Deployment, line: &str, part: &str) {
    let program = Path::new(env!("CARGO_BIN_EXE_bequest-sqlite")).with_file_name("bequest");
    assert!(program.exists(), "{} is missing: run `scripts/cargo build --workspace` first", program.display());
    let command = Process::builder(program).args(line.split(' ')).args(["--zk", &deployment.zk()]);
    let (status, output) = command.env("BEQUEST_GROUP", "sql").run(TIMEOUT).await.unwrap();
    assert!(status.success() && output.contains(part), "{line}: {output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_operators_commands_work() {
    let mut deployment = Deployment::without_group(StoreKind::File, 1).await;
    let init = "init --api sqlite --voters 1,2 --state-bytes 4MiB --wal-bytes 1MiB";
    bequest(&deployment, init, "API label sqlite").await;
    (0..2).for_each(|node| deployment.spawn(node, 3));
    deployment.leader().await;
    deployment.api.execute(0, "CREATE TABLE IF NOT EXISTS t AS SELECT 7 AS v").await.unwrap();
    let file = deployment.data_dir(0).with_extension("backup");
    for (line, part) in [
        (init, "nothing changed"),
        ("status", "sqlite"),
        ("leader", "client=127."),
        ("drill", "leads again"),
        ("doctor", "node 2 takes"),
        ("rebuild 2", "rebuilt node 2"),
        (&format!("backup --output {}", file.display()), "sqlite"),
        (&format!("restore --input {} --group copy --epoch 1", file.display()), "copy"),
        ("member add 3", "3"),
        ("member list", "node=3"),
        ("member remove 3", "3"),
        ("group list", "sqlite"),
    ] {
        bequest(&deployment, line, part).await;
    }
    assert_eq!(deployment.api.query(1, "SELECT v FROM t", json!([])).await, json!([[7]]));
    check_released_routes(&deployment).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_released_router_serves_beside_the_program() {
    let mut deployment = Deployment::without_group(StoreKind::File, 1).await;
    bequest(&deployment, "init --api sqlite --voters 1,2 --state-bytes 4MiB --wal-bytes 1MiB", "sqlite").await;
    deployment.spawn(0, 3);
    deployment.api.execute(0, "CREATE TABLE IF NOT EXISTS t AS SELECT 7 AS v").await.unwrap();
    let builder = Node::builder(2).zookeeper(deployment.zk()).listen("127.0.0.1:0").data_dir(deployment.data_dir(1));
    let node = builder.open().await.unwrap();
    let path = deployment.data_dir(1).with_extension("sqlite");
    let readers = Readers::new(path.clone(), 1, TIMEOUT);
    let joined = durable::join(&node, "sql", "sqlite", move |_| Ok(Database::open(&path, Settings::new(4 << 20))?));
    let listener = TcpListener::bind(deployment.api.addresses[1]).await.unwrap();
    tokio::spawn(axum::serve(listener, routes(joined.await.unwrap(), readers)).into_future());
    assert_eq!(deployment.api.query(1, "SELECT v FROM t", json!([])).await, json!([[7]]));
    check_released_routes(&deployment).await;
}

async fn check_released_routes(deployment: &Deployment) {
    let health = deployment.api.health(1).await;
    for field in ["role", "healthy", "code", "reason", "applied", "bytes", "version", "diverged_at"] {
        assert!(health.get(field).is_some(), "{field}: {health}");
    }
    let (status, rebuilt) = deployment.api.settled(1, "/rebuild", Value::Null).await;
    assert!(status == 200 && rebuilt["index"].is_u64(), "{rebuilt}");
}
