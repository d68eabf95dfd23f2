//! Random mistakes in the setup of the snapshot store, between writes, restarts, lost disks and hung installations.
//!
//! I21 is checked as time passes, and by real rebirths. I22 is checked by each burst of writes. The operator corrects a
//! node's settings only once some node has reported a problem.
//!
//! `BEQUEST_FIRST_SEED` and `BEQUEST_SEEDS` select the runs, and `BEQUEST_TRACE=1` traces them.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bequest::ReasonCode;
use bequest::unstable::replica::{GroupInput, NodeId};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::checkers::coverage::Counts;
use crate::checkers::store::has_route;
use crate::environment::apply_thread::Job;
use crate::environment::rng::RngStreams;
use crate::environment::world::{Pid, Place, SimEvent, World};
use crate::faults::crash::Termination;
use crate::faults::misconfiguration::Mistake;
use crate::faults::mix::{MILLI, MISCONFIGURED, Micros, SECOND};
use crate::faults::store::Outage;
use crate::{panic_message, quietly, setting};

const SEEDS: u64 = 24;
const NODES: [u64; 2] = [1, 2];
const ROUNDS: u64 = 3;
/// Several store probes, and the beginning of a leader's verification.
const SHOWS_WITHIN: Micros = 60 * SECOND;
const TIMEOUT: Micros = 240 * SECOND;
/// What a burst writes is several times a quota.
const BURST_WRITES: u64 = 200;

#[derive(Clone, Copy, Debug)]
enum Action {
    Misconfigure,
    LimitStore,
    /// The store is unreachable until the WAL has a backlog.
    Outage,
    Write,
    Transfer,
    Restart,
    /// The follower loses its disk.
    Wipe,
    /// The same, and its installation then outlasts a burst of writes.
    HangInstallation,
}

const ACTIONS: &[Action] = {
    use Action::*;
    &[
        Misconfigure,
        Misconfigure,
        LimitStore,
        LimitStore,
        Outage,
        Write,
        Write,
        Transfer,
        Restart,
        Wipe,
        HangInstallation,
    ]
};

struct Run {
    world: World,
    random: StdRng,
    /// What has been done, for the message of a failure.
    actions: Vec<String>,
    /// The last time at which a node was not `ok`, or the setup changed.
    warned_at: Micros,
    /// The last time at which every node could have been reborn.
    recoverable_at: Micros,
}

