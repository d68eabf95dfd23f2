//! Superseded calls agree with those that replace them. Items are imported by their former paths.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use bequest::admin::{self, GroupBuilder};
use bequest::monitor::{doctor_with_read_limit, Severity};
use bequest::storage::KvCommand;
use bequest::{
    default_limits, etcd, BootstrapError, Bootstrapped, DiskSync, ElectionError, Group, HandOverError, Health,
    LeaderDetector, Limits, Mode, Node, NodeConfig, ProposeError, ReasonCode, ReplicaRole, Role, SessionRequest,
    PROPOSAL_BYTES_MAX,
};
#[expect(unused_imports, reason = "these paths must resolve")]
use bequest::{
    default_limits_with_store, limits_for_zookeeper_heap, ChangesError, ConfigError, StoreLocation, StoreSettings,
    CHUNK_BYTES_MAX, LARGE_PROPOSAL_BYTES_MAX,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::embedded::{group_of, within, Cluster, GROUP};
use crate::support::stalls::block_raft_thread;
use crate::support::sum::Sum;
use crate::support::wait::{eventually, TIMEOUT};
use crate::support::zookeeper::unresponsive;
use crate::support::TestResult;

async fn await_health(group: &Group, code: ReasonCode) -> Health {
    let mut watch = group.watch_status();
    loop {
        match group.health() {
            health if health.reason_code == code => return health,
            health => assert!(within(watch.changed()).await.is_some(), "expected {code}: {health:#?}"),
        }
    }
}

#[test]
fn each_field_of_a_node_config_has_its_builder_method() {
    fn as_released<T: Send + Sync + UnwindSafe + RefUnwindSafe + std::fmt::Debug>(builder: T) -> String {
        format!("{builder:?}")
    }
    let seconds = Duration::from_secs;
    let config = NodeConfig {
        advertise: Some("a:2".into()),
        client_address: "c:3".into(),
        session_timeout: seconds(4),
        beat: seconds(1),
        election_timeout: seconds(5),
        poll: seconds(7),
        segment_bytes: 8 << 10,
        segments_in_flight: 9,
        proposals_in_flight: 10,
        proposal_bytes_in_flight: 11 << 20,
        reads_in_flight: 12,
        log_cache_bytes: 13,
        disk_sync: DiskSync::BeforeAcknowledging,
        ..NodeConfig::new(14, "zk://ann:s3cr3t@h:15/p", "l:16", "d")
    };
    assert_eq!(config.check().map(|address| address.chroot), Ok("/p".to_owned()));
    assert!(!format!("{config:?}").contains("s3cr3t"), "{config:?}");
    let builder = Node::builder(14)
        .candidate(false)
        .zookeeper("zk://ann:s3cr3t@h:15/p")
        .listen("l:16")
        .data_dir("d")
        .advertise("a:2")
        .client_address("c:3")
        .session_timeout(seconds(4))
        .heartbeat_interval(seconds(1))
        .election_timeout(seconds(5))
        .poll_interval(seconds(7))
        .segment_bytes(8 << 10)
        .segments_in_flight(9)
        .proposals_in_flight(10)
        .proposal_bytes_in_flight(11 << 20)
        .reads_in_flight(12)
        .log_cache_bytes(13)
        .disk_sync(DiskSync::BeforeAcknowledging);
    let configured = Node::builder(1).candidate(false).configure(|defaults| *defaults = config);
    assert_eq!(as_released(builder.clone().keeper("zk://k:1/p")), as_released(builder.clone().zookeeper("zk://k:1/p")));
    assert_eq!(as_released(builder), as_released(configured));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_way_to_create_a_group_keeps_its_level_and_label() -> TestResult {
    let cluster = Cluster::empty().await;
    let zk = cluster.url.clone();
    let (node, admin) =
        (Node::open(NodeConfig::new(1, &zk, "127.0.0.1:0", cluster.dir(1))).await?, cluster.admin().await?);
    assert_eq!(node.bootstrap("node", &[1]).await?, Bootstrapped::Created);
    assert_eq!(node.join_typed("node", Sum::default()).await?.group().name(), "node");
    assert_eq!(bequest::bootstrap(&zk, "node", &[1], default_limits()).await?, Bootstrapped::AlreadyThere);
    assert!(matches!(node.bootstrap("node", &[2]).await, Err(BootstrapError::OtherVoters { .. })));
    let limits = Limits { wal_bytes: 32 << 20, ..default_limits() };
    node.bootstrap_with("limited", &[1], limits.clone()).await?;
    admin.create_group("admin", &[1], limits.clone()).await?;
    admin.create_group_with_api("admin-labelled", &[1], limits.clone(), "ledger").await?;
    etcd::create_group(&zk, "etcd", &[1], limits.clone()).await?;
    bequest::bootstrap(&zk, "first", &[1], limits.clone()).await?;
    admin::create_group(&zk, "plain", &[1], limits.clone()).await?;
    admin::create_group_with_api(&zk, "labelled", &[1], limits.clone(), "ledger").await?;
    for (name, level, api) in [
        ("node", 1, None),
        ("limited", 1, None),
        ("admin", 2, None),
        ("admin-labelled", 2, Some("ledger")),
        ("etcd", 2, Some("etcd")),
        ("first", 1, None),
        ("plain", 2, None),
        ("labelled", 2, Some("ledger")),
    ] {
        let found = admin.group(name).await?;
        assert_eq!((found.level, found.api.as_deref()), (level, api), "{name}");
        assert_eq!(found.limits, if name == "node" { default_limits() } else { limits.clone() }, "{name}");
        let same = api.into_iter().fold(GroupBuilder::new(name, &[1]).level(level), GroupBuilder::api);
        assert_eq!(admin.create(same).await?, Bootstrapped::AlreadyThere, "{name}");
    }

    within(node.join_key_value("plain").await?.client().election().leadership()).await?;
    let leader = LeaderDetector::with_session_timeout(&zk, "plain", TIMEOUT / 2)?.next().await?;
    assert_eq!(leader.map(|leader| leader.node.0), Some(1));
    let findings = doctor_with_read_limit(&zk, Some("plain"), 1).await?.findings;
    assert!(findings.iter().any(|it| it.check == "rebirth" && it.severity == Severity::Ok), "{findings:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_shows_the_status_of_its_group_through_a_resignation_and_a_shutdown() -> TestResult {
    let cluster = Cluster::start_with(group_of(&[1, 2]).level(1)).await?;
    let (one, two) = cluster.counters().await?;
    let (first, second) = (&one.client, &two.client);
    let index = second.propose("a").await?.index;
    let status = within(second.wait_for_status(|it| it.is_fully_linked() && it.applied_index >= index)).await;
    let (status, old) = (status.ok_or("the node runs")?, two.group().status());
    assert_eq!((status.role, old.role), (ReplicaRole::Follower, Role::Follower));
    assert_eq!((status.term, status.serving_leader()), (old.term, old.leader.as_ref()));
    assert_eq!((status.level, &status.limits), (two.group().level(), &two.group().limits()));
    assert!(status.is_healthy() && !status.is_serving_leader() && status.commit_index >= index, "{status:?}");
    assert!(second.read_stale("").await?.0 >= index);

    let refused = second.election().resign().await;
    assert_eq!(refused, Err(ElectionError::NotLeader { leader: old.leader }));
    assert_eq!(two.group().hand_over().await, Err(HandOverError::NotLeader));
    first.election().resign().await?;
    let status = within(second.wait_for_status(|it| it.is_serving_leader() && it.failovers == 1)).await;
    assert!(status.is_some_and(|status| status.term > old.term));

    one.node.shutdown().await?;
    assert_eq!(within(first.wait_for_status(|_| false)).await, None);
    assert_eq!((first.status().role, first.status().stopped), (ReplicaRole::Stopped, None));
    Ok(())
}

#[tokio::test]
async fn limits_that_no_group_could_live_with_are_refused() {
    let usual = default_limits;
    for (limits, told) in [
        (Limits { wal_bytes: u64::MAX, ..usual() }, "wal_bytes=18446744073709551615; 65536 to 1099511627776"),
        (Limits { wal_segments: 0, ..usual() }, "wal_segments=0; 100 to"),
        (Limits { state_bytes: 0, ..usual() }, "state_bytes=0; 1 to"),
        (Limits { state_bytes: 8 << 30, ..usual() }, "state_bytes=8589934592; 1 to 1073741824"),
    ] {
        // No ZooKeeper is asked.
        let (url, _reserved) = unresponsive();
        let error = bequest::bootstrap(&url, "orders", &[1, 2], limits).await.expect_err("refused");
        assert!(error.to_string().contains(told), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_serves_sessions_only_on_the_leader_and_reports_a_transfer_and_a_stall() -> TestResult {
    let cluster = Cluster::start_with(group_of(&[1, 2]).level(1)).await?;
    let (one, two) = cluster.counters().await?;
    let (first, second) = (one.group(), two.group());
    let (mut changes, session) = (second.changes(0), first.open_session().await?);
    let request = session.request("ab")?;
    assert_eq!([request.send().await?, request.send().await?], ["2"; 2]);
    assert!(matches!(request.send_to(second).await, Err(ProposeError::NotLeader { .. })));
    let change = within(changes.next()).await?;
    assert_eq!([second.read_stale("").await?.1, change.answer], ["2"; 2]);

    first.hand_over().await?;
    let status = within(second.watch_status().wait_for(|status| status.role == Role::Leader)).await;
    assert!(status.is_some_and(|status| status.successions == 1 && status.last > change.index));
    within(second.election().leadership()).await?;
    let numbers = SessionRequest { session: session.id(), sequence: 1, lowest_open: 1 };
    assert_eq!([request.send_to(second).await?, second.propose_in_session(numbers, "ab").await?], ["2"; 2]);
    let resumed = second.resume_session(session.id(), session.next_sequence());
    assert_eq!(resumed.propose(vec![0; second.proposal_bytes_max()]).await?, (2 + PROPOSAL_BYTES_MAX).to_string());
    assert_eq!(second.resume_session(1, 1).propose("").await, Err(ProposeError::SessionGone { session: 1 }));

    let health = await_health(first, ReasonCode::Ok).await;
    assert!(health.is_healthy() && !health.is_serving_leader() && health.status.mode == Mode::Full, "{health:?}");
    let _blocked = block_raft_thread(&one.client);
    assert!(!await_health(first, ReasonCode::CoreStalled).await.is_healthy());
    assert_eq!((first.status().mode, first.store_status()), (Mode::Recovering, None));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_reports_its_size_and_store_and_a_node_its_bad_frames() -> TestResult {
    let cluster = Cluster::empty().await;
    let url = format!("file://{}/store", cluster.scratch.path().display());
    cluster.create(group_of(&[1]).snapshot_store(&url).limits(Limits { state_bytes: 10, ..default_limits() })).await?;
    let node = cluster.open(1).await?;
    let group = node.join_key_value(GROUP).await?;
    group.client().propose(KvCommand::put("key", "value")).await?;
    let health = await_health(&group, ReasonCode::StateNearlyFull).await;
    assert_eq!((health.state_bytes, health.state_bytes_limit, health.is_serving_leader()), (Some(8), 10, true));
    let store = eventually("the store's status", async || group.store_status().ok_or("none")).await;
    assert_eq!((&store.url, group.level()), (&url, 2));
    assert_eq!(node.monitor().overview().groups.remove(0).health.store.map(|store| store.url), Some(url));

    for bytes in [b"GET / HTTP/1.1\r\n\r\n".as_slice(), &[0xff; 4096], &[0; 4096]] {
        let mut stranger = tokio::net::TcpStream::connect(node.peer_address()).await?;
        stranger.write_all(bytes).await?;
        let closed = within(stranger.read(&mut [0; 16])).await;
        assert!(matches!(closed, Ok(0) | Err(_)), "{closed:?}");
    }
    assert_eq!((node.peer_counters().bad_frames, node.monitor().overview().peers.bad_frames), (3, 3));
    group.client().propose(KvCommand::put("key", "later")).await?;
    node.shutdown().await?;
    assert_eq!((group.health().reason_code, group.status().role), (ReasonCode::Stopped, Role::Stopped));
    Ok(())
}
