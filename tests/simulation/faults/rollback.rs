//! Runs in which ZooKeeper is rolled back to a backup, or wiped (I6).
//!
//! The writes since the backup are lost, and nothing can recover them. A node whose disk proves the loss must
//! acknowledge no more writes, stop, and keep its log. Until it has detected the rollback, its reads must still reflect
//! every acknowledged write. A node whose disk has no such evidence may serve, because it cannot detect the rollback.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use bequest::{GroupError, NodeError};
use bequest_recovery::entry::Position;
use rand::RngExt;

use crate::checkers::coverage::Counts;
use crate::checkers::fault_coverage::FaultHit;
use crate::checkers::protocol_steps::Step;
use crate::environment::machine::AppliedWrite;
use crate::environment::rng::StreamId;
use crate::environment::world::{Pid, Place, World};
use crate::faults::mix::{Micros, SECOND};
use crate::{panic_message, setting};

// Every node with evidence has detected the rollback and stopped within this time.
const DETECTED_WITHIN: Micros = 90 * SECOND;

// The number of runs for each protocol step, and their length in core steps.
const ROUNDS: u64 = 24;
const STEPS: u64 = 2_000;

/// What the checker knows about a rollback of ZooKeeper.
#[derive(Debug)]
pub struct Rollback {
    /// Tokens from this one on were issued after the rollback.
    token: u64,
    /// The disks that prove a loss, by place and group.
    evidence: BTreeMap<(Place, usize), DiskEvidence>,
    /// The groups whose log lost nothing, or was completely written again. It may have been trimmed since.
    whole: BTreeSet<usize>,
}

/// What a disk proves about the log before the rollback.
#[derive(Debug)]
struct DiskEvidence {
    /// The last index that the node knows to have been in ZooKeeper. It may still replace its later entries.
    reach: u64,
    /// The disk's entries up to `reach`.
    log: Vec<Position>,
}

impl World {
    /// Whether ZooKeeper was rolled back and the process's disk has no evidence of it. Such a process follows the new
    /// history.
    pub fn is_unaware_of_rollback(&self, pid: Pid, group: usize) -> bool {
        self.rollback.is_some() && self.reach(pid, group).is_none()
    }

    /// The last index that the process's disk knows to have been in ZooKeeper, if the disk proves a loss.
    fn reach(&self, pid: Pid, group: usize) -> Option<u64> {
        let place = self.processes.get(&pid)?.place;
        self.rollback.as_ref()?.evidence.get(&(place, group)).map(|evidence| evidence.reach)
    }

    /// Whether an applied write belongs to the original history, and not to one that began with a rollback.
    pub fn applied_in_original_history(&mut self, pid: Pid, group: usize, took: &AppliedWrite) -> bool {
        if self.is_unaware_of_rollback(pid, group) {
            return false;
        }
        match self.groups[group].mirror.write_at(took.index) {
            Some(write_at) if write_at == Some((took.key, took.value)) => true,
            None if self.rollback.is_none() || self.is_whole_again(group) => true,
            _ => !self.follows_new_history(pid, group, took.index),
        }
    }

    /// Handles a process that differs from the original history at `index`. Returns whether that is beyond its disk's
    /// evidence.
    ///
    /// A disk may know only some of the lost entries. If their leader has written those again, the node finds
    /// everything that it knew. It cannot detect the rollback then, and follows the new history.
    pub fn follows_new_history(&mut self, pid: Pid, group: usize, index: u64) -> bool {
        let follows = self.reach(pid, group).is_some_and(|reach| reach < index);
        if let (true, Some(rollback)) = (follows, &mut self.rollback) {
            rollback.evidence.remove(&(self.processes[&pid].place, group));
            self.counts.one("went on in another history, beyond all that its disk knew");
        }
        follows
    }

    /// Whether a state that was restored at `applied` belongs to the new history, although it contains everything that
    /// the disk knew.
    pub fn restored_new_history(&mut self, pid: Pid, group: usize, applied: u64) -> bool {
        let Some(reach) = self.reach(pid, group) else { return false };
        let (_, lists) = self.processes[&pid].replicas[group].machine.scan();
        let history = &self.groups[group].history;
        let holds = |up_to| (0..).zip(&lists).all(|(key, list)| list.starts_with(&history.list(key, up_to)));
        holds(reach) && !holds(applied) && self.follows_new_history(pid, group, applied)
    }

