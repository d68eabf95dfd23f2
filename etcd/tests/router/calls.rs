//! Headers, access, leaderless operation, shutdown and maintenance.

use std::time::Duration;

use bequest_etcd::proto::request_op::Request;
use bequest_etcd::proto::*;
use bequest_etcd::store::Command;
use bequest_etcd::{Access, BackendError, ServerConfig};
use futures::{FutureExt, TryStreamExt, stream};
use prost::Message;
use tonic::Code;

use super::fixture::*;

#[tokio::test]
async fn responses_have_complete_headers_and_etcds_errors() {
    let node = Node::new();
    let response: PutResponse = node.call(path::PUT, put("a", "1")).await.unwrap();
    assert_eq!(response.header, Some(ResponseHeader { cluster_id: 7, member_id: 1, revision: 2, raft_term: 3 }));
    assert_eq!(
        node.refusal(path::PUT, put("", "1")).await,
        (Code::InvalidArgument, "etcdserver: key is not provided".into())
    );
    assert_eq!(node.refusal("/etcdserverpb.KV/RangeStream", prefix("a")).await.0, Code::Unimplemented);
    assert_eq!(node.refusal("/etcdserverpb.Auth/UserAdd", ()).await.0, Code::Unimplemented);
    assert_eq!(node.refusal(path::MOVE_LEADER, MoveLeaderRequest { target_id: 9 }).await.0, Code::FailedPrecondition);
}

#[tokio::test]
async fn renewals_are_answered_in_order_and_unknown_leases_get_no_ttl() {
    let node = Node::new();
    node.grant(5).await;
    let requests = stream::iter((0..600).map(|n| LeaseKeepAliveRequest { id: 5 + n % 2 }));
    let responses = node.stream::<_, LeaseKeepAliveResponse>(path::LEASE_KEEP_ALIVE, requests).await.unwrap();
    let renewed: Vec<_> = soon(responses.map_ok(|response| (response.id, response.ttl)).try_collect()).await.unwrap();
    assert_eq!(renewed, [(5, 60), (6, 0)].repeat(300));
}

#[tokio::test]
async fn groups_with_the_same_log_choose_different_lease_ids() {
    let ids = [Node::new().grant(0).await, Node::new().grant(0).await];
    assert!(ids[0] != ids[1] && ids.iter().all(|id| *id > 0), "{ids:?}");
}

#[tokio::test]
async fn a_read_only_caller_reads_and_changes_nothing() {
    let writer = Node::new();
    let (revision, id) = (writer.put("a", "1").await, writer.grant(5).await);
    let node = Node { access: Access::ReadOnly, ..writer.clone() };
    let hidden = TxnRequest { failure: vec![operation(Request::RequestPut(put("a", "2")))], ..Default::default() };
    let nested = TxnRequest { success: vec![operation(Request::RequestTxn(hidden))], ..Default::default() };
    let leader = Some(LeaderKey { key: bytes("a"), rev: revision, ..Default::default() });
    let refusals = [
        node.refusal(path::PUT, put("a", "2")).await,
        node.refusal(path::TXN, nested).await,
        node.refusal(path::DELETE_RANGE, DeleteRangeRequest { key: bytes("a"), ..Default::default() }).await,
        node.refusal(path::COMPACT, CompactionRequest { revision, physical: false }).await,
        node.refusal(path::LEASE_GRANT, LeaseGrantRequest { ttl: 5, id: 0 }).await,
        node.refusal(path::LEASE_REVOKE, LeaseRevokeRequest { id }).await,
        node.refusal(path::LEASE_KEEP_ALIVE, LeaseKeepAliveRequest { id }).await,
        node.refusal(path::ALARM, AlarmRequest { action: 1, member_id: 1, alarm: 1 }).await,
        node.refusal(path::DEFRAGMENT, ()).await,
        node.refusal(path::MOVE_LEADER, MoveLeaderRequest { target_id: 1 }).await,
        node.refusal(path::LOCK, LockRequest { name: bytes("l"), lease: id }).await,
        node.refusal(path::UNLOCK, UnlockRequest { key: bytes("a") }).await,
        node.refusal(path::CAMPAIGN, CampaignRequest::default()).await,
        node.refusal(path::PROCLAIM, ProclaimRequest { leader: leader.clone(), value: bytes("2") }).await,
        node.refusal(path::RESIGN, ResignRequest { leader }).await,
    ];
    assert_eq!(refusals.map(|refusal| refusal.0), [Code::PermissionDenied; 15]);
    let read = TxnRequest { success: vec![operation(Request::RequestRange(prefix("a")))], ..Default::default() };
    assert_eq!(node.call::<TxnResponse>(path::TXN, read).await.unwrap().header.unwrap().revision, revision);
    assert!(node.watcher().await.create(key_from("a", 0)).await.created);
}

