//! Typed state machines, the key-value client, port 0 and storage options.

use std::marker::PhantomData;

use bequest::limits::default_limits;
use bequest::storage::Options;
use bequest::{KvClient, KvClientError, Limits, ReplicaRole, TypedClient, TypedError, TypedStateMachine};
use serde::{de::DeserializeOwned, Deserialize, Serialize};

use crate::support::embedded::{await_status, group_of, leads, Cluster};
use crate::support::wait::TIMEOUT;
use crate::support::TestResult;

/// Counts its commands, which are of type `C`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Count<C>(u64, PhantomData<C>);

impl<C: Clone + Serialize + DeserializeOwned + Send + 'static> TypedStateMachine for Count<C> {
    type Command = C;
    type Answer = u64;
    type Query = ();
    type QueryAnswer = u64;

    fn apply(&mut self, _: C) -> u64 {
        self.0 += 1;
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_typed_follower_restores_a_snapshot_and_serves_callers() -> TestResult {
    let cluster = Cluster::empty().await;
    let first = cluster.builder(1).listen("127.0.0.1:0").open().await?;
    cluster.create(group_of(&[1, 2]).limits(Limits { wal_bytes: 256 << 10, ..default_limits() })).await?;
    let leader = first.join_typed("orders", Count::<String>::default()).await?.with_timeout(TIMEOUT);
    // Three times the WAL's size, so the first commands survive only in a snapshot.
    for count in 1..=48 {
        assert_eq!(leader.propose("x".repeat(16 << 10)).await?.answer, count);
    }
    leader.client().group().propose("not a typed command").await?;

    let second = cluster.builder(2).listen("127.0.0.1:0").open().await?;
    let client = second.join_typed("orders", Count::<String>::default()).await?.client().clone();
    let wrong = TypedClient::<Count<u8>>::new(client.clone()).await;
    assert!(matches!(wrong, Err(TypedError::WrongMachine { .. })), "{wrong:?}");
    let follower = TypedClient::<Count<String>>::new(client.clone()).await?.with_timeout(TIMEOUT);
    let written = follower.propose(String::new()).await?;
    assert_eq!([written.answer, follower.read(()).await?, leader.read_at(written.index, ()).await?], [49; 3]);
    let members = client.election().members().await?;
    let peers: Vec<_> = members.into_iter().filter_map(|member| Some(member.addresses?.peer)).collect();
    assert_eq!(peers, [first.peer_address(), second.peer_address()]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_cannot_decode_a_command_stops_until_it_is_upgraded() -> TestResult {
    let cluster = Cluster::start().await?;
    let (first, second) = (cluster.open(1).await?, cluster.open(2).await?);
    let old = first.join_typed("orders", Count::<u8>::default()).await?;
    leads(old.client()).await;
    let new = second.join_typed("orders", Count::<u16>::default()).await?.with_timeout(TIMEOUT);
    assert_eq!(new.propose(300).await?.answer, 1);
    let status = await_status(old.client(), "the stop", |status| status.stopped.is_some()).await;
    assert!(status.role == ReplicaRole::Stopped && status.reason.contains("cannot decode u8"), "{status:?}");
    assert_eq!(new.propose(1).await?.answer, 2);

    first.shutdown().await?;
    let first = cluster.open(1).await?;
    assert_eq!(first.join_typed("orders", Count::<u16>::default()).await?.read(()).await?, 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_key_value_client_reports_each_outcome() -> TestResult {
    let cluster = Cluster::start().await?;
    let (_node, client) = cluster.join(1).await?;
    let store = KvClient::new(client);
    let index = store.put("a/1", "one").await?;
    assert_eq!(store.get_at(index, "a/1").await?, Some("one".into()));
    assert_eq!(
        store.compare_and_set("a/1", None, None).await,
        Err(KvClientError::Conflict { current: Some("one".into()) })
    );
    assert!(store.compare_and_set("a/2", None, Some("two".into())).await? > index);
    let page = store.scan("a/", None, 1).await?;
    assert_eq!((&page.pairs[0].value[..], page.more), (&b"one"[..], true));
    let page = store.scan("a/", Some("a/1".into()), 0).await?;
    assert_eq!((&page.pairs[0].value[..], page.more), (&b"two"[..], false));
    store.delete("a/1").await?;
    assert_eq!(store.get("a/1").await?, None);
    assert!(matches!(store.put("", "").await, Err(KvClientError::Invalid { .. })));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn storage_options_are_validated_and_reach_the_store() -> TestResult {
    let cluster = Cluster::start().await?;
    let smallest = Options {
        write_buffer_bytes: 1 << 20,
        write_buffers_bytes_max: 1 << 20,
        recent_bytes: 0,
        lengths_bytes: 0,
        block_cache_bytes: 0,
        open_files_max: 20,
        log_file_bytes: 1 << 20,
    };
    let refused = cluster.builder(1).storage(Options { log_file_bytes: 64, ..smallest }).open().await;
    assert!(refused.expect_err("too small").to_string().contains("storage.log_file_bytes=64; 1 MiB"));

    let node = cluster.builder(1).storage(smallest).open().await?;
    let store = KvClient::new(node.join_key_value("orders").await?.client());
    for byte in 0..24 {
        store.put(vec![byte], vec![byte; 200_000]).await?;
    }
    assert!(store.get(vec![3]).await? == Some(vec![3; 200_000].into()));
    node.shutdown().await?;
    assert!(cluster.dir(1).join("rocksdb/raft").read_dir()?.count() >= 4);
    Ok(())
}
