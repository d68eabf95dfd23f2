//! Runs in which a fault spreads through snapshots before an application reports it.
//!
//! [`crate::checkers::corruption`] checks I16 and I17 after every event. The actions here check I18, the remedies for a
//! full WAL, and the mark on a backup.

use std::cell::RefCell;
use std::future::Future;
use std::task::{Context, Poll, Waker};

use bequest::unstable::replica::GroupInput;
use bequest::unstable::replica::status::ReplicaRole;
use bequest_recovery::admin::{AdminError, Transport};
use bequest_recovery::export::{ObjectStore, Part, Session, StoreError, Summary, export};
use bequest_recovery::keeper::{Outcome, Request, SessionNumber};
use bequest_recovery::model::{SessionId, ZooModel};
use bequest_recovery::notes::Doubt;
use bequest_recovery::record::SnapshotName;
use bequest_recovery::store;
use rand::RngExt;

use super::{ACTIONS, Action, Operator, SETTLES_WITHIN, is_ok, play};
use crate::checkers::corruption::CAUSE;
use crate::environment::bootstrap;
use crate::environment::world::Pid;
use crate::faults::crash::Termination;
use crate::faults::mix::{Micros, SECOND};

const SEEDS: u64 = 150;
/// More entries than two WALs hold.
const FILL_ENTRIES: u64 = 60;
/// A failed transfer is repeated after 10 s.
const RESUMES_WITHIN: Micros = 40 * SECOND;

pub(super) fn run(operator: &mut Operator) {
    operator.start();
    operator.has_latent_fault = true;
    if operator.random.random_bool(0.3) {
        operator.diverge(1);
    }
    for _ in 0..operator.random.random_range(1..=2) {
        spread_fault(operator);
        for _ in 0..operator.random.random_range(3..14) {
            let node = operator.pick(&[1, 2, 3]);
            match operator.random.random_range(0..12) {
                0 | 1 => scan(operator, node),
                2 => write_through_sound_member(operator),
                3 => apply_a_remedy(operator),
                4 => back_up(operator),
                5 => operator.act(Action::Start, node),
                _ => {
                    let action = operator.pick(ACTIONS);
                    operator.act(action, node);
                }
            }
        }
    }
    operator.recover();
    let node = operator.members()[0];
    fill(operator, node, "after the recovery");
    operator.world.must_converge();
}

/// Corrupts a state while some members are down, and lets it write enough to publish snapshots.
fn spread_fault(operator: &mut Operator) {
    let running = running(operator);
    if running.is_empty() {
        return;
    }
    let leader = running.iter().copied().find(|node| operator.pid(*node) == operator.world.leader());
    let any = operator.pick(&running);
    let victim = leader.filter(|_| operator.random.random_bool(0.7)).unwrap_or(any);
    for node in running.into_iter().filter(|node| *node != victim) {
        if operator.random.random_bool(0.6) {
            operator.act(Action::Kill, node);
        }
    }
    let Some(pid) = operator.pid(victim) else { return };
    operator.log("Rot", victim);
    operator.world.replica_mut(pid, 0).machine.corrupt_silently();
    for _ in 0..operator.pick(&[1, 20, 60, 60]) {
        if operator.pid(victim).is_some() {
            operator.write(victim);
        }
    }
    if operator.random.random_bool(0.8) {
        scan(operator, victim);
    }
}

/// The application checks its state, and reports it if it is faulty. It may then exit before ZooKeeper has the report.
fn scan(operator: &mut Operator, node: u64) {
    if !running(operator).contains(&node) || !operator.is_corrupt(node) || operator.is_reported(node) {
        return;
    }
    operator.log("Report", node);
    operator.report(node);
    if operator.random.random_bool(0.4) {
        operator.log("ReportAndExit", node);
        let action = operator.pick(&[Action::Kill, Action::Restart, Action::Restart]);
        operator.act(action, node);
    } else {
        let pause = operator.pick(&[1, SECOND / 100, SECOND / 10, SECOND]);
        operator.pass(pause);
    }
}

