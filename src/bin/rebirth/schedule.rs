//! The schedule of faults, and the checks after each.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytesize::ByteSize;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use bequest_harness::client::{Client, Status, Succession};
use bequest_harness::{HttpClient, Mode};

use super::clock::Moment;
use super::journal::{Journal, Outage, Rebirth};
use super::ledger::Ledger;
use super::load::{Load, LoadSettings, Loader, fill};
use super::options::{Options, Step};
use super::recovery::Recovered;
use super::stored::Stored;
use super::summary::objects_text;
use super::value::{FILLER_BYTES, PADDING};
use super::verify::Verifier;
use super::world::{Address, World};

const POLL: Duration = Duration::from_millis(5);
/// How long to keep watching after service resumes, so that a second outage from the same fault counts too.
const SETTLE: Duration = Duration::from_millis(300);
/// The timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a leader stays paused, as a percentage of the session timeout.
const FREEZE_PERCENT: u32 = 160;
/// The number of writes that a lone node must acknowledge before it is killed too.
const ALONE_ACKS: usize = 100;
/// A snapshot that completes just before the crash leaves no WAL tail. Step f is then repeated.
const REBIRTH_ATTEMPTS: u32 = 5;
/// The WAL is padded in this many parts, each followed by a check for trimming.
const PADDING_PARTS: u64 = 16;
/// Each inspection of ZooKeeper opens a session, so it is polled slowly.
const ZOOKEEPER_POLL: Duration = Duration::from_millis(200);

/// A run of the schedule on a world.
pub(crate) struct Run<W> {
    world: W,
    kv: Client,
    http: HttpClient,
    /// What each node's process had recovered when that was last reported.
    recovered: [Recovered; 2],
    has_shown_zookeeper: bool,
    verifier: Verifier,
    ledger: Arc<Ledger>,
    journal: Journal,
    settings: LoadSettings,
    cycles: u64,
    steps: Vec<Step>,
    session_timeout: Duration,
    /// The value of `--patience`: the timeout of every wait for the cluster to recover.
    patience: Duration,
    state_bytes: u64,
    wal_bytes: u64,
    requires_rebirth: bool,
    /// The last index acknowledged before the first step. Once it is trimmed, verified keys depend on a snapshot.
    initial_index: u64,
    random: StdRng,
}

impl<W: World> Run<W> {
    /// A run on `world`, whose nodes have been started.
    pub(crate) fn new(
        world: W,
        ledger: Arc<Ledger>,
        journal: Journal,
        settings: LoadSettings,
        options: &Options,
        seed: u64,
    ) -> Self {
        Self {
            world,
            kv: Client::new(STATUS_TIMEOUT),
            http: HttpClient::new(STATUS_TIMEOUT),
            recovered: Default::default(),
            has_shown_zookeeper: false,
            verifier: Verifier::new(options.patience),
            ledger,
            journal,
            settings,
            cycles: options.cycles,
            steps: options.steps.clone(),
            session_timeout: options.session_timeout(),
            patience: options.patience,
            state_bytes: options.state_bytes,
            wal_bytes: options.wal_bytes(),
            requires_rebirth: options.requires_rebirth(),
            initial_index: 0,
            random: StdRng::seed_from_u64(seed),
        }
    }

