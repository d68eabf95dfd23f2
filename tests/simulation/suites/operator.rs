//! Random operator actions on groups of up to three members, between divergences, corrupt states, crashes and lost
//! disks.
//!
//! I11 and I15 are checked after every step, I26 whenever the members have settled, and I12 is one of the actions. The operator knows which state is right,
//! and never rebuilds a member that has it. Each round ends with the runbook's remedy, which must lead to `ok`.
//! [`latent`] adds faults that are reported only after they have spread.
//!
//! `BEQUEST_FIRST_SEED` and `BEQUEST_SEEDS` select the runs, and `BEQUEST_TRACE=1` traces them.

mod latent;
mod replays;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use bequest::unstable::replica::status::{ReplicaRole, Status};
use bequest::unstable::replica::{GroupInput, NodeId};
use bequest::{GroupError, ReasonCode};
use bequest_recovery::admin::{AdminError, Change, accept_state};
use bequest_recovery::record::Pointer;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::checkers::corruption::CorruptionChecker;
use crate::checkers::coverage::Counts;
use crate::environment::admin::call::Call;
use crate::environment::apply_thread::ApplyThread;
use crate::environment::bootstrap;
use crate::environment::process::Replica;
use crate::environment::rng::RngStreams;
use crate::environment::store;
use crate::environment::world::{Pid, Place, SimEvent, World};
use crate::faults::crash::Termination;
use crate::faults::mix::{MILLI, Micros, OPERATED, SECOND};
use crate::{panic_message, quietly, setting};
#[cfg(planted)]
pub use latent::{descendant_of_a_reported_node, report_after_an_unread_acceptance, sound_node_behind_a_fault};
#[cfg(planted)]
pub use replays::restart_after_a_resolved_divergence;

const SEEDS: u64 = 90;
/// The last round begins with corrupt states, and most others with a divergence.
const ROUNDS: u64 = 3;
/// Longer than a poll, so every member has the current notes and reports.
const SETTLES_WITHIN: Micros = 1_500 * MILLI;
const TIMEOUT: Micros = 120 * SECOND;

#[derive(Clone, Copy, Debug)]
enum Action {
    Accept,
    Add,
    Remove,
    Withdraw,
    Transfer,
    Rebuild,
    Start,
    Kill,
    Restart,
    Wipe,
    Rejoin,
    Write,
    FailOver,
}

const ACTIONS: &[Action] = {
    use Action::*;
    &[
        Accept, Add, Add, Remove, Withdraw, Transfer, Rebuild, Rebuild, Start, Start, Kill, Restart, Wipe, Rejoin,
        Write, Write, FailOver,
    ]
};

struct Operator {
    world: World,
    random: StdRng,
    /// What has been done, for the message of a failure.
    actions: Vec<String>,
    /// The index of the latest divergence, once the members have had time to learn of it.
    diverged_at: Option<u64>,
    /// The [side](crate::environment::machine::State::side) that the operator wants to keep.
    chosen: u64,
    /// The member that left the chosen side.
    wrong: u64,
    /// Another member was rebuilt from a wrong state, which may count as choosing it. Any one side will do then.
    accepts_any: bool,
    /// All members have reported `ok` since the latest divergence.
    is_resolved: bool,
    /// The stored snapshots, cached for this pointer.
    stored: (Pointer, Vec<Stored>),
    /// The members whose next command corrupts their state.
    unreported: Vec<u64>,
    /// A fault has had time to spread, so snapshots and healthy members may have it.
    has_latent_fault: bool,
}

/// What a stored snapshot really holds.
#[derive(Clone, Copy, Debug)]
struct Stored {
    side: u64,
    is_faulty: bool,
}

fn place(node: u64) -> Place {
    Place { node, host: 0 }
}