/// I18: while a sound, current member runs, writes resume without an operator.
fn write_through_sound_member(operator: &mut Operator) {
    let end = operator.world.groups[0].mirror.end().index;
    let Some(node) = running(operator).into_iter().find(|node| {
        let replica = operator.replica(*node).expect("it runs");
        let is_current =
            matches!(replica.role(), ReplicaRole::Follower | ReplicaRole::Leader) && replica.machine.applied() == end;
        is_current && is_sound(operator, *node) && !operator.is_rebuilding()
    }) else {
        return;
    };
    operator.log("Fill", node);
    operator.send_event(node, GroupInput::SetCandidate(true));
    fill(operator, node, "although a sound member runs");
}

/// If every running member is reported, applies one of the remedies that the runbook names.
fn apply_a_remedy(operator: &mut Operator) {
    operator.until("removed nodes exit", |this| this.replicas().count() == this.world.processes.len());
    operator.pass(SETTLES_WITHIN);
    let running = running(operator);
    if running.is_empty() || !running.iter().all(|node| operator.is_reported(*node)) {
        return;
    }
    let mut node = operator.pick(&running);
    (0..FILL_ENTRIES / 2).for_each(|_| operator.write(node));
    let stranger = (1..=3).find(|node| !operator.world.is_member(*node));
    match (operator.random.random_range(0..3), stranger) {
        (0, _) if !operator.reports_divergence() => {
            operator.log("WayOut: accept", node);
            operator.accept(node);
        }
        (1, Some(stranger)) => {
            operator.log("WayOut: add", stranger);
            operator.wipe_disk(stranger);
            operator.act(Action::Add, stranger);
            node = stranger;
        }
        _ => {
            operator.log("WayOut: wipe", node);
            operator.act(Action::Wipe, node);
        }
    }
    operator.send_event(node, GroupInput::SetCandidate(true));
    fill(operator, node, "after the remedy");
}

/// A state that has taken a fault over stays reported until a sound member runs, or an operator accepts it.
pub(super) fn accept_what_no_member_can_repair(operator: &mut Operator) {
    let members = operator.members();
    let is_clean = |node: &u64| operator.world.corruption.as_ref().is_some_and(|corruption| corruption.is_clean(*node));
    if !members.iter().any(|node| is_clean(node) && !operator.is_reported(*node))
        && let Some(node) = members.into_iter().find(|node| operator.world.notes().has_taken_over(*node))
    {
        operator.log("AcceptTakenOver", node);
        operator.accept(node);
        accept_again_after_a_rebuild(operator, node);
    }
}

/// A rebuild that the member has begun before it reads the acceptance still replaces its state. The acceptance does not
/// cover the new state, so the member must warn again, and a second acceptance must end that.
fn accept_again_after_a_rebuild(operator: &mut Operator, node: u64) {
    let origin = |operator: &Operator| operator.replica(node).map(|replica| replica.machine.state().origin);
    let accepted = origin(operator);
    let warns_again = |operator: &Operator| origin(operator) != accepted && operator.world.notes().has_taken_over(node);
    operator.until("the acceptance takes effect", |this| this.replicas().all(is_ok) || warns_again(this));
    if warns_again(operator) {
        operator.pass(SETTLES_WITHIN);
        operator.log("AcceptAgain", node);
        operator.accept(node);
    }
}

fn fill(operator: &mut Operator, node: u64, when: &str) {
    let entries = |operator: &Operator| operator.world.groups[0].mirror.end().index;
    let (goal, deadline) = (entries(operator) + FILL_ENTRIES, operator.world.now + RESUMES_WITHIN);
    while entries(operator) < goal {
        assert!(operator.world.now < deadline, "I18: writes stay stopped {when}: {}", operator.world.describe());
        let before = entries(operator);
        if running(operator).contains(&node) {
            operator.write(node);
        }
        if entries(operator) == before {
            operator.pass(SECOND / 10);
        }
    }
}

