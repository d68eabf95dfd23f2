//! Seeded combinations of faults. Three rules must hold:
//!
//! 1. While one replica has the right state, the group keeps it: in that replica, or in a backup that can be restored.
//! 2. When both nodes report `ok`, a failover or a rebirth gives the right state, and no node has hung for long.
//! 3. A backup and restore keeps a divergence and a version hold.
//!
//! In each round, only the *victim's* state goes wrong. The seed fixes the faults, but not the timing.

use std::collections::BTreeSet;
use std::time::Duration;

use bequest::backup::BackupJob;
use bequest::durable::Result;
use bequest::{ReasonCode, ReplicaRole};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{Pair, SECOND};

#[derive(Clone, Copy, Debug)]
enum Fault {
    Slow,
    Hang,
    Corrupt,
    Upgrade,
    Restart,
    /// The node is down while the WAL is trimmed.
    Absence,
    Wipe,
    Transfer,
}

struct Nemesis {
    pair: Pair,
    random: StdRng,
    sent: u64,
    acknowledged: BTreeSet<u64>,
    victim: u64,
    /// The number that the victim has dropped.
    dropped: Option<u64>,
    is_corrupt: bool,
}

impl Nemesis {
    async fn round(&mut self) -> Result<()> {
        use Fault::{Absence, Corrupt, Hang, Restart, Slow, Transfer, Upgrade, Wipe};
        self.disturb(&[Slow, Hang, Corrupt, Corrupt, Upgrade, Upgrade, Restart, Absence, Absence, Wipe, Transfer])
            .await?;
        Box::pin(self.resolve()).await?;
        Box::pin(self.check()).await
    }

    /// The operator holds or releases the version, and after the faults replaces the group with its backup.
    async fn round_with_backup(&mut self) -> Result<()> {
        use Fault::{Absence, Transfer, Upgrade, Wipe};
        let (admin, name) = (self.pair.cluster.admin(), self.pair.cluster.group_name().to_owned());
        let supported = 1 + self.pair.host(1).upgrades.min(self.pair.host(2).upgrades);
        let hold = self.random.random_bool(0.6).then_some(supported);
        println!("hold={hold:?}");
        admin.hold_version(&name, hold).await?;
        self.disturb(&[Upgrade, Upgrade, Upgrade, Absence, Wipe, Transfer]).await?;
        let dir = tempfile::tempdir()?;
        let file = dir.path().join("backup");
        BackupJob::new(&name, &file).run(&admin).await?;
        let restored = Box::pin(self.pair.restore(&file)).await?.ok_or("the state is corrupt")?;
        if let Some(dropped) = self.dropped {
            Box::pin(self.accept(dropped, restored.contains(&dropped))).await?;
        }
        Box::pin(self.check()).await?;
        for status in [1, 2].map(|node| self.pair.status(node)) {
            assert_eq!(status.version_hold, hold, "the restore has changed the hold");
            assert!(hold.is_none_or(|hold| status.version <= hold), "the version has passed the hold: {status:?}");
        }
        Ok(())
    }

    /// Accepts the state that was restored from the backup of a diverged group.
    async fn accept(&mut self, dropped: u64, is_right: bool) -> Result<()> {
        let codes = || [1, 2].map(|node| self.pair.status(node).reason_code);
        let has_settled = async || codes().iter().all(|code| matches!(code, ReasonCode::Ok | ReasonCode::Diverged));
        self.pair.until("the group settles", has_settled).await;
        assert_eq!(codes(), [ReasonCode::Diverged; 2], "I11: the restore hides a divergence: is_right={is_right}");
        let leader = self.pair.cluster.leader().await?;
        self.choose(leader).await;
        self.acknowledged.retain(|number| is_right || *number != dropped);
        Ok(())
    }

    async fn choose(&self, node: u64) {
        println!("node {node} is accepted");
        let (admin, name) = (self.pair.cluster.admin(), self.pair.cluster.group_name());
        self.pair.until("an acceptance", async || admin.accept_state(name, node).await.is_ok()).await;
    }