    /// Whether the group's log is complete despite a rollback. It can become complete again, because a leader retries
    /// its unanswered appends.
    pub fn is_whole_again(&mut self, group: usize) -> bool {
        let Some(rollback) = &mut self.rollback else { return false };
        if self.groups[group].mirror.is_whole(&self.zoo) {
            rollback.whole.insert(group);
        }
        rollback.whole.contains(&group)
    }

    /// Checks a reply to a client after a rollback. Returns whether it belongs to the new history, which the other
    /// checkers do not follow.
    pub fn answers_in_new_history(&mut self, pid: Pid, group: usize, token: u64, read: bool) -> bool {
        let Some(rollback) = &self.rollback else { return false };
        let knows = !self.is_unaware_of_rollback(pid, group);
        let after = token >= rollback.token;
        let is_violation = !read && knows && after;
        if is_violation && self.is_whole_again(group) {
            return true;
        }
        assert!(!is_violation, "I6: {pid:?} knows that zookeeper went back, and acknowledges {token}");
        self.counts.one(match knows {
            true => "answered before it was found that zookeeper went back",
            false => "served by who could not know that zookeeper went back",
        });
        !knows
    }

    /// Runs with random faults, rolls ZooKeeper back when a replica is in `step`, and checks how the nodes react.
    pub fn run_with_rollback(&mut self, steps: u64, until: Micros, step: Option<Step>) {
        self.run(steps / 4 * 3, until / 4 * 3, |_| false);
        let backup = self.zoo.backup();
        let reached: Vec<u64> = self.groups.iter().map(|group| group.mirror.end().index).collect();
        let mut rng = self.rng(StreamId::Driver);
        // If nothing is written in this interval, the rollback loses nothing.
        let between = rng.random_range(0..SECOND);
        self.run(u64::MAX, self.now + between, |_| false);
        let until = self.now + 5 * SECOND;
        self.run(u64::MAX, until, |world| {
            let steps = || world.pids().into_iter().flat_map(|pid| world.steps_of(pid));
            step.is_none_or(|wanted| steps().any(|step| step == wanted))
        });
        self.record_hit_on_all(FaultHit::RolledBack);
        let wiped = rng.random_ratio(1, 5);
        let killed: Vec<Pid> = self.pids().into_iter().filter(|_| rng.random_bool(0.4)).collect();
        for pid in killed {
            self.kill_now(pid, false);
        }
        self.roll_back_zookeeper(|zoo| if wiped { zoo.wipe() } else { zoo.roll_back(&backup) }, wiped, &reached);
        self.heal();
        let until = self.now + DETECTED_WITHIN;
        self.run(u64::MAX, until, |world| world.all_detected_rollback());
        self.check_rollback_detected(wiped);
        self.counts.one("lives in which zookeeper went back");
    }

    /// Rolls ZooKeeper back by calling `how`, and breaks every connection. `reached` has each group's last index in the
    /// backup.
    pub fn roll_back_zookeeper(
        &mut self,
        how: impl FnOnce(&mut bequest_recovery::model::ZooModel),
        wiped: bool,
        reached: &[u64],
    ) {
        let mut evidence = BTreeMap::new();
        for place in self.places() {
            for (group, index) in reached.iter().enumerate() {
                let Some(log) = self.disks.get(&place).and_then(|disk| disk.group(group).log) else { continue };
                let known = log.known.position.index.max(log.commit);
                if !wiped && known <= *index {
                    continue;
                }
                // A leader that has not detected the rollback may still replace entries that never reached ZooKeeper.
                let written = &self.groups[group].mirror.log;
                let there = |position: &Position| {
                    let entry = written.get(position.index as usize - 1);
                    position.index <= known && entry.is_some_and(|(_, hash)| *hash == position.hash)
                };
                let log = log.entries.slots().map(|slot| slot.position).filter(there).collect();
                evidence.insert((place, group), DiskEvidence { reach: known, log });
            }
        }
        self.counts.add("disks that knew more than zookeeper", evidence.len() as u64);
        self.rollback = Some(Rollback { token: self.next_serial(), evidence, whole: BTreeSet::new() });
        self.expects_stops = true;
        self.note(("backwards", wiped), || format!("zookeeper goes back, wiped: {wiped}"));
        how(&mut self.zoo);
        for group in 0..self.groups.len() {
            self.is_whole_again(group);
        }
        for pid in self.pids() {
            self.break_connection(pid, 0);
        }
    }

