//! Superseded calls agree with those that replace them. The other tests use many of the superseded ones as well.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use bequest::admin::{self, Bootstrapped, GroupBuilder};
use bequest::config::DiskSync;
use bequest::election::{ElectionError, LeaderDetector};
use bequest::limits::default_limits;
use bequest::monitor::{doctor_with_read_limit, Severity};
use bequest::{Admin, HandOverError, Node, NodeConfig, ReplicaRole, Role};

use crate::node::pair::{pair, within};
use crate::node::world::{TestResult, World, LIMIT};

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
    assert_eq!(as_released(builder), as_released(configured));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_way_to_create_a_group_keeps_its_level_and_label() -> TestResult {
    let world = World::start().await?;
    let zk = world.address();
    let (node, admin) =
        (Node::open(NodeConfig::new(1, &zk, "127.0.0.1:0", world.dir(1))).await?, Admin::connect(&zk).await?);
    node.bootstrap("node", &[1]).await?;
    bequest::bootstrap(&zk, "first", &[1], default_limits()).await?;
    admin::create_group(&zk, "plain", &[1], default_limits()).await?;
    admin::create_group_with_api(&zk, "labelled", &[1], default_limits(), "ledger").await?;
    for (name, level, api) in
        [("node", 1, None), ("first", 1, None), ("plain", 2, None), ("labelled", 2, Some("ledger"))]
    {
        let found = admin.group(name).await?;
        assert_eq!((found.level, found.api.as_deref()), (level, api), "{name}");
        let same = api.into_iter().fold(GroupBuilder::new(name, &[1]).level(level), GroupBuilder::api);
        assert_eq!(admin.create(same).await?, Bootstrapped::AlreadyThere, "{name}");
    }

    within(node.join_key_value("plain").await?.client().election().leadership()).await?;
    let leader = LeaderDetector::with_session_timeout(&zk, "plain", LIMIT)?.next().await?;
    assert_eq!(leader.map(|leader| leader.node.0), Some(1));
    let findings = doctor_with_read_limit(&zk, Some("plain"), 1).await?.findings;
    assert!(findings.iter().any(|it| it.check == "rebirth" && it.severity == Severity::Ok), "{findings:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_shows_the_status_of_its_group_through_a_resignation_and_a_shutdown() -> TestResult {
    let world = World::start().await?;
    world.bootstrap().await?;
    let (one, two) = pair(&world).await?;
    let (first, second) = (one.client(), two.client());
    let index = second.propose("a").await?.index;
    let status = within(second.wait_for_status(|it| it.is_fully_linked() && it.applied_index >= index)).await;
    let (status, old) = (status.ok_or("the node runs")?, two.group.status());
    assert_eq!((status.role, old.role), (ReplicaRole::Follower, Role::Follower));
    assert_eq!((status.term, status.serving_leader()), (old.term, old.leader.as_ref()));
    assert_eq!((status.level, &status.limits), (two.group.level(), &two.group.limits()));
    assert!(status.is_healthy() && !status.is_serving_leader() && status.commit_index >= index, "{status:?}");
    assert!(second.read_stale("").await?.0 >= index);

    let refused = second.election().resign().await;
    assert_eq!(refused, Err(ElectionError::NotLeader { leader: old.leader }));
    assert_eq!(two.group.hand_over().await, Err(HandOverError::NotLeader));
    first.election().resign().await?;
    let status = within(second.wait_for_status(|it| it.is_serving_leader() && it.failovers == 1)).await;
    assert!(status.is_some_and(|status| status.term > old.term));

    one.node.shutdown().await?;
    assert_eq!(within(first.wait_for_status(|_| false)).await, None);
    assert_eq!((first.status().role, first.status().stopped), (ReplicaRole::Stopped, None));
    Ok(())
}