    /// Runs all cycles, stopping at a failed step. Returns the journal and the number of completed cycles.
    ///
    /// # Errors
    /// If the clients are not served even before the first fault.
    pub(crate) async fn all(mut self) -> Result<(Journal, u64)> {
        let began = self.ledger.clock().now();
        if self.state_bytes > 0 {
            self.journal.log(format!("writing {} of state first", ByteSize(self.state_bytes)));
            self.write_initial_state().await?;
        }
        let mut load = Load::start(&self.settings, &self.ledger);
        self.served_since(began, self.patience).await?;
        let leader = self.leader().await?;
        self.journal.log(format!("serving {} clients; leader is node {}", self.settings.clients, self.id(leader)));
        self.verify_both().await?;
        self.initial_index = self.ledger.index_max();
        let mut cycles = 0;
        'cycles: for cycle in 1..=self.cycles {
            for step in self.steps.clone() {
                self.journal.begin(cycle, step);
                let mut result = self.step(step).await;
                if load.is_broken() {
                    result = Err(anyhow::anyhow!("a demo client exited unexpectedly"));
                }
                let failure = result.err().map(|error| format!("cycle {cycle}, step {}: {error:#}", step.letter()));
                self.journal.end(failure.clone());
                if let Some(failure) = failure {
                    self.journal.log(format!("FAILED: {failure}"));
                    break 'cycles;
                }
            }
            cycles += 1;
        }
        load.stop().await;
        if cycles == self.cycles {
            self.journal.log("stopped the clients; running the final check");
            if let Err(error) = self.verify_both().await {
                // Record this instead of returning it, so that earlier findings are still reported.
                let failure = format!("final check: {error:#}");
                self.journal.log(format!("FAILED: {failure}"));
                self.journal.end(Some(failure));
            }
            self.report_stored().await;
        }
        Ok((self.journal, cycles))
    }

    /// Writes the initial state, before the first fault.
    async fn write_initial_state(&self) -> Result<()> {
        let mut filling = std::pin::pin!(fill(&self.settings, &self.ledger, self.state_bytes));
        let mut acked = 0;
        let mut last_progress = Instant::now();
        loop {
            tokio::select! {
                () = &mut filling => return Ok(()),
                () = tokio::time::sleep(POLL * 20) => {}
            }
            self.world.check()?;
            let acked_now = self.ledger.totals().acked;
            if acked_now != acked {
                acked = acked_now;
                last_progress = Instant::now();
            }
            let patience = self.patience;
            ensure!(last_progress.elapsed() < patience, "no write within {patience:?}: {}", self.all_statuses().await);
        }
    }

    /// Reports what ZooKeeper holds for the group at the end, according to the leader.
    async fn report_stored(&mut self) {
        let Ok(leader) = self.leader().await else { return };
        let Some(status) = self.status(leader).await else { return };
        self.journal.snapshot = status.snapshot;
        let held = match self.journal.store {
            Some(_) if status.snapshot > 0 => format!("a catalog of objects up to index {}", status.snapshot),
            _ => snapshot_text(status.snapshot),
        };
        self.journal.log(format!(
            "ZooKeeper holds {held} and a WAL of {} in {} segments; the leader rejected {} proposals as busy",
            ByteSize(status.wal.bytes),
            status.wal.segments,
            status.busy
        ));
    }

    async fn step(&mut self, step: Step) -> Result<()> {
        self.pause_randomly(200, 800).await;
        match step {
            Step::A => self.leader_killed().await?,
            Step::B => self.follower_killed().await?,
            Step::C => self.one_after_the_other().await?,
            Step::D => self.both_killed().await?,
            Step::E => self.follower_wiped().await?,
            Step::F => self.rebirth().await?,
            Step::G => self.leader_frozen().await?,
            Step::H => self.zookeeper_killed().await?,
            Step::I => self.leader_shut_down().await?,
            Step::J => {
                self.site_lost(Mode::Follower, "a ZooKeeper follower", "j: site lost with a ZooKeeper follower")
                    .await?;
                self.verify_both().await?;
                self.pause_randomly(200, 800).await;
                self.site_lost(Mode::Leader, "ZooKeeper's leader", "j: site lost with ZooKeeper's leader").await?;
            }
        }
        self.verify_both().await
    }

    async fn leader_killed(&mut self) -> Result<()> {
        let leader = self.leader().await?;
        let fault = self.kill(leader, "the leader").await?;
        self.wait_for_failover("a: leader killed", fault).await?;
        self.verify_leader().await?;
        self.restart(leader)
    }

    async fn follower_killed(&mut self) -> Result<()> {
        let follower = 1 - self.leader().await?;
        let fault = self.kill(follower, "the follower").await?;
        self.wait_for_service("b: follower killed", fault).await?;
        self.verify_leader().await?;
        self.restart(follower)
    }

    async fn one_after_the_other(&mut self) -> Result<()> {
        let first = self.leader().await?;
        let second = 1 - first;
        let fault = self.kill(first, "the leader, A").await?;
        self.wait_for_failover("c: A killed, B takes over", fault).await?;
        let alone = self.ledger.clock().now();
        self.acknowledged_since(alone, ALONE_ACKS, self.patience).await?;
        let fault = self.kill(second, "B, which committed alone").await?;
        self.show_zookeeper_once().await?;
        self.restart(first)?;
        self.wait_for_failover("c: B killed, A returns alone", fault).await?;
        let recovered = self.journal.step().outages.last().and_then(|outage| outage.recovered);
        ensure!(recovered.is_none_or(|it| it.total() > 0), "A has recovered none of B's writes from ZooKeeper");
        self.verify_leader().await?;
        self.restart(second)
    }

    /// Logs what ZooKeeper holds, the first time that it is called. Neither node may be running.
    async fn show_zookeeper_once(&mut self) -> Result<()> {
        if self.has_shown_zookeeper {
            return Ok(());
        }
        self.has_shown_zookeeper = true;
        let stored = self.stored().await?;
        self.journal.log("no node lives, and ZooKeeper holds:");
        for line in stored.lines() {
            self.journal.log(format!("    {line}"));
        }
        Ok(())
    }

    async fn both_killed(&mut self) -> Result<()> {
        let fault = self.kill_both().await?;
        self.journal.log("killed both nodes");
        self.restart_both("d: both killed", fault).await
    }

    /// Step f. Its first run must show a rebirth from a snapshot plus a WAL tail.
    async fn rebirth(&mut self) -> Result<()> {
        if !self.requires_rebirth || !self.journal.rebirths.is_empty() {
            return self.both_wiped().await;
        }
        self.pad_until_trimmed().await?;
        for _ in 0..REBIRTH_ATTEMPTS {
            self.served_since(self.ledger.clock().now(), self.patience).await?;
            self.both_wiped().await?;
            if !self.journal.rebirths.is_empty() {
                return Ok(());
            }
        }
        bail!("no rebirth from snapshot plus WAL tail in {REBIRTH_ATTEMPTS} attempts: the WAL had no tail")
    }

    /// Forces snapshots by volume, so that the outcome does not depend on the speed of the host.
    async fn pad_until_trimmed(&mut self) -> Result<()> {
        let mut loader = Loader::new(&self.settings);
        let timeout = self.patience;
        let mut padded = 0;
        let mut last_write = Instant::now();
        while self.stored().await?.wal_first <= self.initial_index {
            self.world.check()?;
            if last_write.elapsed() > timeout {
                bail!(
                    "no rebirth from a snapshot: the WAL was not trimmed within {timeout:?}: {}",
                    self.all_statuses().await
                );
            }
            // After a whole WAL of padding, a trim is due or already in progress.
            if padded > self.wal_bytes {
                tokio::time::sleep(ZOOKEEPER_POLL).await;
                continue;
            }
            let target = padded + self.wal_bytes / PADDING_PARTS;
            while padded <= target && tokio::time::timeout(timeout, loader.put(PADDING)).await.is_ok() {
                padded += FILLER_BYTES as u64;
                last_write = Instant::now();
            }
        }
        if padded > 0 {
            self.journal
                .log(format!("wrote {} of padding until a snapshot replaced the start of the WAL", ByteSize(padded)));
        }
        Ok(())
    }

    async fn both_wiped(&mut self) -> Result<()> {
        let fault = self.kill_both().await?;
        self.world.wipe(0)?;
        self.world.wipe(1)?;
        self.journal.log("killed both nodes and deleted both disks");
        // With both nodes down, this is all that they can recover from.
        self.show_zookeeper_once().await?;
        let Stored { snapshot, wal_first, objects, .. } = self.stored().await?;
        let acknowledged = self.ledger.index_max();
        let held = match objects {
            Some(objects) => {
                format!("no snapshot data; the object store has {} up to index {snapshot}", objects_text(objects))
            }
            None => snapshot_text(snapshot),
        };
        self.journal.log(format!("ZooKeeper holds {held}; the WAL starts at index {wal_first}"));
        let is_elsewhere = self.journal.store.is_some() && snapshot > 0 && objects.is_none();
        ensure!(!is_elsewhere, "no rebirth from the object store: ZooKeeper holds snapshot data");
        self.restart_both("f: both killed, both disks deleted", fault).await?;
        if wal_first > self.initial_index && acknowledged > snapshot {
            let tail_entries = acknowledged - snapshot;
            let source = match objects {
                Some(_) => format!("the object store up to index {snapshot}"),
                None => snapshot_text(snapshot),
            };
            self.journal.log(format!("rebirth from {source} plus a WAL tail of {tail_entries} entries"));
            self.journal.rebirths.push(Rebirth { snapshot, wal_first, tail_entries, objects });
        }
        Ok(())
    }

    /// Inspects ZooKeeper, retrying until the timeout.
    async fn stored(&self) -> Result<Stored> {
        let started = Instant::now();
        loop {
            match self.world.stored().await {
                Err(_) if started.elapsed() < self.patience => tokio::time::sleep(ZOOKEEPER_POLL).await,
                result => return result.context("cannot inspect the group in ZooKeeper"),
            }
        }
    }

    /// Signals both nodes before waiting for either, and returns the time of the fault.
    async fn kill_both(&mut self) -> Result<Moment> {
        let fault = self.ledger.clock().now();
        self.world.kill(0)?;
        self.world.kill(1)?;
        self.world.wait_for_exit(0).await?;
        self.world.wait_for_exit(1).await?;
        Ok(fault)
    }

    async fn restart_both(&mut self, kind: &'static str, fault: Moment) -> Result<()> {
        self.restart(0)?;
        self.restart(1)?;
        self.wait_for_failover(kind, fault).await?;
        self.verify_leader().await
    }

    async fn follower_wiped(&mut self) -> Result<()> {
        let follower = 1 - self.leader().await?;
        let fault = self.kill(follower, "the follower").await?;
        self.world.wipe(follower)?;
        self.journal.log(format!("deleted the disk of node {}", self.id(follower)));
        self.wait_for_service("e: follower killed, disk deleted", fault).await?;
        self.verify_leader().await?;
        self.restart(follower)
    }

    async fn leader_frozen(&mut self) -> Result<()> {
        let leader = self.leader().await?;
        let fault = self.ledger.clock().now();
        self.world.freeze(leader).await?;
        self.journal.log(format!("paused node {}, the leader (SIGSTOP)", self.id(leader)));
        self.wait_for_failover("g: leader stopped", fault).await?;
        self.verify_leader().await?;
        let frozen = self.session_timeout * FREEZE_PERCENT / 100;
        tokio::time::sleep(frozen.saturating_sub(self.ledger.clock().now().since(fault))).await;
        let fault = self.ledger.clock().now();
        self.world.thaw(leader)?;
        self.journal.log(format!("resumed node {} (SIGCONT)", self.id(leader)));
        self.read_all_from(leader).await;
        self.wait_for_service("g: former leader continued", fault).await
    }

    /// Reads every register from the resumed node alone, to catch stale answers from a deposed leader.
    async fn read_all_from(&mut self, node: usize) {
        let http = self.address(node).http;
        for position in 0..self.ledger.registers() {
            let start = self.ledger.clock().now();
            if let Ok(value) = self.kv.get(http, &self.ledger.register_key(position)).await {
                self.ledger.register_read(position, start, value.as_deref());
            }
        }
    }

    async fn zookeeper_killed(&mut self) -> Result<()> {
        let term = self.status(self.leader().await?).await.map(|status| status.term);
        let fault = self.ledger.clock().now();
        let which = self.world.kill_zookeeper().await?;
        self.journal.log(format!("killed {which}"));
        self.pause_randomly(100, 700).await;
        self.world.restart_zookeeper().await?;
        self.journal.log("restarted ZooKeeper");
        self.record_outage("h: ZooKeeper killed and restarted", fault, term).await?;
        self.verify_leader().await
    }

    async fn leader_shut_down(&mut self) -> Result<()> {
        let leader = self.leader().await?;
        let fault = self.ledger.clock().now();
        self.world.shut_down(leader).await?;
        let took = self.ledger.clock().now().since(fault);
        self.journal.log(format!("node {}, the leader, shut down in {} ms", self.id(leader), took.as_millis()));
        self.wait_for_failover("i: leader shut down", fault).await?;
        self.verify_leader().await?;
        self.restart(leader)
    }

    /// Step j: pauses the leader together with a ZooKeeper server in `role`. Paused processes close no connection, so
    /// nobody is notified, as after a power failure.
    async fn site_lost(&mut self, role: Mode, server: &str, kind: &'static str) -> Result<()> {
        let leader = self.leader().await?;
        let fault = self.ledger.clock().now();
        self.world.freeze_site(leader, role).await?;
        self.journal.log(format!("paused node {}, the leader, together with {server} (SIGSTOP)", self.id(leader)));
        self.wait_for_failover(kind, fault).await?;
        self.verify_leader().await?;
        self.world.thaw(leader)?;
        // The former leader is asked while its ZooKeeper server is still silent.
        self.read_all_from(leader).await;
        self.world.thaw_zookeeper().await?;
        self.journal.log("resumed the site (SIGCONT)");
        Ok(())
    }

    /// Kills a node, and returns the time just before the signal.
    async fn kill(&mut self, node: usize, who: &str) -> Result<Moment> {
        let fault = self.ledger.clock().now();
        self.world.kill(node)?;
        self.journal.log(format!("killed node {}, {who}", self.id(node)));
        self.world.wait_for_exit(node).await?;
        Ok(fault)
    }

    fn restart(&mut self, node: usize) -> Result<()> {
        self.world.start(node)?;
        self.recovered[node] = Recovered::default();
        self.journal.log(format!("started node {}", self.id(node)));
        Ok(())
    }

    /// Waits until clients are served after a fault that caused a failover, and records the downtime and its phases.
    async fn wait_for_failover(&mut self, kind: &'static str, fault: Moment) -> Result<()> {
        self.record_outage(kind, fault, Some(0)).await
    }

    /// Waits until clients are served after a fault that need not cause a failover, and records the downtime.
    async fn wait_for_service(&mut self, kind: &'static str, fault: Moment) -> Result<()> {
        self.record_outage(kind, fault, None).await
    }

    /// Records the downtime, and the phases of the leader's failover if its term is above `term`.
    async fn record_outage(&mut self, kind: &'static str, fault: Moment, term: Option<u64>) -> Result<()> {
        // Count from now, because writes may have been acknowledged between `fault` and the fault taking effect.
        self.served_since(self.ledger.clock().now(), self.patience).await?;
        tokio::time::sleep(SETTLE).await;
        let (downtime, from, to) = self.ledger.longest_gap(fault, self.ledger.clock().now());
        let leader = self.leader().await?;
        let id = self.id(leader);
        let mut line = format!("serving after {:.1} ms of downtime; leader is node {id}", downtime.as_secs_f64() * 1e3);
        let is_new = |status: &Status| term.is_some_and(|term| status.term > term);
        let succession = self.status(leader).await.filter(is_new).map(|status| status.succession);
        if let Some(succession) = succession {
            line.push_str(&phases_text(succession));
        }
        self.journal.log(line);
        let is_failover = term == Some(0) || succession.is_some();
        let recovered = if is_failover { Some(self.take_recovered(leader).await?) } else { None };
        if let Some(recovered) = recovered {
            self.journal.log(recovered.text(id, "the former leader's WAL"));
        }
        self.journal.step().outages.push(Outage { kind, fault, from, to, succession, recovered });
        Ok(())
    }

    /// Returns what a node has recovered since it started, or since the last call.
    async fn take_recovered(&mut self, node: usize) -> Result<Recovered> {
        let started = Instant::now();
        let total = loop {
            match Recovered::read(&self.http, self.address(node).http).await {
                Err(_) if started.elapsed() < self.patience => tokio::time::sleep(POLL).await,
                result => break result?,
            }
        };
        let new = total.since(self.recovered[node]);
        self.recovered[node] = total;
        Ok(new)
    }

    /// Waits until a write that began after `moment` was acknowledged.
    async fn served_since(&self, moment: Moment, patience: Duration) -> Result<()> {
        // Each client has at most one write in flight, so among `clients + 1` acknowledged writes, one began later.
        self.acknowledged_since(moment, self.settings.clients as usize + 1, patience).await
    }

    async fn acknowledged_since(&self, moment: Moment, count: usize, patience: Duration) -> Result<()> {
        let started = Instant::now();
        while self.ledger.acks_after(moment) < count {
            self.world.check()?;
            if started.elapsed() > patience {
                bail!("no recovery within {patience:?}: {}", self.all_statuses().await);
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// Checks every acknowledged write on the leader.
    async fn verify_leader(&mut self) -> Result<()> {
        let leader = self.leader().await?;
        let verified = self.verifier.leader(&self.ledger, self.address(leader)).await?;
        self.verified(verified, &format!("on the leader, node {}", self.id(leader)))
    }

    /// Checks every acknowledged write on the leader, and in both nodes' local state once they have caught up.
    async fn verify_both(&mut self) -> Result<()> {
        let leader = self.leader().await?;
        let mut verified = self.verifier.leader(&self.ledger, self.address(leader)).await?;
        for node in 0..2 {
            verified += self.verifier.own_state(&self.ledger, self.address(node)).await?;
            self.world.check()?;
            let recovered = self.take_recovered(node).await?;
            if recovered.total() > 0 {
                self.journal.log(recovered.text(self.id(node), "the WAL"));
            }
        }
        self.verified(verified, "on the leader and in both nodes' local state")
    }

    fn verified(&mut self, verified: u64, place: &str) -> Result<()> {
        let totals = self.ledger.totals();
        if let Some(step) = self.journal.steps.last_mut() {
            step.verified += verified;
        }
        self.journal.log(format!(
            "checked {verified} keys {place}: acked={} lost={} stale={}",
            totals.acked, totals.lost, totals.stale
        ));
        Ok(())
    }

    /// Waits for a leader, and returns its position.
    async fn leader(&self) -> Result<usize> {
        let started = Instant::now();
        loop {
            let statuses = [self.status(0).await, self.status(1).await];
            let leading = |node: &usize| statuses[*node].as_ref().is_some_and(|status| status.role == "leader");
            let term = |node: &usize| statuses[*node].as_ref().map_or(0, |status| status.term);
            // A deposed leader may still report itself as the leader, so take the higher term.
            if let Some(leader) = [0, 1].into_iter().filter(leading).max_by_key(term) {
                return Ok(leader);
            }
            ensure!(
                started.elapsed() < self.patience,
                "no leader after {:?}: {}",
                self.patience,
                self.all_statuses().await
            );
            tokio::time::sleep(POLL).await;
        }
    }

    async fn status(&self, node: usize) -> Option<Status> {
        self.kv.status(self.address(node).http).await.ok()
    }

    async fn all_statuses(&self) -> String {
        let mut statuses = Vec::new();
        for node in 0..2 {
            let id = self.id(node);
            statuses.push(match self.kv.status(self.address(node).http).await {
                Ok(status) => format!("node {id}: {status}"),
                Err(failure) => format!("node {id}: {failure}"),
            });
        }
        statuses.join("; ")
    }

    async fn pause_randomly(&mut self, min_ms: u64, max_ms: u64) {
        let pause = self.random.random_range(min_ms..=max_ms);
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }

    fn address(&self, node: usize) -> Address {
        self.world.addresses()[node]
    }

    fn id(&self, node: usize) -> u64 {
        self.address(node).id
    }
}

fn phases_text(failover: Succession) -> String {
    let Succession { detect_us, seal_us, read_us, replay_us, stand_us, .. } = failover;
    let [detect, seal, read, replay, stand] =
        [detect_us, seal_us, read_us, replay_us, stand_us].map(|us| us as f64 / 1e3);
    format!(" (detect {detect:.1}, seal {seal:.1}, read {read:.1}, replay {replay:.1}, first commit {stand:.1} ms)")
}

fn snapshot_text(index: u64) -> String {
    match index {
        0 => "no snapshot".to_owned(),
        _ => format!("a snapshot at index {index}"),
    }
}

#[cfg(test)]
mod tests;