#[tokio::test]
async fn logging_in_returns_an_accepted_password_as_the_token() {
    let login = |password: &str| AuthenticateRequest { name: "any".into(), password: password.into() };
    let disabled = Node::new().refusal(path::AUTHENTICATE, login("secret")).await;
    assert_eq!(disabled, (Code::FailedPrecondition, "etcdserver: authentication is not enabled".into()));
    let node = Node::with(ServerConfig::default().login(|password| password == "secret"));
    assert_eq!(node.refusal(path::AUTHENTICATE, login("guess")).await.0, Code::InvalidArgument);
    let response: AuthenticateResponse = node.call(path::AUTHENTICATE, login("secret")).await.unwrap();
    assert_eq!(response.token, "secret");
    assert!(!format!("{response:?} {:?}", login("secret")).contains("secret"));
}

#[tokio::test]
async fn a_node_shows_no_revision_before_its_first_barrier() {
    let node = Node::with(ServerConfig::default().request_timeout(Duration::from_millis(50)));
    node.log.has_leader.send_replace(false);
    let stale = RangeRequest { serializable: true, ..prefix("a") };
    let timed_out = (Code::Unavailable, "etcdserver: request timed out".to_owned());
    assert_eq!(node.refusal(path::RANGE, stale.clone()).await, timed_out);
    let mut watcher = node.watcher().await;
    watcher.send(watch_request::RequestUnion::CreateRequest(key_from("a", 0)));
    assert_eq!(watcher.end().await, timed_out);
    assert_eq!(node.call::<StatusResponse>(path::STATUS, ()).await.unwrap().header.unwrap().revision, 0);

    node.log.run(Command::Put(put("a", "1")));
    node.log.has_leader.send_replace(true);
    assert_eq!(node.call::<StatusResponse>(path::STATUS, ()).await.unwrap().header.unwrap().revision, 2);
    node.log.has_leader.send_replace(false);
    assert_eq!(node.call::<RangeResponse>(path::RANGE, stale).await.unwrap().count, 1);
    assert_eq!(node.refusal(path::RANGE, prefix("a")).await, timed_out);
    assert_eq!(node.refusal(path::PUT, put("a", "2")).await, timed_out);
}

#[tokio::test]
async fn a_starting_node_never_says_that_there_is_no_leader() {
    let node =
        Node { needs_leader: true, ..Node::with(ServerConfig::default().request_timeout(Duration::from_secs(2))) };
    node.log.has_leader.send_replace(false);
    let mut watcher = node.watcher().await;
    // Together, these outlast the times after which calls and streams are told of a lost leader.
    for _ in 0..3 {
        let (write, read) =
            tokio::join!(node.refusal(path::PUT, put("a", "1")), node.refusal(path::RANGE, prefix("a")));
        assert_eq!(write, (Code::Unavailable, "there is no connection available".into()));
        assert_eq!(read, (Code::Unavailable, "etcdserver: request timed out".into()));
    }
    assert!(node.server.ready().now_or_never().is_none());
    let (revision, _) = tokio::join!(node.put("a", "2"), async { node.log.has_leader.send_replace(true) });
    assert_eq!(revision, 2, "the write waits for the start, and the refused ones had no effect");
    soon(node.server.ready()).await;
    assert!(watcher.create(key_from("a", 0)).await.created);
}

#[tokio::test]
async fn only_a_write_without_effect_is_sent_to_another_node() {
    let node = Node::new();
    for (failure, text) in [
        (BackendError::Stopped, "there is no connection available"),
        (BackendError::Unknown, "etcdserver: request timed out"),
        (BackendError::NoLeader, "etcdserver: no leader"),
    ] {
        *node.log.failure.lock().unwrap() = Some(failure);
        assert_eq!(node.refusal(path::PUT, put("a", "1")).await, (Code::Unavailable, text.into()));
    }
}

#[test]
fn backend_errors_keep_their_released_discriminants() {
    assert_eq!((BackendError::NoLeader as u8, BackendError::Stopped as u8), (0, 6));
}

#[tokio::test]
async fn the_cause_of_a_refusal_is_in_the_metadata() {
    let node = Node::new();
    *node.log.failure.lock().unwrap() = Some(BackendError::Busy);
    for (given, cause) in [(None, "overloaded"), (Some("wal_full"), "wal_full")] {
        *node.log.busy_cause.lock().unwrap() = given;
        let status = node.call::<()>(path::PUT, put("a", "1")).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::ResourceExhausted, "etcdserver: too many requests"));
        assert_eq!(status.metadata().get("bequest-busy-cause").unwrap(), cause);
    }
}

#[tokio::test]
async fn a_node_that_knows_a_leader_but_cannot_serve_ends_the_streams_that_require_one() {
    let node = Node { needs_leader: true, ..Node::new() };
    let mut watcher = node.watcher().await;
    watcher.create(key_from("a", 0)).await;
    node.log.is_stalled.send_replace(true);
    let no_leader = (Code::Unavailable, "etcdserver: no leader".to_owned());
    assert_eq!(watcher.end().await, no_leader);
    assert_eq!(node.refusal(path::PUT, put("a", "1")).await, no_leader);
    node.log.is_stalled.send_replace(false);
    assert!(node.watcher().await.create(key_from("b", 0)).await.created);
}

