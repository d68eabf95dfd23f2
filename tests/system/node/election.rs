//! Leader election for services.

use bequest::election::ElectionError;
use bequest::{NodeId, ProposeError};

use crate::support::TestResult;
use crate::support::embedded::{Cluster, Replica, await_status, group_of, leads, within};
use crate::support::stalls::{SHORT, block_commits, block_raft_thread, stays_pending};

#[tokio::test(flavor = "multi_thread")]
async fn only_candidates_lead_and_fencing_tokens_rise() -> TestResult {
    let cluster = Cluster::start().await?;
    let one = Replica::counter(cluster.builder(1).candidate(false)).await?;
    let two = Replica::counter(cluster.builder(2).candidate(false)).await?;
    assert!(stays_pending(one.client.election().leadership()).await);
    assert_eq!((one.client.election().leader(), one.client.status().failovers), (None, 0));
    let mut last_index = 0;
    for (active, standby) in [(&two, &one), (&one, &two), (&one, &two)] {
        let election = active.client.election();
        election.enter().await?;
        let leadership = within(election.leadership()).await?;
        assert_eq!(election.leader().map(|leader| leader.node.0), Some(active.node.id()));
        assert!(leadership.token() > last_index);
        last_index = standby.client.propose("x").await?.index;
        assert!(leadership.token() < last_index && stays_pending(leadership.lost()).await);
        assert_eq!(election.leadership().await?.token(), leadership.token());
        election.leave().await?;
        assert!(leadership.is_lost());
    }

    drop((one, two));
    std::fs::remove_dir_all(cluster.dir(1))?;
    let one = Replica::counter(cluster.builder(1)).await?;
    let leadership = within(one.client.election().leadership()).await?;
    assert!(leadership.token() > last_index);
    one.node.shutdown().await?;
    within(leadership.lost()).await;
    assert_eq!(one.client.election().leadership().await.err(), Some(ElectionError::ShutDown));
    assert_eq!(one.client.election().enter().await, Err(ElectionError::ShutDown));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_waits_for_the_state_machine_and_ends_with_a_crash_a_stall_or_a_stop() -> TestResult {
    let cluster = Cluster::start().await?;
    let (one, two) = cluster.counters().await?;
    let (old, election) = (one.client.election().leadership().await?, two.client.election());
    let blocked = block_commits(&two.machine);
    one.client.propose("abc").await?;
    drop(one);
    within(old.lost()).await;
    leads(&two.client).await;
    assert!(stays_pending(election.leadership()).await);
    drop(blocked);
    let first = within(election.leadership()).await?;
    assert!(first.token() > old.token());
    assert_eq!(two.client.read_stale("").await?.1, "3");

    let blocked = block_raft_thread(&two.client);
    assert_eq!(within(two.client.clone().with_timeout(SHORT).propose("x")).await, Err(ProposeError::Unknown));
    within(first.lost()).await;
    drop(blocked);
    let second = within(election.leadership()).await?;
    assert!(first.is_lost() && second.token() >= first.token());

    // A poisoned disk makes the next commit panic.
    let counter = two.machine.clone();
    let poison = std::thread::spawn(move || {
        let _disk = counter.disk();
        panic!("poisoning the disk");
    });
    poison.join().expect_err("a panic");
    assert_eq!(two.client.propose("x").await, Err(ProposeError::Unknown));
    within(second.lost()).await;
    assert!(matches!(within(election.leadership()).await, Err(ElectionError::Stopped(_))));
    assert!(matches!(election.members().await, Err(ElectionError::Stopped(_))));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_goes_to_the_chosen_member_or_says_why_not() -> TestResult {
    let cluster = Cluster::start_with(group_of(&[1, 2, 3])).await?;
    let (one, two) = cluster.counters().await?;
    let election = one.client.election();
    let members = election.members().await?;
    let flags: Vec<_> = members.iter().map(|member| (member.node.0, member.is_alive, member.is_leader)).collect();
    assert_eq!(flags, [(1, true, true), (2, true, false), (3, false, false)]);
    assert_eq!(members[2].addresses, None);
    assert_eq!(election.transfer_to(1).await, Ok(()));
    assert_eq!(election.transfer_to(3).await, Err(ElectionError::Unreachable { node: 3 }));
    assert_eq!(election.transfer_to(4).await, Err(ElectionError::NotAMember { node: 4, members: vec![1, 2, 3] }));
    assert!(matches!(two.client.election().transfer_to(2).await, Err(ElectionError::NotLeader { .. })));
    two.client.election().leave().await?;
    assert_eq!(election.transfer_to(2).await, Err(ElectionError::NotElected { node: 2, leader: 1 }));
    two.client.election().enter().await?;
    within(election.leadership()).await?;

    let three = Replica::counter(cluster.builder(3).client_address("three")).await?;
    for (from, to) in [(&one, &three), (&three, &one), (&one, &two), (&two, &one)] {
        to.client.read("").await?;
        from.client.election().transfer_to(to.node.id()).await?;
        assert_eq!(from.client.election().leader().map(|leader| leader.node), Some(NodeId(to.node.id())));
        within(to.client.election().leadership()).await?;
    }
    drop(three);
    await_status(&one.client, "the lost link", |it| it.serving_leader().is_some() && !it.is_fully_linked()).await;
    let dead = election.members().await?.remove(2);
    assert_eq!(
        (dead.is_alive, dead.addresses),
        (false, Some(bequest::Addresses { peer: cluster.peer_address(3).to_string(), client: "three".into() }))
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a minute of races"]
async fn a_transfer_is_answered_if_its_target_withdraws_at_the_same_time() -> TestResult {
    let cluster = Cluster::start_with(group_of(&[1, 2])).await?;
    let (one, two) = cluster.counters().await?;
    let (leader, target) = (one.client.election(), two.client.election());
    for _ in 0..12 {
        let withdraw = async { target.members().await.and(target.leave().await) };
        let (withdrawn, transferred) = tokio::join!(withdraw, leader.transfer_to(2));
        withdrawn?;
        assert!(matches!(transferred, Ok(()) | Err(ElectionError::NotElected { .. })), "{transferred:?}");
        within(leader.leadership()).await?;
        target.enter().await?;
        two.client.read("").await?;
    }
    Ok(())
}