    /// Injects some of these faults, in half of the calls after a divergence.
    async fn disturb(&mut self, faults: &[Fault]) -> Result<()> {
        (self.victim, self.dropped, self.is_corrupt) = (self.random.random_range(1..=2), None, false);
        if self.random.random_bool(0.5) {
            self.sent += 1;
            println!("node {} drops {}", self.victim, self.sent);
            self.pair.diverge(self.victim, self.sent).await?;
            self.acknowledged.insert(self.sent);
            self.dropped = Some(self.sent);
        }
        for _ in 0..self.random.random_range(2..=5) {
            let (fault, node) = (*faults.choose(&mut self.random).ok_or("no fault")?, self.random.random_range(1..=2));
            println!("{fault:?}: node={node} victim={}", self.victim);
            Box::pin(self.inject(fault, node)).await?;
            let count = self.random.random_range(1..15);
            self.write(3 - node, count).await;
        }
        [1, 2].into_iter().for_each(|node| self.pair.host(node).apply_time = Duration::ZERO);
        self.pair.host(self.victim).corrupts_next = false;
        Ok(())
    }

    async fn inject(&mut self, fault: Fault, node: u64) -> Result<()> {
        match fault {
            Fault::Slow => self.pair.host(node).apply_time = SECOND / 30,
            Fault::Hang => self.hang(node).await?,
            Fault::Corrupt => (self.pair.host(self.victim).corrupts_next, self.is_corrupt) = (true, true),
            Fault::Upgrade => {
                self.pair.host(node).upgrades += 1;
                self.restart(node).await?;
            }
            Fault::Restart => self.restart(node).await?,
            Fault::Absence => {
                self.pair.cluster.kill(node).await;
                self.write(3 - node, 30).await;
                self.restart(node).await?;
            }
            Fault::Wipe => {
                let node = if self.dropped.is_some() { self.victim } else { node };
                self.pair.cluster.wipe(node).await?;
                self.restart(node).await?;
            }
            Fault::Transfer => drop(self.pair.client(3 - node).client().election().transfer_to(node).await),
        }
        Ok(())
    }

    async fn hang(&mut self, node: u64) -> Result<()> {
        self.pair.host(node).commit_hangs = true;
        if self.write(3 - node, 1).await {
            let is_known = async || [1, 2].iter().all(|node| self.pair.status(*node).reason_code != ReasonCode::Ok);
            self.pair.until("no node reports ok", is_known).await;
        }
        self.pair.host(node).commit_hangs = false;
        Ok(())
    }

    /// A diverged state that is also corrupt cannot be saved, so the operator has to discard it.
    async fn restart(&mut self, node: u64) -> Result<()> {
        if let Err(error) = self.pair.cluster.restart(node).await {
            assert!(self.is_unsavable(node) && error.to_string().contains("state away"), "{error}");
            self.pair.cluster.wipe(node).await?;
            self.pair.cluster.restart(node).await?;
        }
        Ok(())
    }

    /// A replica saves its state before the chosen one replaces it, and stops if that state is corrupt.
    async fn discard_if_unsaved(&mut self, node: u64) -> Result<()> {
        if !self.is_unsavable(node) {
            return Ok(());
        }
        let has_settled = async || matches!(self.pair.status(node).reason_code, ReasonCode::Ok | ReasonCode::Stopped);
        self.pair.until("the replica is rebuilt or has stopped", has_settled).await;
        let status = self.pair.status(node);
        if status.reason_code == ReasonCode::Stopped {
            println!("node {node} is discarded");
            assert!(status.reason.contains("state away"), "{}", status.reason);
            self.pair.cluster.wipe(node).await?;
            self.pair.cluster.restart(node).await?;
        }
        Ok(())
    }

    fn is_unsavable(&self, node: u64) -> bool {
        node == self.victim && self.is_corrupt && self.dropped.is_some()
    }

    /// Writes through `node`, or through its peer if only that serves. Returns whether all writes were acknowledged.
    async fn write(&mut self, node: u64, count: usize) -> bool {
        let is_refused = self.pair.status(node).divergence.is_some_and(|divergence| !divergence.serves);
        let node = if is_refused && self.pair.cluster.client(3 - node).is_ok() { 3 - node } else { node };
        for _ in 0..count {
            self.sent += 1;
            if self.pair.client(node).with_timeout(2 * SECOND).propose((self.sent, "x".repeat(3000))).await.is_err() {
                return false;
            }
            self.acknowledged.insert(self.sent);
        }
        true
    }

