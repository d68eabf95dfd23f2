//! Typed state machines, the key-value client, port 0 and storage options.

use std::marker::PhantomData;

use bequest::changes::ChangesError;
use bequest::limits::default_limits;
use bequest::storage::Options;
use bequest::{KvClient, KvClientError, Limits, ProposeError, ReplicaRole, TypedClient, TypedError, TypedStateMachine};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::json;

use crate::support::TestResult;
use crate::support::embedded::{Cluster, GROUP, await_status, group_of, leads, within};
use crate::support::wait::TIMEOUT;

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
async fn typed_sessions_streams_and_stale_reads_survive_a_snapshot_a_restart_and_a_rebirth() -> TestResult {
    let limits = Limits { wal_bytes: 256 << 10, ..default_limits() };
    let cluster = Cluster::start_with(group_of(&[1, 2]).limits(limits)).await?;
    let (first, second) = (cluster.open(1).await?, cluster.open(2).await?);
    let leader = first.join_typed("orders", Count::<String>::default()).await?.with_timeout(TIMEOUT);
    leads(leader.client()).await;
    let follower = second.join_typed("orders", Count::<String>::default()).await?.with_timeout(TIMEOUT);
    let (session, mut changes) = (follower.open_session().await?, follower.changes(0));
    let request = session.request("once".into())?;
    let once = request.send().await?;
    assert_eq!([once.answer, request.send().await?.answer], [1, 1]);
    leader.client().propose("not a typed command").await?;
    first.shutdown().await?;
    let next = follower.propose("next".into()).await?;
    for (written, command) in [(once, "once"), (next, "next")] {
        let change = within(changes.next()).await?;
        assert_eq!((change.index, &*change.command, change.answer), (written.index, command, written.answer));
    }
    // Three times the WAL's size, so the session survives only in a snapshot.
    for _ in 0..48 {
        follower.propose("x".repeat(16 << 10)).await?;
    }
    second.shutdown().await?;

    for (round, builder) in (0..).zip([cluster.builder(2), cluster.on_new_host(1)]) {
        let node = builder.open().await?;
        let client = node.join_typed("orders", Count::<String>::default()).await?.with_timeout(TIMEOUT);
        assert_eq!(client.propose_in_session(request.numbers(), "once".into()).await?.answer, 1);
        assert!(matches!(client.changes(1).next().await, Err(ChangesError::Compacted { .. })));
        let (index, count) = client.read_stale(()).await?;
        client.propose("more".into()).await?;
        assert_eq!([count, within(client.changes(index + 1).next()).await?.answer], [50 + round, 51 + round]);
        if round == 1 {
            let resumed = client.resume_session(session.id(), session.next_sequence());
            let last = resumed.request("last".into())?;
            assert_eq!(last.send().await?.answer, 53);
            resumed.close().await?;
            assert!(matches!(last.send().await, Err(TypedError::Propose(ProposeError::SessionGone { .. }))));
        }
        node.shutdown().await?;
    }
    Ok(())
}

/// Wraps each command in `Some`. `Some(None)` cannot be encoded.
#[derive(Clone, Serialize, Deserialize)]
struct Wrap;

impl TypedStateMachine for Wrap {
    type Command = Option<Option<u8>>;
    type Answer = Option<Self::Command>;
    type Query = ();
    type QueryAnswer = ();

    fn apply(&mut self, command: Self::Command) -> Self::Answer {
        Some(command)
    }

    fn query(&self, (): ()) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_cannot_be_encoded_ends_neither_a_session_nor_a_stream() -> TestResult {
    let cluster = Cluster::start().await?;
    let node = cluster.open(1).await?;
    let client = node.join_typed("orders", Wrap).await?.with_timeout(TIMEOUT);
    let (session, mut changes) = (client.open_session().await?, client.changes(0));
    assert!(matches!(session.request(Some(None)), Err(TypedError::Codec(_))));
    assert_eq!(session.next_sequence(), 1);
    let sent = session.request(None)?.send().await;
    let Err(TypedError::AnswerLost { index: lost, .. }) = sent else { panic!("{sent:?}") };
    session.request(Some(Some(7)))?.send().await?;
    assert!(matches!(within(changes.next()).await, Err(ChangesError::Undecodable { index, .. }) if index == lost));
    assert_eq!(within(changes.next()).await?.command, Some(Some(7)));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_status_serializes_with_the_names_of_the_status_route() -> TestResult {
    let cluster = Cluster::start().await?;
    let (node, client) = cluster.lead(1).await?;
    let mut status = client.status();
    (status.role, status.applied_index, status.wal_bytes) = (ReplicaRole::Candidate, u64::MAX, 7);
    let found = serde_json::to_value(&status)?;
    for (path, expected) in [
        ("/group_uuid", json!(cluster.admin().await?.group(GROUP).await?.uuid.to_string())),
        ("/role", json!("successor")),
        ("/healthy", json!(false)),
        ("/leader/peer", json!(node.peer_address())),
        ("/applied", json!(u64::MAX)),
        ("/exact/applied", json!("18446744073709551615")),
        ("/wal/bytes", json!(7)),
        ("/limits/wal_bytes", json!(default_limits().wal_bytes)),
        ("/succession/seal_us", json!(status.last_failover.seal.as_micros())),
        ("/store", json!(null)),
    ] {
        assert_eq!(found.pointer(path), Some(&expected), "{path} in {found}");
    }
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