impl Operator {
    fn new(seed: u64) -> Self {
        let mix = &OPERATED[seed as usize % OPERATED.len()];
        let mut world = World::empty(RngStreams::seeded(seed), mix, setting("BEQUEST_TRACE") == Some(1));
        (world.is_manual, world.corruption) = (true, Some(CorruptionChecker::default()));
        let (random, actions) = (StdRng::seed_from_u64(seed), vec![format!("{} durable={}", mix.name, world.durable)]);
        Self {
            world,
            random,
            actions,
            diverged_at: None,
            chosen: 0,
            wrong: 0,
            accepts_any: false,
            is_resolved: true,
            stored: Default::default(),
            unreported: Vec::new(),
            has_latent_fault: false,
        }
    }

    fn start(&mut self) {
        self.change(Change::Upgrade);
        if self.world.mix.store.is_some() {
            self.change(Change::MoveToStore(store::location()));
        }
        if self.random.random_bool(0.5) {
            self.act(Action::Add, 3);
        }
        self.recover();
    }

    fn run(&mut self) {
        self.start();
        for round in 1..=ROUNDS {
            if round == ROUNDS {
                self.corrupt();
            } else if self.random.random_bool(0.8) {
                self.diverge(round);
            }
            for _ in 0..self.random.random_range(3..16) {
                let (action, node) = (self.pick(ACTIONS), self.pick(&[1, 2, 3]));
                self.act(action, node);
            }
            self.recover();
        }
        self.world.must_converge();
        self.world.must_fail_over();
    }

    /// Does nothing if the action does not apply to the node. The pause after it may be too short for it to finish.
    fn act(&mut self, action: Action, node: u64) {
        let (is_member, pid) = (self.world.is_member(node), self.pid(node));
        let has_joined = self.working().contains(&node);
        let applies = match action {
            Action::Accept => self.has_chosen_side(node) && !self.is_corrupt(node),
            Action::Add => !is_member && pid.is_none(),
            Action::Remove => is_member && self.members().len() > 1,
            Action::Rebuild => has_joined && (self.is_resolved || !self.has_chosen_side(node)),
            Action::Withdraw | Action::Transfer | Action::Write | Action::Rejoin => has_joined,
            Action::Start => is_member && pid.is_none(),
            Action::Kill | Action::Restart | Action::Wipe | Action::FailOver => true,
        };
        if !applies {
            return;
        }
        self.log(&format!("{action:?}"), node);
        match action {
            Action::Accept => drop(self.try_accept(node)),
            Action::Add => self.change(Change::Add(node)),
            Action::Remove => self.change(Change::Remove(node)),
            Action::Withdraw => self.send_event(node, GroupInput::SetCandidate(false)),
            Action::Transfer => self.transfer(node),
            Action::Rebuild => {
                // In a pair, this chooses the only state that is left, even if the rebuild is then interrupted.
                let is_lost = self.world.notes().is_replaced(node);
                self.accepts_any |= is_lost && node != self.wrong && self.members().len() == 2;
                self.world.rebuild(pid.expect("it runs"), 0);
            }
            Action::Start => {}
            Action::Kill | Action::Restart => self.kill(node),
            Action::Wipe => {
                self.kill(node);
                self.wipe_disk(node);
            }
            Action::Rejoin => {
                let pid = pid.expect("it runs");
                self.world.leave(pid, 0, GroupInput::Leave);
                self.until("the replica leaves", |this| this.replica(node).is_none_or(|it| !it.joined));
                self.world.rejoin(pid, 0);
                self.until("the replica joins", |this| this.replica(node).is_none_or(|it| it.joined));
            }
            Action::Write => (0..self.pick(&[1, 10, 40])).for_each(|_| self.write(node)),
            Action::FailOver => {
                self.settle();
                self.until("the rebuilds end", |this| !this.is_rebuilding());
                self.world.must_fail_over();
            }
        }
        if matches!(action, Action::Add | Action::Start | Action::Restart | Action::Wipe) && self.world.is_member(node)
        {
            self.world.start_process(place(node));
        }
        let longest = self.pick(&[20 * MILLI, 200 * MILLI, 600 * MILLI]);
        let pause = self.random.random_range(1..longest);
        self.pass(pause);
    }