fn place(node: u64) -> Place {
    Place { node, host: 0 }
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut world = World::empty(RngStreams::seeded(seed), &MISCONFIGURED, setting("BEQUEST_TRACE") == Some(1));
        world.is_manual = true;
        Self { world, random: StdRng::seed_from_u64(seed), actions: Vec::new(), warned_at: 0, recoverable_at: 0 }
    }

    fn run(&mut self) {
        NODES.into_iter().for_each(|node| self.start(node));
        self.until("the group is ok", Self::is_ok);
        for _ in 0..self.random.random_range(1..60) {
            self.world.write(0, self.world.leader().expect("a node leads"));
            self.pass(10 * MILLI);
        }
        self.write(40);
        for _ in 0..ROUNDS {
            for _ in 0..self.random.random_range(1..5) {
                let action = self.pick(ACTIONS);
                let node = self.pick(&NODES);
                self.act(action, node);
            }
            self.pass(SHOWS_WITHIN);
            if self.world.now - self.warned_at < SHOWS_WITHIN {
                self.correct();
            }
            if self.random.random_bool(0.5) {
                self.rebirth();
            }
        }
    }

    fn act(&mut self, action: Action, node: u64) {
        self.log(&format!("{action:?}"), node);
        match action {
            // With two mistakes, no node may be left that could serve.
            Action::Misconfigure if !self.world.store.setup.mistakes.is_empty() || !self.is_ok() => {}
            Action::Misconfigure => {
                let mistake = self.pick(&Mistake::ALL);
                self.log(&format!("{mistake:?}"), node);
                self.kill(node);
                self.world.store.setup.mistakes.insert(node, mistake);
                self.start(node);
                // The node leads again if it returns before the other has taken over.
                self.until("a node leads", |this| this.world.leader().is_some());
            }
            Action::LimitStore => self.limit_store(),
            Action::Outage => {
                self.world.store.fail(Outage::Unreachable, &NODES);
                (0..BURST_WRITES).for_each(|_| self.propose());
                self.world.store.outages.clear();
            }
            Action::Write => self.write(BURST_WRITES),
            Action::Transfer => {
                if let Some(leader) = self.world.leader() {
                    self.world.send_group_input(leader, 0, GroupInput::TransferTo(NodeId(node)));
                }
            }
            Action::Restart => {
                self.kill(node);
                self.start(node);
            }
            Action::Wipe => drop(self.wipe_follower()),
            Action::HangInstallation => self.hang_installation(),
        }
        let pause = self.pick(&[MILLI, 100 * MILLI, 3 * SECOND]);
        self.pass(pause);
    }

    /// The quota leaves room for what a rebirth reads and for a few more snapshots, but not for a full WAL.
    fn limit_store(&mut self) {
        let catalog = self.world.groups[0].mirror.published().next().expect("a catalog is published");
        let snapshots = self.random.random_range(3..12);
        self.world.store.setup.quota = Some(catalog.bytes() + snapshots * catalog.snapshot().bytes);
    }

    /// Returns the follower, unless a misconfigured node would be left with the only state.
    fn wipe_follower(&mut self) -> Option<u64> {
        let leader = self.world.processes[&self.world.leader()?].place.node;
        if self.world.store.setup.mistakes.contains_key(&leader) {
            return None;
        }
        let follower = NODES.into_iter().find(|node| *node != leader)?;
        self.kill(follower);
        self.world.disks.remove(&place(follower));
        self.start(follower);
        Some(follower)
    }

    fn hang_installation(&mut self) {
        let Some(node) = self.wipe_follower() else { return };
        let end = self.world.now + 5 * SECOND;
        self.world.after(5 * SECOND, SimEvent::Moment);
        let installs = |world: &mut World| {
            let machine = world.at(place(node)).map(|pid| &world.processes[&pid].replicas[0].machine);
            matches!(machine.and_then(|machine| machine.next_job()), Some(Job::Finish { .. }))
        };
        self.world.run(u64::MAX, end, installs);
        self.play(&format!("hold n{node} machine"));
        self.write(BURST_WRITES);
        self.play(&format!("release n{node} machine"));
    }

    /// I22: the writes succeed, if some node with the state can use the store.
    fn write(&mut self, count: u64) {
        let acknowledged = |this: &Self| this.world.counts.get("acknowledged");
        let wanted = acknowledged(self) + count;
        let mut progressed_at = self.world.now;
        while acknowledged(self) < wanted {
            let before = acknowledged(self);
            self.propose();
            if acknowledged(self) > before {
                progressed_at = self.world.now;
            } else if self.world.now - progressed_at > TIMEOUT {
                let is_excused = !self.is_ok() && self.has_no_node_with_state_and_store();
                assert!(is_excused, "I22: writes have stopped: {}; {}", self.describe_store(), self.world.describe());
                return self.log("NoNodeCanWrite", 0);
            } else {
                self.pass(100 * MILLI);
            }
        }
    }

    /// The leader's credentials are rejected, and the other node has no state.
    fn has_no_node_with_state_and_store(&self) -> bool {
        let mistakes = &self.world.store.setup.mistakes;
        let is_denied = |pid: Pid| mistakes.get(&self.world.processes[&pid].place.node) == Some(&Mistake::Denied);
        let is_starting = |node| self.code(node).is_none_or(|code| !code.can_serve());
        self.world.leader().is_some_and(is_denied) && NODES.into_iter().any(is_starting)
    }

    /// The command does not make the state larger.
    fn propose(&mut self) {
        if let Some(leader) = self.world.leader() {
            self.world.propose_transfer(0, leader, 100);
        }
        self.pass(20 * MILLI);
    }

    /// Restarts the misconfigured node with the right settings. The group must then become `ok` by itself, although the
    /// objects in that node's own store are lost. A quota stays.
    fn correct(&mut self) {
        self.log("Correct", 0);
        for node in std::mem::take(&mut self.world.store.setup.mistakes).into_keys() {
            self.kill(node);
            self.start(node);
        }
        self.world.store.drop_private_objects();
        self.write(2 * BURST_WRITES);
        // The manual's size, so that every offload finds room.
        self.world.store.setup.quota = None;
        self.until("the group is ok", |this| this.world.now - this.warned_at >= SHOWS_WITHIN);
    }

    /// I21: both nodes lose their disks, and either of them alone recovers every acknowledged write.
    fn rebirth(&mut self) {
        let first = self.pick(&NODES);
        self.log("Rebirth", first);
        NODES.into_iter().for_each(|node| self.kill(node));
        self.world.disks.clear();
        self.start(first);
        let end = self.world.groups[0].mirror.end().index;
        let applied =
            |this: &Self| this.world.leader().map(|pid| this.world.processes[&pid].replicas[0].machine.applied());
        self.until("I21: the rebirth", |this| applied(this) > Some(end));
        self.world.check_state(self.world.leader().expect("it leads"), 0);
        NODES.into_iter().filter(|node| *node != first).for_each(|node| self.start(node));
        self.pass(3 * SECOND);
    }

    /// I21: while all nodes say `ok`, each of them can read a whole route of a published manifest.
    fn check(&mut self) {
        let World { store, groups, now, .. } = &self.world;
        let mirror = &groups[0].mirror;
        let can_restore = |node| {
            let is_readable = |name| store.bucket.is_intact(name) && store.setup.may_read(node, &name);
            mirror.published().next().is_none_or(|catalog| has_route(catalog, mirror.uuid, is_readable))
        };
        if NODES.into_iter().all(can_restore) {
            self.recoverable_at = *now;
        }
        if !self.is_ok() {
            self.warned_at = *now;
        }
        let unnoticed_for = now - self.warned_at.max(self.recoverable_at);
        assert!(unnoticed_for < SHOWS_WITHIN, "I21: all are ok, but a rebirth would fail: {}", self.describe_store());
    }

    fn code(&self, node: u64) -> Option<ReasonCode> {
        self.world.processes[&self.world.at(place(node))?].replicas[0].reason_code()
    }

    fn is_ok(&self) -> bool {
        NODES.into_iter().all(|node| self.code(node) == Some(ReasonCode::Ok))
    }

    fn start(&mut self, node: u64) {
        self.play(&format!("start n{node}"));
    }

    fn kill(&mut self, node: u64) {
        self.warned_at = self.world.now;
        let Some(pid) = self.world.at(place(node)) else { return };
        // A state that a crash has set back may need the store, which a misconfigured node cannot use.
        self.world.disks.entry(place(node)).or_default().flush_machines();
        self.world.terminate(pid, Termination::Process);
    }

    fn play(&mut self, command: &str) {
        let parsed = command.parse().unwrap_or_else(|error| panic!("{error}"));
        self.world.execute(&parsed).unwrap_or_else(|what| panic!("{command}: {what}"));
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *from.choose(&mut self.random).expect("there is a choice")
    }

    fn pass(&mut self, time: Micros) {
        let end = self.world.now + time;
        while self.world.now < end {
            let step = (end - self.world.now).min(100 * MILLI);
            self.world.after(step, SimEvent::Moment);
            self.world.run(u64::MAX, self.world.now + step, |_| false);
            self.check();
        }
    }

    fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let end = self.world.now + TIMEOUT;
        while !holds(self) {
            assert!(
                self.world.now < end,
                "timed out before {what}: {}; {}",
                self.describe_store(),
                self.world.describe()
            );
            self.pass(20 * MILLI);
        }
    }

    fn describe_store(&self) -> String {
        let store = &self.world.store;
        let catalogs = Vec::from_iter(self.world.groups[0].mirror.published().map(|catalog| {
            let snapshots = Vec::from_iter(catalog.snapshots.iter().map(|snapshot| snapshot.bytes));
            (snapshots, catalog.logs.len(), catalog.log_bytes())
        }));
        let quota = store.setup.quota;
        format!("{:?} bytes={} quota={quota:?} catalogs={catalogs:?}", store.setup.mistakes, store.bucket.bytes())
    }

    fn log(&mut self, action: &str, node: u64) {
        let codes = NODES.map(|node| self.code(node));
        let line = format!("{} ms: {action} n{node}; {codes:?} {}", self.world.now / MILLI, self.describe_store());
        self.world.counts.one(action);
        self.world.note(&line, || line.clone());
        self.actions.push(line);
    }
}

