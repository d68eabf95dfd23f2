//! etcd's API in an embedded node, and API labels.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bequest::admin::Admin;
use bequest::etcd::{self, Etcd};
use bequest::{default_limits, BootstrapError, JoinError, Limits, Node};
use bequest_harness::client::RequestError;
use bequest_harness::gateway::{bytes, text, Gateway};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use crate::node::world::{leads, TestResult, World, LIMIT};

/// Node 1, serving the group `orders`.
struct Served {
    node: Node,
    etcd: Etcd,
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl Served {
    async fn start(world: &World) -> Result<Self, Box<dyn std::error::Error>> {
        let (node, listener) = (world.open(1).await?, TcpListener::bind("127.0.0.1:0").await?);
        let (etcd, address) = (Etcd::join(&node, "orders").await?, listener.local_addr()?);
        leads(etcd.group()).await;
        let serving = etcd.clone();
        Ok(Self { node, etcd, address, task: tokio::spawn(async move { serving.serve(listener).await }) })
    }

    /// Returns the handle, which must not keep the store open.
    async fn shut_down(self) -> Result<Etcd, Box<dyn std::error::Error>> {
        self.node.shutdown().await?;
        tokio::time::timeout(LIMIT, self.task).await??;
        Ok(self.etcd)
    }

    async fn get(&self) -> Result<String, RequestError> {
        let found = Gateway::new(LIMIT).call(self.address, "kv/range", &json!({ "key": bytes("key") })).await?;
        Ok(text(&found["kvs"][0]["value"]))
    }
}

/// Returns the files named `CURRENT` below `dir`. Each RocksDB has one.
fn databases(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.ends_with("CURRENT") { vec![path] } else { databases(&path) }).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_is_reopened_rebuilt_if_corrupt_and_erased_with_its_group() -> TestResult {
    let world = World::start().await?;
    etcd::create_group(&world.address(), "orders", &[1, 2], default_limits()).await?;
    let served = Served::start(&world).await?;
    Gateway::new(LIMIT).call(served.address, "kv/put", &json!({ "key": bytes("key"), "value": bytes("kept") })).await?;
    let _old_handle = served.shut_down().await?;

    let served = Served::start(&world).await?;
    assert_eq!(served.get().await?, "kept");
    served.shut_down().await?;

    let machines = world.dir(1).join("rocksdb/machines");
    let [current] = &databases(&machines)[..] else { panic!("expected one store in {machines:?}") };
    fs::write(current, "corrupt")?;
    let served = Served::start(&world).await?;
    assert_eq!((served.get().await?.as_str(), databases(&machines).len()), ("kept", 2));

    let admin = Admin::connect(&world.address()).await?;
    admin.delete_group("orders", admin.group("orders").await?.uuid).await?;
    served.etcd.group().watch_status().wait_for(|status| status.stopped.is_some()).await;
    served.shut_down().await?;
    assert_eq!(fs::read_dir(&machines)?.count(), 0);
    etcd::create_group(&world.address(), "orders", &[1], default_limits()).await?;
    assert_eq!(Served::start(&world).await?.get().await?, "");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_joined_only_with_its_own_state_machine() -> TestResult {
    let world = World::start().await?;
    world.bootstrap().await?;
    let (address, admin) = (world.address(), Admin::connect(&world.address()).await?);
    let small = etcd::create_group(&address, "coordination", &[1], Limits { wal_bytes: 1 << 20, ..default_limits() });
    assert!(matches!(small.await, Err(BootstrapError::Limit { what: "wal_bytes", .. })));
    let invalid = admin.create_group_with_api("coordination", &[1], default_limits(), "../x").await;
    assert!(matches!(invalid, Err(BootstrapError::Api { .. })), "{invalid:?}");
    etcd::create_group(&address, "coordination", &[1], default_limits()).await?;

    let node = world.open(1).await?;
    let error = node.join_key_value("coordination").await.expect_err("an etcd group");
    assert!(matches!(&error, JoinError::OtherApi { given: None, found: Some(api), .. } if api == "etcd"), "{error}");
    let error = Etcd::join(&node, "orders").await.expect_err("a key-value group");
    assert!(error.to_string().contains("given=etcd found=kv"), "{error}");

    assert_eq!((node.group_api("orders").await?, node.group_api("coordination").await?), (None, Some("etcd".into())));
    leads(Etcd::join(&node, "coordination").await?.group()).await;
    leads(&node.join_key_value("orders").await?).await;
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

    let world = World::start().await?;
    etcd::create_group(&world.address(), "orders", &[1], default_limits()).await?;
    let served = Served::start(&world).await?;
    let mut connection = TcpStream::connect(served.address).await?;
    connection.write_all(&burst).await?;
    let mut head = [0; 9];
    while (head[3], head[8]) != (HEADERS, 201) {
        tokio::time::timeout(LIMIT, connection.read_exact(&mut head)).await??;
        assert_ne!(head[3], GO_AWAY);
        connection.read_exact(&mut vec![0; u16::from_be_bytes([head[1], head[2]]).into()]).await?;
    }
    served.shut_down().await.map(drop)
}