/// A backup says so if its snapshot is of a reported state, and not otherwise.
fn back_up(operator: &mut Operator) {
    if operator.world.mix.store.is_some() {
        return;
    }
    let zk = Direct { session: operator.world.zoo.connect(0), zoo: RefCell::new(&mut operator.world.zoo) };
    let base = zk.export().base;
    operator.world.deliver_responses();
    operator.log("Backup", 0);
    let snapshot = SnapshotName { index: base.index, term: base.term };
    let is_marked = operator.world.notes().snapshot_doubt(snapshot) != Doubt::NONE;
    let is_faulty = operator.stored().last().is_some_and(|newest| newest.is_faulty);
    let corruption = operator.corruption();
    assert!(
        is_marked || !(is_faulty && corruption.snapshot_is_reported(base.index)),
        "I16: a backup hides a reported fault"
    );
    assert!(!is_marked || !corruption.snapshot_is_clean(base.index), "I17: the backup of a sound snapshot is in doubt");
}

/// A connection to ZooKeeper without faults or delays.
struct Direct<'a> {
    session: SessionId,
    zoo: RefCell<&'a mut ZooModel>,
}

impl Direct<'_> {
    fn export(self) -> Summary {
        let (name, mut sink) = (bootstrap::name(0), |_: Part<'_>| Ok(()));
        let mut run = Box::pin(export(&self, None::<&Self>, &name, None, &mut sink));
        // A stream of futures may yield although all of them are ready.
        loop {
            if let Poll::Ready(result) = run.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return result.expect("the group is intact");
            }
        }
    }
}

impl Transport for Direct<'_> {
    async fn request(&self, request: Request) -> Result<Outcome, AdminError> {
        Ok(self.zoo.borrow_mut().execute(self.session, &request))
    }
}

impl Session for Direct<'_> {
    fn session(&self) -> SessionNumber {
        SessionNumber(1)
    }
}

impl ObjectStore for Direct<'_> {
    async fn request(&self, url: &str, _: store::Request) -> Result<store::Reply, StoreError> {
        Err(StoreError::new(url, "the group has no store"))
    }
}

fn running(operator: &Operator) -> Vec<u64> {
    (1..=3).filter(|node| operator.replica(*node).is_some_and(|replica| replica.joined)).collect()
}

fn is_sound(operator: &Operator, node: u64) -> bool {
    !operator.is_corrupt(node) && operator.world.corruption.as_ref().is_some_and(|corruption| corruption.is_clean(node))
}

/// While the sound node 2 is down, node 1 publishes snapshots of a fault, and then reports it.
fn report_a_published_fault(operator: &mut Operator) {
    operator.start();
    operator.has_latent_fault = true;
    operator.act(Action::Remove, 3);
    operator.recover();
    operator.act(Action::Kill, 2);
    operator.until("node 1 leads", |this| this.world.leader() == this.pid(1));
    operator.world.replica_mut(operator.pid(1).expect("it runs"), 0).machine.corrupt_silently();
    fill(operator, 1, "before the report");
    operator.report(1);
    operator.until("the report is stored", |this| this.is_reported(1));
}

/// The notes report node 2 before it restores a reported snapshot. It crashes in between, so its state is still sound
/// when a recovered snapshot replaces it.
pub fn interrupted_first_restore() {
    let mut interrupted = 0;
    for mut operator in (0..12).map(Operator::new).filter(|operator| operator.world.durable) {
        report_a_published_fault(&mut operator);

        operator.world.start_process(super::place(2));
        let deadline = operator.world.now + RESUMES_WITHIN;
        // It needs no snapshot if the log is still there.
        while !operator.is_reported(2) && !operator.has_caught_up() {
            assert!(operator.world.now < deadline, "node 2 does not catch up: {}", operator.world.describe());
            operator.pass(SECOND / 10_000);
        }
        if !operator.is_reported(2) || operator.is_corrupt(2) {
            continue;
        }
        operator.world.terminate(operator.pid(2).expect("it runs"), Termination::Process);
        interrupted += 1;

        operator.act(Action::Wipe, 1);
        fill(&mut operator, 1, "after the remedy");
        operator.act(Action::Start, 2);
        operator.until("node 2 has the fault", |this| this.is_corrupt(2) && this.has_caught_up());
        operator.pass(SETTLES_WITHIN);
        let reason = &operator.replica(2).and_then(|it| it.status()).expect("it runs").reason;
        assert!(reason.contains("the former state is saved") && !reason.contains("takes no snapshots"), "{reason}");
        operator.recover();
    }
    assert!(interrupted > 0, "no restore was interrupted");
}

