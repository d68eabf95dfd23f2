//! Lives and deaths of two nodes.

use bequest::admin::{BootstrapError, Bootstrapped, GroupBuilder};
use bequest::{JoinError, ProposeError};
use bequest_storage::{KvCommand, KvQuery, Options, Store};
use futures::future::join_all;
use prost::Message;

use crate::support::TestResult;
use crate::support::counter::Counter;
use crate::support::embedded::{Cluster, Replica, caught_up, group_of, leads};
use crate::support::leader::{decode_value, get, put};

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_node_of_two_serves_and_its_successor_has_everything() -> TestResult {
    let cluster = Cluster::start().await?;
    let (one, client) = cluster.lead(1).await?;
    for number in 0..100 {
        put(&client, &format!("k{number}"), "one").await?;
    }
    assert_eq!(get(&client, "k99").await?, Some("one".into()));
    // As by a crash: no handing over.
    drop(client);
    drop(one);

    let (two, client) = cluster.lead(2).await?;
    for number in 0..100 {
        assert_eq!(get(&client, &format!("k{number}")).await?, Some("one".into()), "k{number}");
    }
    two.shutdown().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_shuts_down_closes_its_session() -> TestResult {
    let cluster = Cluster::start().await?;
    let (one, _) = cluster.lead(1).await?;
    let zk = cluster.zookeeper_client().await?;
    let live = "/nodes/00000000000000000001/live";
    assert!(zk.check_stat(live).await?.is_some(), "it lives");
    one.shutdown().await?;
    // Without that it would be there until the session expires, in seconds. This client's server is the node's.
    assert_eq!(zk.check_stat(live).await?, None);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_shuts_down_leaves_no_write_unknown() -> TestResult {
    let cluster = Cluster::start().await?;
    let (one, Replica { node, client, .. }) = cluster.counters().await?;
    let writers = join_all((0..20).map(|_| async {
        let mut acknowledged = 0u64;
        loop {
            match client.propose("x").await {
                Ok(_) => acknowledged += 1,
                Err(error) => return (acknowledged, error),
            }
        }
    }));
    let (results, stopped) = tokio::join!(writers, async {
        client.propose("").await.expect("a write");
        node.shutdown().await
    });
    stopped?;
    assert!(results.iter().all(|(_, error)| *error == ProposeError::ShuttingDown), "{results:?}");
    let acknowledged: u64 = results.iter().map(|(count, _)| count).sum();
    assert_eq!(one.client.read("").await?, acknowledged.to_string());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_takes_over_when_the_leader_dies_and_catches_the_dead_one_up_later() -> TestResult {
    let cluster = Cluster::start().await?;
    let (one, first) = cluster.lead(1).await?;
    let (two, second) = cluster.join(2).await?;
    for number in 0..100 {
        put(&first, &format!("k{number}"), "one").await?;
    }
    let refused = put(&second, "k", "v").await.expect_err("a follower does not accept proposals");
    match refused {
        ProposeError::NotLeader { leader: Some(leader) } => assert_eq!(leader.node.0, 1),
        other => panic!("{other}"),
    }
    let began = std::time::Instant::now();
    drop((first, one));
    leads(&second).await;
    eprintln!("took over after {:?}: {:?}", began.elapsed(), second.status().last_failover);
    put(&second, "k0", "two").await?;
    assert_eq!(get(&second, "k99").await?, Some("one".into()));

    let (one, first) = cluster.join(1).await?;
    caught_up(&first, &second).await;
    let (_, answer) = first.read_stale(KvQuery::get("k0").encode_to_vec()).await?;
    assert_eq!(decode_value(answer)?, Some("two".into()));

    second.election().resign().await?;
    leads(&first).await;
    put(&first, "k0", "three").await?;
    two.shutdown().await?;
    one.shutdown().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_s_request_takes_effect_once_also_when_retried_on_another_node() -> TestResult {
    let cluster = Cluster::start().await?;
    let (one, first) = cluster.lead(1).await?;
    let session = first.open_session().await?;
    let request = session.request(KvCommand::compare_and_set("k", None, Some("mine".into())).encode_to_vec())?;
    let answer = request.send().await?;
    assert_eq!(request.send().await?, answer, "the first answer again");
    let (two, second) = cluster.join(2).await?;
    drop((first, one));
    leads(&second).await;
    assert_eq!(request.send_to(second.group()).await?, answer, "also from the heir");
    let elsewhere = second.resume_session(session.id(), session.next_sequence());
    elsewhere.propose(KvCommand::put("k", "next").encode_to_vec()).await?;
    let gone = second.resume_session(1 << 40, 1).propose("").await.expect_err("never opened");
    assert_eq!(gone, ProposeError::SessionGone { session: 1 << 40 });
    two.shutdown().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn joining_creates_nothing_and_bootstrap_twice_changes_nothing() -> TestResult {
    let cluster = Cluster::empty().await;
    let node = cluster.open(1).await?;
    let error = node.join_key_value("orders").await.expect_err("nothing is there");
    assert!(matches!(error, JoinError::Node(bequest::NodeError::NoSuchCluster { .. })), "{error}");
    // Nor does the first one to ask for a group take its name from those who ask when it is there.
    let error = node.join("notes", Counter::default()).await.expect_err("nothing is there");
    assert!(matches!(error, JoinError::Node(bequest::NodeError::NoSuchCluster { .. })), "{error}");
    assert_eq!(cluster.create(group_of(&[1, 2])).await?, Bootstrapped::Created);
    assert_eq!(cluster.create(group_of(&[1, 2])).await?, Bootstrapped::AlreadyThere);
    let error = cluster.admin().await?.create(group_of(&[1])).await.expect_err("other voters");
    assert!(matches!(&error, BootstrapError::OtherVoters { found, .. } if *found == [1, 2]), "{error}");
    let client = node.join_key_value("orders").await?.client();
    leads(&client).await;
    let error = node.join("notes", Counter::default()).await.expect_err("the group is not there yet");
    assert!(matches!(error, JoinError::Group(bequest::GroupError::NoSuchGroup { .. })), "{error}");
    cluster.create(GroupBuilder::new("notes", &[1, 2])).await?;
    leads(&node.join("notes", Counter::default()).await?.client()).await;
    let error = node.join_key_value("orders").await.expect_err("twice");
    assert_eq!(error, JoinError::AlreadyJoined { name: "orders".to_owned() });
    node.shutdown().await?;
    Ok(())
}

// A process that ends next would otherwise tear RocksDB down under their feet, and abort.
#[tokio::test(flavor = "multi_thread")]
async fn the_threads_of_a_dropped_node_have_let_go_of_its_directory() -> TestResult {
    let cluster = Cluster::empty().await;
    for _ in 0..10 {
        let waiting = cluster.open(1).await?;
        drop(waiting);
        drop(Store::open(cluster.dir(1), Options::default())?);
    }
    cluster.create(group_of(&[1, 2])).await?;
    for _ in 0..10 {
        let (node, client) = cluster.join(1).await?;
        drop(node);
        drop(Store::open(cluster.dir(1), Options::default())?);
        drop(client);
    }
    Ok(())
}