    /// Returns `false` if the node's state is being replaced.
    fn try_accept(&mut self, node: u64) -> bool {
        let call = Call::new(async move |zk| accept_state(zk, &bootstrap::name(0), node).await);
        let result = call.complete(&mut self.world.zoo);
        self.world.deliver_responses();
        if matches!(result, Err(AdminError::StateIsBeingReplaced { .. })) {
            return false;
        }
        result.expect("it is a member");
        self.corruption().accepted();
        // I15 lets an accepted state be published.
        self.has_latent_fault |= self.is_corrupt(node);
        true
    }

    fn accept(&mut self, node: u64) {
        let end = self.world.now + TIMEOUT;
        while !self.try_accept(node) {
            assert!(self.world.now < end, "I8: n{node} is never accepted: {}", self.world.describe());
            self.pass(10 * MILLI);
        }
    }

    /// Lets every member learn the notes. I26: those that then serve have states of one side.
    fn settle(&mut self) {
        let notes = self.world.notes();
        self.pass(SETTLES_WITHIN);
        let Some(index) = self.diverged_at.filter(|_| self.world.notes() == notes) else { return };
        let serves = |it: &&Replica| it.status().is_some_and(Status::is_healthy) && it.machine.applied() >= index;
        let sides = BTreeSet::from_iter(self.replicas().filter(serves).map(|replica| replica.machine.side()));
        assert!(sides.len() <= 1, "I26: the sides {sides:?} serve: {}", self.world.describe());
    }

    fn corruption(&mut self) -> &mut CorruptionChecker {
        self.world.corruption.as_mut().expect("these runs have the checker")
    }

    /// Moves one member's state to a new side. A third member may be down meanwhile.
    fn diverge(&mut self, round: u64) {
        let members = self.members();
        let (wrong, absent) = (self.pick(&members), self.pick(&members));
        if members.len() == 3 && absent != wrong {
            self.act(Action::Kill, absent);
        }
        self.until("the members catch up", Self::has_caught_up);
        self.log("Diverge", wrong);
        (self.diverged_at, self.is_resolved, self.wrong) = (None, false, wrong);
        let side = 2 * round + self.pick(&[0, 1]);
        self.world.replica_mut(self.pid(wrong).expect("it runs"), 0).machine.diverge(side);
        self.write(wrong);
        self.until("the divergence is detected", Self::reports_divergence);
        let found = self.replicas().find_map(|replica| replica.divergence());
        self.pass(SETTLES_WITHIN);
        self.diverged_at = found.map(|divergence| divergence.index);
        // The stored snapshots now take the leader's side.
        self.act(Action::Write, wrong);
    }

    /// Corrupts one state or more, whose applications report that at once. A snapshot may be in progress.
    fn corrupt(&mut self) {
        let (members, writes) = (self.members(), self.random.random_range(0..12));
        (0..writes).for_each(|_| self.write(members[0]));
        self.diverged_at = None;
        let count = self.random.random_range(1..=members.len());
        let victims = Vec::from_iter(members.sample(&mut self.random, count).copied());
        for node in &victims {
            self.log("Corrupt", *node);
            self.world.replica_mut(self.pid(*node).expect("it runs"), 0).machine.corrupt_silently();
        }
        self.unreported.clone_from(&victims);
        while !self.unreported.is_empty() {
            self.write(members[0]);
        }
    }

    fn is_corrupt(&self, node: u64) -> bool {
        self.replica(node).is_some_and(|it| it.machine.state().is_faulty)
    }

    fn is_reported(&self, node: u64) -> bool {
        self.world.notes().report(node).is_some()
    }

    /// I15: no snapshot holds a state that was reported as soon as it became corrupt.
    fn check_reports(&mut self) {
        while let Some(found) = self.unreported.iter().position(|node| self.is_corrupt(*node)) {
            let node = self.unreported.remove(found);
            self.report(node);
        }
        let is_published = !self.has_latent_fault && self.stored().iter().any(|snapshot| snapshot.is_faulty);
        assert!(!is_published, "I15: a reported state was published");
    }