    /// The places at which a group or the whole node has stopped.
    pub fn stopped_places(&self) -> BTreeSet<Place> {
        let place = |pid: &Pid| {
            let living = self.processes.get(pid).map(|process| process.place);
            living.or_else(|| self.last_places.get(pid).copied())
        };
        let groups = self.stops.iter().filter_map(|(pid, _)| place(pid));
        groups.chain(self.node_stops.iter().filter_map(|(pid, _)| place(pid))).collect()
    }

    fn all_detected_rollback(&self) -> bool {
        let Some(rollback) = &self.rollback else { return true };
        let found = self.stopped_places();
        rollback.evidence.keys().all(|(place, _)| found.contains(place))
    }

    /// Checks that each node that stopped has named the cause, and that each disk with evidence has kept its log.
    pub fn check_rollback_detected(&mut self, wiped: bool) {
        let Some(rollback) = &self.rollback else { return };
        let found = self.stopped_places();
        let mut whole = 0;
        for ((place, group), DiskEvidence { log, .. }) in &rollback.evidence {
            // A leader retries its unanswered appends. If only those were lost, nothing is missing and no node stops.
            whole += u64::from(!found.contains(place));
            assert!(!wiped || found.contains(place), "{place:?} says nothing of a zookeeper that was wiped");
            let kept = self.disks[place].group(*group).log.expect("a log is never deleted").entries;
            let there = |position: &Position| {
                position.index <= kept.base().index || kept.position(position.index) == Some(*position)
            };
            assert!(log.iter().all(there), "{place:?} changed its log to match a zookeeper that went back");
        }
        let stopped = found.len() as u64;
        for (_, error) in &self.stops {
            let named = matches!(
                error,
                GroupError::WentBackwards { .. } | GroupError::Damaged { .. } | GroupError::ObjectUnreadable { .. }
            );
            assert!(named || wiped, "stopped for another reason: {error}");
        }
        for (_, error) in &self.node_stops {
            // Registrations are rolled back too. A process that has lost its own considers itself superseded.
            let gone = matches!(error, NodeError::Superseded { .. });
            let named = wiped && matches!(error, NodeError::NoSuchCluster { .. });
            assert!(named || gone, "stopped for another reason: {error}");
        }
        assert!(!wiped || self.zoo.head().iter().count() == 0, "a wiped zookeeper was founded anew");
        self.counts.add("stopped because zookeeper went back", stopped);
        self.counts.add("zookeeper made whole again, or not looked at to the end", whole);
    }
}

fn run_seed(seed: u64, keep_trace: bool) -> World {
    let mix = crate::faults::mix::MIXES.iter().find(|mix| mix.backwards).expect("there is such a mix");
    let step = Step::ALL[(seed % Step::ALL.len() as u64) as usize];
    let mut world = World::new(seed, mix, keep_trace);
    let result = catch_unwind(AssertUnwindSafe(|| world.run_with_rollback(STEPS, Micros::MAX, Some(step))));
    world.trace.lines().for_each(|line| eprintln!("{line}"));
    let Err(what) = result else { return world };
    panic!(
        "seed {seed}, when somebody is in {step}: {}\n  replay: BEQUEST_SEED_BACKWARDS={seed} cargo test \
         --no-default-features --test simulation a_rollback_at_any_step -- --nocapture",
        panic_message(&*what)
    );
}

/// Rolls ZooKeeper back many times in each protocol step.
#[test]
fn a_rollback_at_any_step_is_refused_by_nodes_that_knew_more() {
    if let Some(seed) = setting("BEQUEST_SEED_BACKWARDS") {
        println!("{}", run_seed(seed, true).counts);
        return;
    }
    let mut counts = Counts::default();
    (0..ROUNDS * Step::ALL.len() as u64).for_each(|seed| counts.merge(&run_seed(seed, false).counts));
    println!("{counts}{}", counts.fault_hits);
    assert_eq!(counts.fault_hits.missed_steps(FaultHit::RolledBack), [], "steps in which zookeeper never went back");
    assert!(counts.get("disks that knew more than zookeeper") > 100, "{counts}");
}