#[tokio::test]
async fn a_diverged_node_ends_every_watch_so_that_it_resumes_elsewhere() {
    let node = Node::new();
    let mut watcher = node.watcher().await;
    watcher.create(key_from("a", 0)).await;
    node.log.has_diverged.send_replace(true);
    assert_eq!(watcher.end().await, (Code::Unavailable, "etcdserver: server stopped".to_owned()));
    let status: StatusResponse = node.call(path::STATUS, ()).await.unwrap();
    assert_eq!(status.errors, ["this node has diverged, and answers only serializable reads"]);
}

#[tokio::test]
async fn only_callers_that_require_a_leader_are_refused_without_one() {
    let patient = Node::new();
    let strict = Node { needs_leader: true, ..patient.clone() };
    let (mut kept, mut ended) = (patient.watcher().await, strict.watcher().await);
    kept.create(key_from("a", 0)).await;
    ended.create(key_from("a", 0)).await;
    patient.log.has_leader.send_replace(false);
    let no_leader = (Code::Unavailable, "etcdserver: no leader".to_owned());
    assert_eq!(ended.end().await, no_leader);
    assert_eq!(strict.refusal(path::PUT, put("a", "1")).await, no_leader);
    assert_eq!(
        patient.refusal(path::MOVE_LEADER, MoveLeaderRequest { target_id: 1 }).await.1,
        "etcdserver: not leader"
    );
    let status: StatusResponse = patient.call(path::STATUS, ()).await.unwrap();
    assert_eq!((status.leader, status.errors), (0, vec![no_leader.1]));
    patient.log.has_leader.send_replace(true);
    assert!(strict.watcher().await.create(key_from("b", 0)).await.created, "the new leader counts at once");
    let revision = strict.put("a", "1").await;
    assert_eq!(revisions(&kept.next().await), [revision]);
}

#[tokio::test]
async fn shutdown_ends_streams_and_lock_waits_but_not_writes() {
    let node = Node::new();
    let mut watcher = node.watcher().await;
    watcher.create(key_from("a", 0)).await;
    let lock = LockRequest { name: bytes("l"), lease: 0 };
    node.call::<LockResponse>(path::LOCK, lock.clone()).await.unwrap();
    let (waiter, ()) = tokio::join!(node.refusal(path::LOCK, lock), async {
        until(async || node.count("l/").await == 2).await;
        node.server.shutdown();
    });
    let stopped = (Code::Unavailable, "etcdserver: server stopped".to_owned());
    assert_eq!([waiter, watcher.end().await, node.watcher().await.end().await].to_vec(), vec![stopped; 3]);
    node.put("a", "1").await;
}

#[tokio::test]
async fn a_snapshot_has_every_key_at_its_first_revision() {
    let node = Node::new();
    for n in 0..9 {
        node.put(&format!("k{n}"), vec![n; 1 << 20]).await;
    }
    let mut parts = node.stream::<_, SnapshotResponse>(path::SNAPSHOT, stream::iter([()])).await.unwrap();
    let (mut values, mut remaining) = (Vec::new(), u64::MAX);
    while let Some(part) = soon(parts.message()).await.unwrap() {
        assert!(part.remaining_bytes < remaining && part.encoded_len() < 4 << 20);
        remaining = part.remaining_bytes;
        values.extend(RangeResponse::decode_length_delimited(part.blob).unwrap().kvs.iter().map(|kv| kv.value[0]));
        node.put("k8", "later").await;
    }
    assert_eq!((values, remaining), ((0..9).collect(), 0));
}

#[tokio::test]
async fn a_serializable_read_waits_for_a_revision_that_another_node_has_shown() {
    let node = Node::new();
    assert_eq!(node.count("a").await, 0);
    let commit_elsewhere = |value: &'static str| node.log.unapplied.lock().unwrap().push(Command::Put(put("a", value)));
    let at = |revision| RangeRequest { revision, serializable: true, ..prefix("a") };
    commit_elsewhere("2");
    assert_eq!(node.call::<RangeResponse>(path::RANGE, at(0)).await.unwrap().count, 0, "it takes no barrier");
    assert_eq!(node.call::<RangeResponse>(path::RANGE, at(2)).await.unwrap().kvs[0].value, "2");
    commit_elsewhere("3");
    let success = [2, 3, 0].map(|revision| operation(Request::RequestRange(at(revision)))).into();
    let response: TxnResponse = node.call(path::TXN, TxnRequest { success, ..Default::default() }).await.unwrap();
    assert_eq!(response.header.unwrap().revision, 3);
    assert_eq!(node.refusal(path::RANGE, at(4)).await.1, "etcdserver: mvcc: required revision is a future revision");
}

#[tokio::test]
async fn an_empty_store_has_a_hash() {
    let response: HashKvResponse = Node::new().call(path::HASH_KV, HashKvRequest { revision: 0 }).await.unwrap();
    assert_ne!(response.hash, 0);
}
