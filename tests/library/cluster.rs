use std::time::Duration;

use bequest::limits::default_limits;
use bequest::testkit::{Cluster, ClusterError, check_state_machine};
use bequest::{Limits, ReadError, Typed};

use crate::set::{Defect, Set};
use crate::sum::Sum;

type Outcome = Result<(), Box<dyn std::error::Error>>;

#[test]
fn a_typed_state_machine_conforms_and_is_volatile() -> Outcome {
    let commands = [Typed::<Sum>::encode_command(&1)?, Typed::<Sum>::encode_command(&2)?];
    let conformance =
        check_state_machine(|_| Typed::new(Sum::default()), &commands, &[Typed::<Sum>::encode_query(&())?])?;
    assert!(!conformance.is_durable);
    Ok(())
}

#[tokio::test]
async fn callers_on_the_survivor_count_exactly_through_leader_kills() -> Outcome {
    let mut cluster = Cluster::builder(|_, _| Typed::new(Sum::default())).start().await?;
    for round in 0..10 {
        let leader = cluster.leader().await?;
        let client = cluster.typed_client(3 - leader)?;
        let count = async {
            for sum in round * 50 + 1..=round * 50 + 50 {
                assert_eq!(client.propose(1).await.expect("no error").answer, sum);
            }
        };
        tokio::join!(count, cluster.kill(leader));
        assert!(matches!(cluster.group(leader), Err(ClusterError::NotRunning(node)) if node == leader));
        cluster.restart(leader).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_new_member_recovers_the_state_after_all_disks_are_wiped() -> Outcome {
    let limits = Limits { wal_bytes: 1 << 20, ..default_limits() };
    let mut cluster = Cluster::builder(|_, dir| Set::open(dir, Defect::None)).limits(limits).start().await?;
    let client = cluster.client(cluster.leader().await?)?;
    // More than the WAL holds, so the beginning is only in snapshots.
    for item in 0..30 {
        client.propose(vec![item; 50_000]).await?;
    }
    cluster.wipe(1).await?;
    cluster.wipe(2).await?;
    cluster.admin().add_member(cluster.group_name(), 3).await?;
    for node in [3, 1] {
        cluster.restart(node).await?;
        assert_eq!(cluster.client(node)?.read("").await?, Vec::from_iter(0..30_u8));
    }
    Ok(())
}

#[tokio::test]
async fn an_isolated_leader_is_replaced_and_serves_no_stale_read() -> Outcome {
    let cluster = Cluster::builder(|_, dir| Set::open(dir, Defect::None)).start().await?;
    let old = cluster.leader().await?;
    cluster.partition(1, 2);
    cluster.partition_from_zookeeper(old);
    assert_eq!(cluster.leader().await?, 3 - old);
    assert_eq!(cluster.client(3 - old)?.propose("a").await?.answer, "added");
    let read = cluster.client(old)?.with_timeout(Duration::from_millis(200)).read("").await;
    assert!(matches!(read, Err(ReadError::NotLeader { .. } | ReadError::Busy { .. })), "{read:?}");
    cluster.heal();
    assert_eq!(cluster.client(old)?.read("").await?, "a");
    Ok(())
}