    fn report(&mut self, node: u64) {
        self.corruption().reporting(node);
        self.world.report_corruption(self.pid(node).expect("it runs"), 0);
    }

    /// Brings at least two members back, and resolves a divergence by accepting one, from which the others are rebuilt.
    fn recover(&mut self) {
        self.await_exits();
        if let [only] = self.members()[..] {
            self.act(Action::Add, only % 3 + 1);
        }
        for node in self.members() {
            self.act(Action::Start, node);
            self.send_event(node, GroupInput::SetCandidate(true));
        }
        self.until("the members catch up", Self::has_caught_up);
        self.settle();
        let are_reported = !self.reports_divergence() && self.members().iter().all(|node| self.is_reported(*node));
        if are_reported || self.working().is_empty() {
            self.log("NoSoundState", 0);
            self.act(Action::Wipe, self.members()[0]);
            self.until("the members catch up", Self::has_caught_up);
            // Leaving an odd side changes the digest, so the recovered state may reveal a divergence.
            self.pass(SETTLES_WITHIN);
        }
        self.repeat("the choice", Self::choose, |this| !this.reports_divergence());
        latent::accept_what_no_member_can_repair(self);
        self.until("all members report ok", |this| this.replicas().all(is_ok));
        assert!(
            self.has_latent_fault || !(1..=3).any(|node| self.is_corrupt(node)),
            "I15: ok is reported with a corrupt state"
        );
        let side = self.replicas().next().expect("members run").machine.side();
        (self.chosen, self.accepts_any, self.is_resolved) = (side, false, true);
    }

    /// Waits until the removed nodes have exited. A stopped replica no longer reads the ballot, so its node is killed.
    fn await_exits(&mut self) {
        for node in 1..=3 {
            let has_stopped =
                self.pid(node).is_some_and(|pid| keeps_sound_state(&self.world.processes[&pid].replicas[0]));
            if has_stopped && !self.world.is_member(node) {
                self.kill(node);
            }
        }
        self.until("removed nodes exit", |this| this.replicas().count() == this.world.processes.len());
    }

    /// Accepts a state, unless one is chosen already. That choice does not outlive the state.
    fn choose(&mut self) {
        let (notes, working) = (self.world.notes(), self.working());
        if !notes.side().is_some_and(|side| side.is_chosen && side.nodes.iter().any(|node| working.contains(node))) {
            let source = working.iter().copied().find(|node| self.has_chosen_side(*node)).unwrap_or(working[0]);
            self.log("Choose", source);
            self.chosen = self.replica(source).expect("it runs").machine.side();
            self.accept(source);
        }
        latent::accept_what_no_member_can_repair(self);
    }

    /// I11: while any member reports `ok`, the states in use and the stored snapshots are of the chosen side.
    fn check(&mut self) {
        let Some(index) = self.diverged_at else { return };
        let mut others = (1..=3).filter(|node| *node != self.wrong).filter_map(|node| self.replica(node));
        let leads_wrongly = |it: &Replica| it.role() == ReplicaRole::Leader && it.machine.side() != self.chosen;
        self.accepts_any |= others.any(|it| !it.lifecycle.rebuilds.is_empty()) && self.replicas().any(leads_wrongly);
        let Some(side) = self.replicas().find(|replica| is_ok(replica)).map(|replica| replica.machine.side()) else {
            return;
        };
        let chosen = if self.accepts_any { side } else { self.chosen };
        let is_in_use = |it: &&Replica| {
            matches!(it.role(), ReplicaRole::Leader | ReplicaRole::Follower) && it.machine.applied() >= index
        };
        let are_chosen = self.replicas().filter(is_in_use).all(|replica| replica.machine.side() == chosen);
        assert!(are_chosen, "I11: ok is reported with a state of a side that was not chosen");
        let are_chosen = self.stored().iter().all(|snapshot| snapshot.side == chosen);
        assert!(are_chosen, "I11: ok is reported with a snapshot of a side that was not chosen");
    }

