//! Leader election for services.

use bequest::{default_limits, ElectionError, NodeId, ProposeError};

use crate::node::pair::{block_raft_thread, pair, stays_pending, within, Replica, SHORT};
use crate::node::world::{leads, TestResult, World};

#[tokio::test(flavor = "multi_thread")]
async fn only_candidates_lead_and_fencing_tokens_rise() -> TestResult {
    let world = World::start().await?;
    world.bootstrap().await?;
    let one = Replica::start(world.builder(1).candidate(false)).await?;
    let two = Replica::start(world.builder(2).candidate(false)).await?;
    assert!(stays_pending(one.group.election().leadership()).await);
    assert_eq!((one.group.election().leader(), one.group.status().successions), (None, 0));
    let mut last_index = 0;
    for (active, standby) in [(&two, &one), (&one, &two), (&one, &two)] {
        let election = active.group.election();
        election.enter().await?;
        let leadership = within(election.leadership()).await?;
        assert_eq!(election.leader().map(|leader| leader.node.0), Some(active.node.id()));
        assert!(leadership.token() > last_index);
        last_index = standby.client().propose("x").await?.index;
        assert!(leadership.token() < last_index && stays_pending(leadership.lost()).await);
        assert_eq!(election.leadership().await?.token(), leadership.token());
        election.leave().await?;
        assert!(leadership.is_lost());
    }

    drop((one, two));
    std::fs::remove_dir_all(world.dir(1))?;
    let one = Replica::start(world.builder(1)).await?;
    let leadership = within(one.group.election().leadership()).await?;
    assert!(leadership.token() > last_index);
    one.node.shutdown().await?;
    within(leadership.lost()).await;
    assert_eq!(one.group.election().leadership().await.err(), Some(ElectionError::ShutDown));
    assert_eq!(one.group.election().enter().await, Err(ElectionError::ShutDown));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_waits_for_the_state_machine_and_ends_with_a_crash_a_stall_or_a_stop() -> TestResult {
    let world = World::start().await?;
    world.bootstrap().await?;
    let (one, two) = pair(&world).await?;
    let (old, election) = (one.group.election().leadership().await?, two.group.election());
    let blocked = two.block_state_machine();
    one.client().propose("abc").await?;
    drop(one);
    within(old.lost()).await;
    leads(&two.group).await;
    assert!(stays_pending(election.leadership()).await);
    drop(blocked);
    let first = within(election.leadership()).await?;
    assert!(first.token() > old.token());
    assert_eq!(two.group.read_stale("").await?.1, "3");

    let blocked = block_raft_thread(&two.group);
    assert_eq!(within(two.client().with_timeout(SHORT).propose("x")).await, Err(ProposeError::Unknown));
    within(first.lost()).await;
    drop(blocked);
    let second = within(election.leadership()).await?;
    assert!(first.is_lost() && second.token() >= first.token());

    // A poisoned disk makes the next commit panic.
    let counter = two.counter.clone();
    let poison = std::thread::spawn(move || {
        let _disk = counter.disk();
        panic!("poisoning the disk");
    });
    poison.join().expect_err("a panic");
    assert_eq!(two.client().propose("x").await, Err(ProposeError::Unknown));
    within(second.lost()).await;
    assert!(matches!(within(election.leadership()).await, Err(ElectionError::Stopped(_))));
    assert!(matches!(election.members().await, Err(ElectionError::Stopped(_))));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_goes_to_the_chosen_member_or_says_why_not() -> TestResult {
    let world = World::start().await?;
    bequest::bootstrap(&world.address(), "orders", &[1, 2, 3], default_limits()).await?;
    let (one, two) = pair(&world).await?;
    let election = one.group.election();
    let members = election.members().await?;
    let flags: Vec<_> = members.iter().map(|member| (member.node.0, member.is_alive, member.is_leader)).collect();
    assert_eq!(flags, [(1, true, true), (2, true, false), (3, false, false)]);
    assert_eq!(members[2].addresses, None);
    assert_eq!(election.transfer_to(1).await, Ok(()));
    assert_eq!(election.transfer_to(3).await, Err(ElectionError::Unreachable { node: 3 }));
    assert_eq!(election.transfer_to(4).await, Err(ElectionError::NotAMember { node: 4, members: vec![1, 2, 3] }));
    assert!(matches!(two.group.election().transfer_to(2).await, Err(ElectionError::NotLeader { .. })));
    two.group.election().leave().await?;
    assert_eq!(election.transfer_to(2).await, Err(ElectionError::NotElected { node: 2, leader: 1 }));
    two.group.election().enter().await?;

    let address = format!("127.0.0.1:{}", bequest_harness::free_port([127, 0, 0, 1].into())?);
    let builder = bequest::Node::builder(3).keeper(world.address()).listen(&address).data_dir(world.dir(3));
    let three = Replica::start(builder.client_address("three")).await?;
    for (from, to) in [(&one, &three), (&three, &one), (&one, &two), (&two, &one)] {
        to.client().read("").await?;
        from.group.election().transfer_to(to.node.id()).await?;
        assert_eq!(from.group.election().leader().map(|leader| leader.node), Some(NodeId(to.node.id())));
        within(to.group.election().leadership()).await?;
    }
    drop(three);
    within(one.group.watch_status().wait_for(|status| status.mode == bequest::Mode::Solo)).await;
    let dead = election.members().await?.remove(2);
    assert_eq!(
        (dead.is_alive, dead.addresses),
        (false, Some(bequest::Addresses { peer: address, client: "three".into() }))
    );
    Ok(())
}