#[test]
fn a_group_that_is_ok_can_be_reborn_and_a_full_store_recovers() {
    let first = setting("BEQUEST_FIRST_SEED").unwrap_or(0);
    let seeds = setting("BEQUEST_SEEDS").unwrap_or(SEEDS);
    let mut counts = Counts::default();
    let mut failed = Vec::new();
    for seed in first..first + seeds {
        let mut run = Run::new(seed);
        let result = quietly(|| catch_unwind(AssertUnwindSafe(|| run.run())));
        run.world.trace.lines().for_each(|line| eprintln!("{line}"));
        counts.merge(&run.world.counts);
        if let Err(payload) = result {
            println!("seed {seed}: {}\n  {}", panic_message(&*payload), run.actions.join("\n  "));
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "replay with BEQUEST_SEEDS=1 and one of these as BEQUEST_FIRST_SEED: {failed:?}");
    let actions = ACTIONS.iter().map(|action| format!("{action:?}"));
    let mistakes = Mistake::ALL.map(|mistake| format!("{mistake:?}"));
    let outcomes = ["Correct", "Rebirth", "store: held log dropped", "store: fallback dropped", "store: log skipped"];
    for what in actions.chain(mistakes).chain(outcomes.map(str::to_owned)) {
        println!("{what}: {}", counts.get(&what));
        assert!(seeds < SEEDS || counts.get(&what) > 0, "never reached: {what}");
    }
}

/// Plays one run, and panics if it fails.
#[cfg(planted)]
pub fn play(seed: u64) {
    Run::new(seed).run();
}