    fn stored(&mut self) -> &[Stored] {
        let (world, mirror) = (&self.world, &self.world.groups[0].mirror);
        if self.stored.0 != mirror.pointer {
            let names = [mirror.pointer.previous, mirror.pointer.newest].into_iter().flatten();
            let hosts: Vec<ApplyThread> = match mirror.published().next() {
                Some(catalog) => catalog.snapshots.iter().map(|snapshot| world.restore(0, snapshot)).collect(),
                None => names
                    .map(|name| ApplyThread::restored(false, mirror.chunks(name, &world.zoo), name.index))
                    .collect(),
            };
            let stored =
                hosts.iter().map(|machine| Stored { side: machine.side(), is_faulty: machine.state().is_faulty });
            self.stored = (mirror.pointer.clone(), stored.collect());
        }
        &self.stored.1
    }

    /// Whether the member runs, and has passed the divergence on the chosen side.
    fn has_chosen_side(&self, node: u64) -> bool {
        self.replica(node)
            .is_some_and(|it| it.machine.side() == self.chosen && Some(it.machine.applied()) >= self.diverged_at)
    }

    fn reports_divergence(&self) -> bool {
        self.replicas().any(|replica| replica.divergence().is_some())
    }

    fn is_rebuilding(&self) -> bool {
        self.replicas().any(|replica| !replica.lifecycle.rebuilds.is_empty())
    }

    fn has_caught_up(&self) -> bool {
        let group = &self.world.groups[0];
        let notes = self.world.notes();
        let can_be_led = self.working().into_iter().any(|node| notes.may_lead(node));
        let is_led = !group.mirror.ballot.0.vacant && self.world.leader().is_some();
        let is_current = |it: &Replica| {
            matches!(it.role(), ReplicaRole::Leader | ReplicaRole::Follower)
                && (it.machine.applied() == group.mirror.end().index || !can_be_led)
        };
        let is_idle = group.clients.waiting() == 0 && !self.is_rebuilding();
        is_idle && is_led == can_be_led && self.replicas().filter(|it| !keeps_sound_state(it)).all(is_current)
    }

    /// The running members whose replica has not stopped before a snapshot in doubt.
    fn working(&self) -> Vec<u64> {
        (1..=3).filter(|node| self.replica(*node).is_some_and(|it| it.joined && !keeps_sound_state(it))).collect()
    }

    fn members(&self) -> Vec<u64> {
        self.world.groups[0].mirror.configurations.current().members.clone()
    }

    fn pid(&self, node: u64) -> Option<Pid> {
        self.world.at(place(node))
    }

    /// The replica of a running member.
    fn replica(&self, node: u64) -> Option<&Replica> {
        self.pid(node).filter(|_| self.world.is_member(node)).map(|pid| &self.world.processes[&pid].replicas[0])
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica> {
        (1..=3).filter_map(|node| self.replica(node))
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *from.choose(&mut self.random).expect("there is a choice")
    }

    fn change(&mut self, change: Change) {
        assert_eq!(self.world.reconfigure(change), Ok(true));
    }

    fn send_event(&mut self, node: u64, input: GroupInput) {
        self.world.send_group_input(self.pid(node).expect("it runs"), 0, input);
    }

    fn transfer(&mut self, node: u64) {
        if let Some(leader) = self.world.leader() {
            self.world.send_group_input(leader, 0, GroupInput::TransferTo(NodeId(node)));
        }
    }

    fn kill(&mut self, node: u64) {
        let Some(pid) = self.pid(node) else { return };
        let termination = self.pick(&[Termination::Process, Termination::Power, Termination::Exit]);
        self.world.terminate(pid, termination);
    }

    fn wipe_disk(&mut self, node: u64) {
        self.world.disks.remove(&place(node));
        self.corruption().disk_lost(node);
    }

    fn write(&mut self, node: u64) {
        self.world.forward_write(0, self.pid(node).expect("it runs"), Duration::from_secs(3));
        self.pass(10 * MILLI);
    }

    fn pass(&mut self, time: Micros) {
        let end = self.world.now + time;
        self.world.after(time, SimEvent::Moment);
        while self.world.run(1, end, |_| false) {
            self.check();
            self.check_reports();
        }
    }

    fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let end = self.world.now + TIMEOUT;
        while !holds(self) {
            assert!(self.world.now < end, "I8: timed out before {what}: {}", self.world.describe());
            self.pass(10 * MILLI);
        }
    }