#[test]
fn a_replica_says_that_it_took_a_fault_over_although_its_first_restore_was_interrupted() {
    interrupted_first_restore();
}

/// Node 2 restores a faulty snapshot and reports it. A crash then brings its sound state back, before or after ZooKeeper
/// has the report.
#[test]
fn a_replica_says_that_it_took_a_fault_over_although_a_crash_undid_the_restore_that_it_reported() {
    for is_stored in [false, true] {
        let mut undone = 0;
        for mut operator in (0..24).map(Operator::new).filter(|operator| operator.world.durable) {
            if !undo_a_reported_restore(&mut operator, is_stored) {
                continue;
            }
            undone += 1;
            operator.report(1);
            operator.until("the report is stored", |this| this.is_reported(1));
            operator.act(Action::Wipe, 1);
            fill(&mut operator, 1, "after the remedy");
            for action in [Action::Start, Action::Restart] {
                operator.act(action, 2);
                operator.until("node 2 has the fault", |this| this.is_corrupt(2) && this.has_caught_up());
                operator.pass(SETTLES_WITHIN);
                let reason = &operator.replica(2).and_then(|it| it.status()).expect("it runs").reason;
                assert!(reason.contains("an earlier state") && !reason.contains("takes no snapshots"), "{reason}");
            }
            operator.recover();
        }
        assert!(undone > 0, "no restore was undone");
    }
}

/// Returns whether the disk of node 2 has its sound state again.
fn undo_a_reported_restore(operator: &mut Operator, is_stored: bool) -> bool {
    operator.start();
    operator.has_latent_fault = true;
    operator.act(Action::Remove, 3);
    operator.recover();
    operator.world.terminate(operator.pid(2).expect("it runs"), Termination::Exit);
    let sound_disk = operator.world.disks[&super::place(2)].clone();
    operator.until("node 1 leads", |this| this.world.leader() == this.pid(1));
    operator.world.replica_mut(operator.pid(1).expect("it runs"), 0).machine.corrupt_silently();
    fill(operator, 1, "before the report");
    operator.act(Action::Start, 2);
    operator.until("node 2 catches up", Operator::has_caught_up);
    if !operator.is_corrupt(2) {
        return false;
    }
    operator.report(2);
    let deadline = operator.world.now + RESUMES_WITHIN;
    while is_stored && !operator.is_reported(2) {
        assert!(operator.world.now < deadline, "the report is not stored: {}", operator.world.describe());
        operator.pass(SECOND / 10_000);
    }
    operator.world.terminate(operator.pid(2).expect("it runs"), Termination::Power);
    // Only the report's file was synced.
    let disk = operator.world.disks.get_mut(&super::place(2)).expect("it exists");
    let lost = std::mem::replace(disk, sound_disk);
    disk.reports = lost.reports;
    true
}

/// Node 2 has a warning, which an operator accepts. Its application reports the state before node 2 has read that.
pub fn report_after_an_unread_acceptance() {
    let mut warned = 0;
    for mut operator in (0..12).map(Operator::new).filter(|operator| operator.world.durable) {
        report_a_published_fault(&mut operator);
        operator.act(Action::Wipe, 1);
        fill(&mut operator, 1, "after the remedy");
        operator.act(Action::Start, 2);
        operator.until("node 2 catches up", Operator::has_caught_up);
        operator.pass(SETTLES_WITHIN);
        // Node 2 needs no snapshot if the log is still there.
        if !operator.is_reported(2) || !operator.is_corrupt(2) {
            continue;
        }
        warned += 1;

        // A peer would rebuild node 2, which ends the report.
        operator.act(Action::Kill, 1);
        operator.pass(SETTLES_WITHIN);
        operator.accept(2);
        operator.report(2);
        operator.pass(SETTLES_WITHIN);
        assert_eq!(operator.world.notes().report(2), Some(CAUSE), "I15: the acceptance has overruled a later report");
    }
    assert!(warned > 0, "no replica had a warning");
}

