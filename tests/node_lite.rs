//! A node with its own state machine. Also runs with `--no-default-features --features node-lite`.
//!
//! This is a separate test program because it installs a global `tracing` subscriber.

use std::sync::{Arc, Mutex};

use bequest::admin::GroupBuilder;
use bequest::{Admin, Client, Node, OpenError, Status};
use bequest_harness::{ZooKeeperServer, free_port};

#[path = "system/support/counter.rs"]
mod counter;
#[path = "system/support/wait.rs"]
mod wait;

use counter::Counter;
use wait::{TIMEOUT, eventually, require};

async fn wait_until_leader(client: &Client) {
    eventually("the leadership", async || require(client.status(), Status::is_serving_leader)).await;
}

/// Installs a subscriber that blocks all of the library's threads until the returned sender is dropped.
fn install_blocking_subscriber(log: std::fs::File) -> std::sync::mpsc::Sender<()> {
    let (release, blocked) = std::sync::mpsc::channel();
    let (blocked, log) = (Mutex::new(blocked), Arc::new(log));
    let writer = move || {
        if std::thread::current().name().is_some_and(|name| name.starts_with("bequest-")) {
            let _ = blocked.lock().expect("not poisoned").recv();
        }
        log.clone()
    };
    tracing_subscriber::fmt().with_max_level(tracing::Level::DEBUG).with_ansi(false).with_writer(writer).init();
    release
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_fail_over_and_restart_while_the_subscriber_blocks() -> Result<(), Box<dyn std::error::Error>> {
    let (server, dir) = (ZooKeeperServer::builder().start().await?, tempfile::tempdir()?);
    let address = format!("zk://{}/lite", server.address());
    Admin::connect(&address).await?.create(GroupBuilder::new("counter", &[1, 2])).await?;
    let log = dir.path().join("log");
    let release = install_blocking_subscriber(std::fs::File::create(&log)?);
    let open = |id, data: &str| {
        let listen = format!("127.0.0.1:{}", free_port([127, 0, 0, 1].into()).expect("a free port"));
        let builder = Node::builder(id).zookeeper(&address).listen(listen).data_dir(dir.path().join(data));
        tokio::time::timeout(TIMEOUT, builder.open())
    };

    let (one, counter) = (open(1, "one").await??, Counter::new(None));
    let first = one.join("counter", counter.clone()).await?.client();
    wait_until_leader(&first).await;
    let request = first.open_session().await?.request("abc")?;
    assert_eq!(request.send().await?, "3");
    let two = open(2, "two").await??;
    let second = two.join("counter", Counter::new(None)).await?.client();
    drop(one);
    wait_until_leader(&second).await;
    assert_eq!(second.group().propose("de").await?, "5");
    two.shutdown().await?;

    let error = open(1, "two").await?.expect_err("another node's directory");
    assert!(matches!(error, OpenError::Storage(bequest::storage::StorageError::IdentityMismatch { .. })), "{error}");
    let one = open(1, "one").await??;
    let first = one.join("counter", counter).await?.client();
    wait_until_leader(&first).await;
    assert_eq!((request.send_to(first.group()).await?, first.group().read("").await?), ("3".into(), "5".into()));

    let logged = || require(std::fs::read_to_string(&log).expect("a log"), |log| log.contains("became leader term=1"));
    assert!(logged().is_err());
    drop(release);
    eventually("the delayed events", async || logged()).await;
    Ok(one.shutdown().await?)
}