    /// Repeats a request, which may be refused while links and reports are not yet up to date.
    fn repeat(&mut self, what: &str, request: impl Fn(&mut Self), is_done: impl Fn(&Self) -> bool) {
        let end = self.world.now + TIMEOUT;
        while !is_done(self) {
            assert!(self.world.now < end, "I8: {what} never succeeds: {}", self.world.describe());
            request(self);
            self.pass(100 * MILLI);
            self.until("the members catch up", Self::has_caught_up);
        }
    }

    /// Records an action, with each running member's role, reason code and side before it.
    fn log(&mut self, action: &str, node: u64) {
        let millis = self.world.now / MILLI;
        let mut line = format!("{millis} ms: {action} n{node}; snapshots={:?}", self.stored());
        for (node, replica) in (1..=3).filter_map(|node| Some((node, self.replica(node)?))) {
            let (code, machine) = (replica.reason_code(), &replica.machine);
            line += &format!(" n{node}={:?}", (replica.role(), code, machine.side(), machine.state()));
        }
        self.world.counts.one(action);
        self.world.note(&line, || line.clone());
        self.actions.push(line);
    }
}

fn keeps_sound_state(replica: &Replica) -> bool {
    replica.status().is_some_and(|status| matches!(status.stopped, Some(GroupError::SnapshotInDoubt { .. })))
}

fn is_ok(replica: &Replica) -> bool {
    replica.reason_code() == Some(ReasonCode::Ok)
}

/// Plays the selected seeds, of which there are `default_seeds` unless the environment sets a number. A run of that
/// many must reach each of the `outcomes`.
fn play(run: fn(&mut Operator), default_seeds: u64, outcomes: &[&str]) {
    let first = setting("BEQUEST_FIRST_SEED").unwrap_or(0);
    let seeds = setting("BEQUEST_SEEDS").unwrap_or(default_seeds);
    let (mut counts, mut failed) = (Counts::default(), Vec::new());
    for seed in first..first + seeds {
        let mut operator = Operator::new(seed);
        let result = quietly(|| catch_unwind(AssertUnwindSafe(|| run(&mut operator))));
        operator.world.trace.lines().for_each(|line| eprintln!("{line}"));
        counts.merge(&operator.world.counts);
        if let Err(payload) = result {
            operator.log("End", 0);
            operator.actions.push(format!("{:?}", operator.world.notes()));
            println!("seed {seed}: {}\n  {}", panic_message(&*payload), operator.actions.join("\n  "));
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "replay with BEQUEST_SEEDS=1 and one of these as BEQUEST_FIRST_SEED: {failed:?}");
    for what in ACTIONS.iter().map(|action| format!("{action:?}")).chain(outcomes.iter().map(ToString::to_string)) {
        println!("{what}: {}", counts.get(&what));
        assert!(seeds < default_seeds || counts.get(&what) > 0, "never reached: {what}");
    }
}

#[test]
fn operator_actions_keep_the_invariants() {
    play(Operator::run, SEEDS, &["Choose", "NoSoundState", "rebuild completed", "ready standby took over"]);
}

/// Plays one run with latent faults, and panics if it fails.
#[cfg(planted)]
pub fn play_latent_faults(seed: u64) {
    latent::run(&mut Operator::new(seed));
}
