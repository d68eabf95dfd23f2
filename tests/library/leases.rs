//! Group time, through a typed state machine with leases.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bequest::backup::{BackupJob, RestoreJob};
use bequest::testkit::{Cluster, Rule, check_state_machine};
use bequest::{Typed, TypedClient, TypedStateMachine};
use serde::{Deserialize, Serialize};

use crate::TestResult;
use crate::wait::{eventually, require};

const CORRECT: u8 = 0;
const FORGETS_USES_TIME: u8 = 1;
const FORGETS_DEADLINE: u8 = 2;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Leases<const DEFECT: u8 = CORRECT> {
    expiries: BTreeMap<String, Duration>,
    /// The library repeats the time before each command, so it need not be stored.
    #[serde(skip)]
    now: Duration,
    #[serde(skip)]
    has_granted: bool,
}

impl<const DEFECT: u8> TypedStateMachine for Leases<DEFECT> {
    type Command = (String, Duration);
    /// The group time of the grant.
    type Answer = Duration;
    type Query = ();
    type QueryAnswer = Vec<String>;

    fn apply(&mut self, (name, ttl): Self::Command) -> Duration {
        self.has_granted = true;
        self.expiries.insert(name, self.now + ttl);
        self.now
    }

    fn query(&self, (): ()) -> Vec<String> {
        self.expiries.keys().cloned().collect()
    }

    fn uses_time(&self) -> bool {
        DEFECT != FORGETS_USES_TIME
    }

    fn advance_time(&mut self, now: Duration) {
        self.now = now;
        self.expiries.retain(|_, expiry| *expiry > now);
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.expiries.values().min().copied().filter(|_| DEFECT != FORGETS_DEADLINE || self.has_granted)
    }

    fn writes_lost(&mut self, index: u64) {
        self.expiries.insert(format!("epoch {}", index >> 52), self.now + Duration::from_secs(3_600));
    }
}

fn lease(name: &str, millis: u64) -> (String, Duration) {
    (name.to_owned(), Duration::from_millis(millis))
}

async fn is_gone(client: &TypedClient<Leases>, name: &str) -> bool {
    client.read(()).await.is_ok_and(|names| names.iter().all(|live| live != name))
}

async fn start() -> Result<Cluster<Typed<Leases>>, bequest::testkit::ClusterError> {
    Cluster::builder(|_, _| Typed::new(Leases::default())).start().await
}

#[test]
fn the_conformance_check_covers_time() {
    fn check<const DEFECT: u8>() -> Result<(), Rule> {
        let commands = [lease("a", 15), lease("b", 5000), lease("c", 0), lease("d", 60_000), lease("b", 7000)];
        let commands = commands.map(|command| Typed::<Leases>::encode_command(&command).expect("encodes"));
        let query = Typed::<Leases>::encode_query(&()).expect("encodes");
        let result = check_state_machine(|_| Typed::new(Leases::<DEFECT>::default()), &commands, &[query]);
        result.map(drop).map_err(|violation| violation.rule)
    }
    assert_eq!(check::<CORRECT>(), Ok(()));
    assert_eq!(check::<FORGETS_USES_TIME>(), Err(Rule::Time));
    assert_eq!(check::<FORGETS_DEADLINE>(), Err(Rule::Time));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_expires_but_never_early_and_then_the_group_is_silent() -> TestResult {
    let cluster = start().await?;
    for node in [1, 2] {
        let (client, proposed) = (cluster.typed_client(node)?, Instant::now());
        client.propose(lease("a", 300)).await?;
        eventually("the expiry", async || require(is_gone(&client, "a").await, |gone| *gone)).await;
        assert!(proposed.elapsed() >= Duration::from_millis(300), "{:?}", proposed.elapsed());

        let replica = client.client();
        let applied = || async { replica.read_stale(Typed::<Leases>::encode_query(&()).expect("encodes")).await };
        let (term, before) = (replica.status().term, applied().await?);
        tokio::time::sleep(Duration::from_millis(700)).await;
        let after = applied().await?;
        // On a loaded host a failover may append its own entry, which the status shows a little later.
        if after != before {
            eventually("the failover that wrote", async || require(replica.status(), |status| status.term > term))
                .await;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn constant_failovers_do_not_keep_a_lease_alive() -> TestResult {
    let cluster = start().await?;
    let (client, proposed) = (cluster.typed_client(1)?, Instant::now());
    client.propose(lease("a", 600)).await?;
    let fail_over = async || {
        tokio::time::sleep(Duration::from_millis(40)).await;
        let leader = cluster.leader().await.expect("a leader");
        // It may have lost the leadership already.
        let _ = cluster.client(leader).expect("running").election().resign().await;
        require(is_gone(&client, "a").await, |gone| *gone)
    };
    eventually("the expiry", fail_over).await;
    assert!(proposed.elapsed() >= Duration::from_millis(600), "{:?}", proposed.elapsed());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn time_and_leases_survive_the_loss_of_both_disks() -> TestResult {
    let limits = bequest::Limits { wal_bytes: 64 << 10, ..bequest::limits::default_limits() };
    let mut cluster = Cluster::builder(|_, _| Typed::new(Leases::<CORRECT>::default())).limits(limits).start().await?;
    let (client, began) = (cluster.typed_client(1)?, Instant::now());
    client.propose(lease("long", 3_600_000)).await?;
    let mut before = Duration::ZERO;
    // More than the WAL holds, so the first ticks are only in a snapshot.
    for _ in 0..30 {
        before = client.propose(lease(&"x".repeat(4000), 300)).await?.answer;
    }
    cluster.wipe(1).await?;
    cluster.wipe(2).await?;
    cluster.restart(2).await?;
    let client = cluster.typed_client(2)?;
    let names = async || client.read(()).await.map_err(|error| error.to_string());
    eventually("only the long lease", async || require(names().await?, |names| *names == ["long"])).await;
    let after = client.propose(lease("b", 1)).await?.answer;
    assert!(before + Duration::from_millis(300) <= after && after <= began.elapsed(), "{before:?} {after:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn both_replicas_of_a_restored_group_learn_of_lost_writes() -> TestResult {
    let mut cluster = start().await?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("backup");
    let admin = cluster.admin();
    cluster.typed_client(1)?.propose(lease("kept", 3_600_000)).await?;
    let uuid = BackupJob::new(cluster.group_name(), &file).run(&admin).await?.uuid;
    cluster.typed_client(1)?.propose(lease("lost", 3_600_000)).await?;
    cluster.wipe(1).await?;
    cluster.wipe(2).await?;
    admin.delete_group(cluster.group_name(), uuid).await?;
    RestoreJob::new(&file, 7).run(&admin).await?;
    for node in [1, 2] {
        cluster.restart(node).await?;
        assert_eq!(cluster.typed_client(node)?.read(()).await?, ["epoch 7", "kept"]);
    }
    Ok(())
}