    /// Follows the runbook after a divergence.
    async fn resolve(&mut self) -> Result<()> {
        let (Some(dropped), wrong, right) = (self.dropped, self.victim, 3 - self.victim) else { return Ok(()) };
        if self.is_unsavable(wrong) && self.pair.read_stale(wrong).await.is_err() {
            self.restart(wrong).await?;
        }
        assert!([1, 2].iter().all(|node| self.pair.status(*node).divergence.is_some()), "the alarm has cleared");
        // A node that does not serve may still be catching up, and may need a snapshot for that.
        let follows = async || matches!(self.pair.status(right).role, ReplicaRole::Leader | ReplicaRole::Follower);
        self.pair.until("the right node has caught up", follows).await;
        let has_applied = async || self.pair.status(right).applied_index >= self.pair.status(wrong).commit_index;
        self.pair.until("it has applied the log", has_applied).await;
        if self.pair.read_stale(right).await?.is_some_and(|numbers| numbers.contains(&dropped)) {
            // A rebuild chooses no side if snapshots have replaced the states, so the operator accepts one too.
            if self.random.random_bool(0.5) {
                println!("node {wrong} is rebuilt: {:?}", self.pair.client(wrong).client().rebuild().await);
            }
            self.choose(right).await;
            return self.discard_if_unsaved(wrong).await;
        }
        println!("the backup of node {right} is restored");
        let restored = self.pair.restore(&self.pair.saved(right, "replaced").await?).await?.ok_or("it is corrupt")?;
        // Later writes were only ever applied to the wrong state.
        self.acknowledged.retain(|number| *number <= dropped || Some(number) <= restored.last());
        Ok(())
    }

    async fn check(&mut self) -> Result<()> {
        self.pair.codes_become([ReasonCode::Ok; 2]).await;
        // A corrupt state that has not been copied is unknown to the library. A rebirth also ends it.
        let state = if self.random.random_bool(0.5) || self.is_corrupt {
            self.pair.rebirth().await?
        } else {
            let leader = self.pair.cluster.leader().await?;
            self.pair.cluster.kill(leader).await;
            self.pair.push(3 - leader, 0).await?;
            let state = self.pair.read(3 - leader).await?;
            self.pair.cluster.restart(leader).await?;
            assert_eq!(self.pair.read(leader).await?, state);
            state
        };
        let numbers = state.ok_or("the state is corrupt")?;
        let distinct = BTreeSet::from_iter(numbers.iter().copied());
        assert_eq!(Vec::from_iter(self.acknowledged.difference(&distinct)), [&0; 0], "acknowledged writes are lost");
        assert_eq!(distinct.len(), numbers.len(), "a write was applied twice");
        self.pair.codes_become([ReasonCode::Ok; 2]).await;
        Ok(())
    }
}

async fn run(seed: u64, rounds: u32, backups: u32) -> Result<()> {
    let (pair, random, acknowledged) = (Pair::start().await?, StdRng::seed_from_u64(seed), BTreeSet::new());
    let mut nemesis = Nemesis { pair, random, sent: 0, acknowledged, victim: 1, dropped: None, is_corrupt: false };
    for round in 0..rounds + backups {
        println!("seed={seed} round={round}");
        if round < rounds {
            Box::pin(nemesis.round()).await?;
        } else {
            Box::pin(nemesis.round_with_backup()).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn the_right_state_survives_combined_faults() -> Result<()> {
    run(1, 6, 0).await
}

#[tokio::test]
async fn a_divergence_and_a_hold_survive_backups() -> Result<()> {
    run(1, 0, 3).await
}

#[tokio::test]
#[ignore = "takes ten minutes; BEQUEST_FIRST_SEED and BEQUEST_SEEDS choose the runs"]
async fn the_right_state_survives_many_seeds() -> Result<()> {
    let setting = |name, default| std::env::var(name).map_or(Ok(default), |text| text.parse::<u64>());
    let first = setting("BEQUEST_FIRST_SEED", 2)?;
    for seed in first..first + setting("BEQUEST_SEEDS", 20)? {
        run(seed, 10, 3).await?;
    }
    Ok(())
}
