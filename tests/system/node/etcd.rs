//! etcd's API in an embedded node, and API labels.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bequest::admin::{BootstrapError, GroupBuilder};
use bequest::etcd::{self, Etcd};
use bequest::limits::default_limits;
use bequest::{JoinError, Limits, Node};
use bequest_harness::gateway::{bytes, text};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use crate::support::embedded::{Cluster, await_status, leads};
use crate::support::wait::TIMEOUT;
use crate::support::{TestResult, http};

/// Node 1, serving the group `orders`.
struct Served {
    node: Node,
    etcd: Etcd,
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl Served {
    async fn start(cluster: &Cluster) -> TestResult<Self> {
        let (node, listener) = (cluster.open(1).await?, TcpListener::bind("127.0.0.1:0").await?);
        let (etcd, address) = (Etcd::join(&node, "orders").await?, listener.local_addr()?);
        leads(&etcd.group().client()).await;
        let serving = etcd.clone();
        Ok(Self { node, etcd, address, task: tokio::spawn(async move { serving.serve(listener).await }) })
    }

    /// Returns the handle, which must not keep the store open.
    async fn shut_down(self) -> TestResult<Etcd> {
        self.node.shutdown().await?;
        tokio::time::timeout(TIMEOUT, self.task).await??;
        Ok(self.etcd)
    }

    async fn call(&self, path: &str, request: Value) -> Value {
        let response = http::send(self.address, "POST", path, &[], request.to_string().as_bytes()).await;
        assert_eq!(response.status, 200, "{}", response.text());
        serde_json::from_slice(&response.body).expect("a JSON response")
    }

    async fn get(&self) -> String {
        text(&self.call("/v3/kv/range", json!({ "key": bytes("key") })).await["kvs"][0]["value"])
    }
}

/// Returns the files named `CURRENT` below `dir`. Each RocksDB has one.
fn databases(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.ends_with("CURRENT") { vec![path] } else { databases(&path) }).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_is_reopened_rebuilt_if_corrupt_and_erased_with_its_group() -> TestResult {
    let cluster = Cluster::start_with(etcd::group_builder("orders", &[1, 2])).await?;
    let served = Served::start(&cluster).await?;
    served.call("/v3/kv/put", json!({ "key": bytes("key"), "value": bytes("kept") })).await;
    let _old_handle = served.shut_down().await?;

    let served = Served::start(&cluster).await?;
    assert_eq!(served.get().await, "kept");
    served.shut_down().await?;

    let machines = cluster.dir(1).join("rocksdb/machines");
    let [current] = &databases(&machines)[..] else { panic!("expected one store in {machines:?}") };
    fs::write(current, "corrupt")?;
    let served = Served::start(&cluster).await?;
    assert_eq!((served.get().await.as_str(), databases(&machines).len()), ("kept", 2));

    let admin = cluster.admin().await?;
    admin.delete_group("orders", admin.group("orders").await?.uuid).await?;
    await_status(&served.etcd.group().client(), "the stop", |status| status.stopped.is_some()).await;
    served.shut_down().await?;
    assert_eq!(fs::read_dir(&machines)?.count(), 0);
    admin.create(etcd::group_builder("orders", &[1])).await?;
    assert_eq!(Served::start(&cluster).await?.get().await, "");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_joined_only_with_its_own_state_machine() -> TestResult {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin().await?;
    let small = etcd::group_builder("coordination", &[1]).limits(Limits { wal_bytes: 1 << 20, ..default_limits() });
    assert!(matches!(admin.create(small).await, Err(BootstrapError::Limit { what: "wal_bytes", .. })));
    let invalid = admin.create(GroupBuilder::new("coordination", &[1]).api("../x")).await;
    assert!(matches!(invalid, Err(BootstrapError::Api { .. })), "{invalid:?}");
    admin.create(etcd::group_builder("coordination", &[1])).await?;

    let node = cluster.open(1).await?;
    let error = node.join_key_value("coordination").await.expect_err("an etcd group");
    assert!(matches!(&error, JoinError::OtherApi { given: None, found: Some(api), .. } if api == "etcd"), "{error}");
    let error = Etcd::join(&node, "orders").await.expect_err("a key-value group");
    assert!(error.to_string().contains("given=etcd found=kv"), "{error}");

    assert_eq!((node.group_api("orders").await?, node.group_api("coordination").await?), (None, Some("etcd".into())));
    leads(&Etcd::join(&node, "coordination").await?.group().client()).await;
    leads(&node.join_key_value("orders").await?.client()).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_outlasts_a_burst_of_cancelled_calls() -> TestResult {
    const HEADERS: u8 = 1;
    const RESET: u8 = 3;
    const SETTINGS: u8 = 4;
    const GO_AWAY: u8 = 7;
    let frame = |kind, flags, stream: u32, body: &[u8]| {
        [&[0, 0, body.len() as u8, kind, flags][..], &stream.to_be_bytes(), body].concat()
    };
    // `GET http://h/` in HPACK, with the flags END_STREAM and END_HEADERS.
    let call = |stream| frame(HEADERS, 5, stream, b"\x82\x86\x84\x01\x01h");
    let mut burst = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &[])].concat();
    for stream in (1..201).step_by(2) {
        burst.extend([call(stream), frame(RESET, 0, stream, &[0, 0, 0, 8])].concat());
    }
    burst.extend(call(201));

    let cluster = Cluster::start_with(etcd::group_builder("orders", &[1])).await?;
    let served = Served::start(&cluster).await?;
    let mut connection = TcpStream::connect(served.address).await?;
    connection.write_all(&burst).await?;
    let mut head = [0; 9];
    while (head[3], head[8]) != (HEADERS, 201) {
        tokio::time::timeout(TIMEOUT, connection.read_exact(&mut head)).await??;
        assert_ne!(head[3], GO_AWAY);
        connection.read_exact(&mut vec![0; u16::from_be_bytes([head[1], head[2]]).into()]).await?;
    }
    served.shut_down().await.map(drop)
}