#[test]
fn a_report_counts_although_it_follows_an_acceptance_that_the_replica_has_not_read() {
    report_after_an_unread_acceptance();
}

/// The leader publishes a fault, reports it and exits at once. A state in memory is empty at the next start.
#[test]
fn a_report_just_before_an_exit_keeps_the_fault_from_the_sound_peer() {
    for mut operator in (0..12).map(Operator::new) {
        operator.start();
        operator.has_latent_fault = true;
        operator.act(Action::Remove, 3);
        operator.recover();
        operator.repeat("the transfer", |this| this.transfer(1), |this| this.world.leader() == this.pid(1));
        operator.world.replica_mut(operator.pid(1).expect("it runs"), 0).machine.corrupt_silently();
        fill(&mut operator, 2, "before the report");
        operator.until("the members catch up", Operator::has_caught_up);
        // The follower may have fallen behind a snapshot.
        if operator.is_corrupt(2) {
            continue;
        }
        operator.report(1);
        operator.act(Action::Restart, 1);
        operator.recover();
        operator.pass(RESUMES_WITHIN);
        operator.act(Action::Wipe, 2);
        operator.recover();
        assert_eq!([1, 2].map(|node| operator.is_corrupt(node)), [false; 2], "{}", operator.actions.join("\n"));
    }
}

/// The follower stops as soon as its state has been replaced, and later returns without a peer that could rebuild it.
/// Calls `stop` as soon as node 2 has replaced its reported state. Node 2 must then count as sound without its peer.
fn stop_just_after_a_rebuild(stop: fn(&mut Operator, Pid)) {
    for mut operator in (0..12).map(Operator::new).filter(|operator| operator.world.durable) {
        operator.start();
        operator.act(Action::Remove, 3);
        operator.recover();
        operator.repeat("the transfer", |this| this.transfer(1), |this| this.world.leader() == this.pid(1));
        let follower = operator.pid(2).expect("it runs");
        operator.world.replica_mut(follower, 0).machine.corrupt_silently();
        operator.write(1);
        operator.until("node 2 has the fault", |this| this.is_corrupt(2));
        operator.report(2);
        let deadline = operator.world.now + RESUMES_WITHIN;
        while operator.is_corrupt(2) || operator.replica(2).expect("it runs").role() != ReplicaRole::Follower {
            assert!(operator.world.now < deadline, "node 2 is not rebuilt: {}", operator.world.describe());
            operator.pass(SECOND / 100_000);
        }
        stop(&mut operator, follower);

        operator.pass(SETTLES_WITHIN);
        assert!(!operator.is_reported(2), "{}", operator.world.describe());
        fill(&mut operator, 2, "after the rebuild");
    }
}

#[test]
fn a_graceful_stop_just_after_a_rebuild_leaves_no_report_against_the_sound_state() {
    stop_just_after_a_rebuild(|operator, follower| {
        operator.world.shut_down(follower);
        operator.until("node 2 exits", |this| this.pid(2) != Some(follower));
        operator.act(Action::Kill, 1);
        operator.act(Action::Start, 2);
    });
}

#[test]
fn a_replica_that_leaves_just_after_a_rebuild_is_sound_when_it_joins_again() {
    stop_just_after_a_rebuild(|operator, follower| {
        operator.world.leave(follower, 0, GroupInput::Leave);
        operator.until("node 2 leaves", |this| this.replica(2).is_some_and(|replica| !replica.joined));
        operator.world.rejoin(follower, 0);
        operator.act(Action::Kill, 1);
    });
}

#[test]
fn sound_states_outlive_faults_that_spread_before_their_report() {
    let outcomes = [
        "sound state replaced by a faulty one",
        "sound member's snapshot restored",
        "ReportAndExit",
        "report found at a join",
        "Fill",
        "WayOut: accept",
        "WayOut: add",
        "WayOut: wipe",
        "AcceptTakenOver",
        "Backup",
        "Diverge",
    ];
    play(run, SEEDS, &outcomes);
}
