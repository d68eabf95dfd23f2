//! The test kit with a state machine that has versions, stamps and digests, and with several groups.

use std::hash::{BuildHasher, RandomState};
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use bequest::testkit::{Cluster, ClusterError, Rule, check_state_machine};
use bequest::{ProposeError, Stamp, Typed, TypedClient, TypedStateMachine};
use serde::{Deserialize, Serialize};

use crate::TestResult;
use crate::set::{Defect, Set};
use crate::wait::{eventually, require};

const CORRECT: u8 = 0;
const FORGETS_VERSION: u8 = 1;
const IGNORES_SEED: u8 = 2;
const TRUSTS_STAMP_ORDER: u8 = 3;
const SALTS_DIGEST: u8 = 4;

/// A sum, to which version N adds N times the amount. It supports the versions up to `MAX`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Sum<const MAX: u32, const DEFECT: u8 = CORRECT> {
    total: u64,
    upgrades: u64,
    lottery: u64,
    latest: Duration,
    #[serde(skip)]
    stamp: Option<Stamp>,
    #[serde(skip)]
    unsaved_upgrades: u64,
}

impl<const MAX: u32, const DEFECT: u8> TypedStateMachine for Sum<MAX, DEFECT> {
    type Command = u64;
    type Answer = u64;
    type Query = ();
    type QueryAnswer = (u64, u64, Duration);

    fn apply(&mut self, amount: u64) -> u64 {
        let stamp = self.stamp.take().expect("a stamp precedes each command");
        let time = stamp.time.duration_since(SystemTime::UNIX_EPOCH).expect("after 1970");
        self.lottery ^= match DEFECT {
            IGNORES_SEED => rand::random(),
            TRUSTS_STAMP_ORDER if time < self.latest => RandomState::new().hash_one(time),
            _ => stamp.seed,
        };
        self.latest = self.latest.max(time);
        self.total += amount * (1 + self.upgrades + self.unsaved_upgrades);
        self.total
    }

    fn query(&self, (): ()) -> Self::QueryAnswer {
        (self.total, self.lottery, self.latest)
    }

    fn supported_versions(&self) -> RangeInclusive<u32> {
        1..=MAX
    }

    fn upgrade_to(&mut self, version: u32) {
        *if DEFECT == FORGETS_VERSION { &mut self.unsaved_upgrades } else { &mut self.upgrades } = (version - 1).into();
    }

    fn uses_stamps(&self) -> bool {
        true
    }

    fn set_stamp(&mut self, stamp: Stamp) {
        self.stamp = Some(stamp);
    }

    fn state_digest(&self, index: u64) -> Option<u64> {
        let digest = if DEFECT == SALTS_DIGEST { RandomState::new().hash_one(self.total) } else { self.total };
        index.is_multiple_of(1000).then_some(digest)
    }
}

#[test]
fn the_conformance_check_covers_versions_stamps_and_digests() {
    fn check<const MAX: u32, const DEFECT: u8>() -> Result<(), Rule> {
        let commands = [1, 2, 3].map(|amount| Typed::<Sum<1>>::encode_command(&amount).expect("encodes"));
        let query = Typed::<Sum<1>>::encode_query(&()).expect("encodes");
        let result = check_state_machine(|_| Typed::new(Sum::<MAX, DEFECT>::default()), &commands, &[query]);
        result.map(drop).map_err(|violation| violation.rule)
    }
    assert_eq!(check::<300, CORRECT>(), Ok(()));
    assert_eq!(check::<3, FORGETS_VERSION>(), Err(Rule::Restore));
    assert_eq!(check::<1, IGNORES_SEED>(), Err(Rule::Determinism));
    assert_eq!(check::<1, TRUSTS_STAMP_ORDER>(), Err(Rule::Determinism));
    assert_eq!(check::<1, SALTS_DIGEST>(), Err(Rule::Digest));
    assert_eq!(check::<0, CORRECT>(), Err(Rule::Setup));
    assert_eq!(check::<{ u32::MAX }, CORRECT>(), Err(Rule::Setup));
}

#[tokio::test]
async fn nodes_are_upgraded_one_at_a_time_and_keep_their_release() -> TestResult {
    let mut cluster = Cluster::builder(|_, _| Typed::new(Sum::<1>::default())).start().await?;
    cluster.upgrade(1, |_, _| Typed::new(Sum::<2>::default())).await?;
    cluster.restart(1).await?;
    TypedClient::<Sum<2>>::new(cluster.client(1)?).await?;
    TypedClient::<Sum<1>>::new(cluster.client(2)?).await?;
    assert_eq!(cluster.typed_client(1)?.propose(10).await?.answer, 10);

    cluster.upgrade(2, |_, _| Typed::new(Sum::<2>::default())).await?;
    let client = cluster.typed_client(2)?;
    eventually("version 2", async || require(client.client().status(), |status| status.version == 2)).await;
    assert_eq!(client.propose(10).await?.answer, 30);
    assert_eq!(cluster.typed_client(1)?.read(()).await?, client.read(()).await?);
    Ok(())
}

#[tokio::test]
async fn groups_of_different_types_share_the_nodes_and_are_left_separately() -> TestResult {
    let open_set = |_, dir: &std::path::Path| Set::open(dir, Defect::None);
    let builder = Cluster::builder(open_set).group("other", open_set);
    let mut cluster = builder.group("sum", |_, _| Typed::new(Sum::<1>::default())).start().await?;
    cluster.client(1)?.propose("a").await?;
    cluster.client_in("other", 2)?.propose("b").await?;
    TypedClient::<Sum<1>>::new(cluster.client_in("sum", 1)?).await?.propose(5).await?;

    let leader = cluster.leader_in("other").await?;
    cluster.node(leader)?.leave("other").await?;
    let refused = cluster.client_in("other", leader)?.propose("c").await;
    assert!(matches!(refused, Err(ProposeError::Stopped(_))), "{refused:?}");
    assert_eq!(cluster.leader_in("other").await?, 3 - leader);
    assert_eq!(cluster.client(leader)?.read("").await?, "a");
    cluster.rejoin("other", leader).await?;
    assert_eq!(cluster.client_in("other", leader)?.read("").await?, "b");

    cluster.upgrade_in("sum", 1, |_, _| Typed::new(Sum::<2>::default())).await?;
    assert_eq!(TypedClient::<Sum<2>>::new(cluster.client_in("sum", 1)?).await?.read(()).await?.0, 5);
    assert_eq!(cluster.client(1)?.read("").await?, "a");
    assert!(matches!(cluster.leader_in("absent").await, Err(ClusterError::NoSuchGroup(name)) if name == "absent"));
    Ok(())
}
