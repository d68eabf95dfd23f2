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

use super::{ACTIONS, Action, Operator, SETTLES_WITHIN, is_ok, keeps_sound_state, play};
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
    let running = operator.working();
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
    if !operator.working().contains(&node) || !operator.is_corrupt(node) || operator.is_reported(node) {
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
    let Some(node) = operator.working().into_iter().find(|node| {
        let replica = operator.replica(*node).expect("it runs");
        let is_current =
            matches!(replica.role(), ReplicaRole::Follower | ReplicaRole::Leader) && replica.machine.applied() == end;
        is_current && is_sound(operator, *node) && !operator.is_rebuilding() && operator.world.notes().serves(*node)
    }) else {
        return;
    };
    operator.log("Fill", node);
    operator.send_event(node, GroupInput::SetCandidate(true));
    fill(operator, node, "although a sound member runs");
}

/// If every running member is reported, applies one of the remedies that the runbook names.
fn apply_a_remedy(operator: &mut Operator) {
    operator.await_exits();
    operator.pass(SETTLES_WITHIN);
    let running = operator.working();
    if running.is_empty() || operator.reports_divergence() || !running.iter().all(|node| operator.is_reported(*node)) {
        return;
    }
    let mut node = operator.pick(&running);
    (0..FILL_ENTRIES / 2).for_each(|_| operator.write(node));
    let stranger = (1..=3).find(|node| !operator.world.is_member(*node));
    match (operator.random.random_range(0..3), stranger) {
        (0, _) => {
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

/// Follows the runbook if the leader's state is in doubt: accepts it, and restarts the members that have kept their own.
pub(super) fn accept_what_no_member_can_repair(operator: &mut Operator) {
    operator.pass(SETTLES_WITHIN);
    // A failed transfer is repeated only after a pause.
    operator.until("the soundest member leads", |this| this.has_caught_up() && !is_about_to_yield(this));
    if let Some(node) = leader(operator).filter(|node| operator.world.notes().state_doubt(*node) != Doubt::NONE) {
        operator.log("AcceptDoubted", node);
        operator.accept(node);
    }
    for node in operator.members() {
        if operator.replica(node).is_some_and(keeps_sound_state) {
            operator.log("RestartSound", node);
            operator.act(Action::Restart, node);
        }
    }
}

fn leader(operator: &Operator) -> Option<u64> {
    operator.working().into_iter().find(|node| operator.pid(*node) == operator.world.leader())
}

/// Whether a working member that is not reported has less doubt than the leader, and may lead.
fn is_about_to_yield(operator: &Operator) -> bool {
    let Some(leader) = leader(operator) else { return false };
    let notes = operator.world.notes();
    let is_source = |peer: &u64| notes.may_lead(*peer) && !notes.state_doubt(*peer).is_reported;
    operator.working().into_iter().filter(is_source).any(|peer| notes.state_doubt(peer) < notes.state_doubt(leader))
}

fn fill(operator: &mut Operator, node: u64, when: &str) {
    let entries = |operator: &Operator| operator.world.groups[0].mirror.end().index;
    let (goal, deadline) = (entries(operator) + FILL_ENTRIES, operator.world.now + RESUMES_WITHIN);
    while entries(operator) < goal {
        assert!(operator.world.now < deadline, "I18: writes stay stopped {when}: {}", operator.world.describe());
        let before = entries(operator);
        if operator.working().contains(&node) {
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
    let doubt = operator.world.notes().snapshot_doubt(snapshot);
    let is_marked = doubt != Doubt::NONE;
    let is_faulty = operator.stored().last().is_some_and(|newest| newest.is_faulty);
    let corruption = operator.corruption();
    assert!(
        is_marked || !(is_faulty && corruption.snapshot_is_reported(base.index)),
        "I16: a backup hides a reported fault"
    );
    assert!(!doubt.is_reported || !corruption.snapshot_is_clean(base.index), "I17: a sound snapshot is reported");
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

fn is_sound(operator: &Operator, node: u64) -> bool {
    !operator.is_corrupt(node) && operator.world.corruption.as_ref().is_some_and(|corruption| corruption.is_clean(node))
}

/// While the sound node 2 is down, node 1 publishes snapshots of a fault.
fn publish_a_fault(operator: &mut Operator) {
    operator.start();
    operator.has_latent_fault = true;
    operator.act(Action::Remove, 3);
    operator.recover();
    operator.world.terminate(operator.pid(2).expect("it runs"), Termination::Exit);
    operator.until("node 1 leads", |this| this.world.leader() == this.pid(1));
    operator.world.replica_mut(operator.pid(1).expect("it runs"), 0).machine.corrupt_silently();
    fill(operator, 1, "before the report");
}

fn report_a_published_fault(operator: &mut Operator) {
    publish_a_fault(operator);
    operator.report(1);
    operator.until("the report is stored", |this| this.is_reported(1));
}

/// Node 2 needs a reported snapshot, and then one that an empty node has recovered from it. It keeps its state until an
/// operator accepts the other.
pub fn sound_node_behind_a_fault() {
    let mut stopped = 0;
    for mut operator in (0..12).map(Operator::new).filter(|operator| operator.world.durable) {
        report_a_published_fault(&mut operator);
        let is_sound = operator.world.notes().state_doubt(2) == Doubt::NONE;
        operator.act(Action::Start, 2);
        operator.until("node 2 catches up or stops", Operator::has_caught_up);
        assert!(!operator.is_corrupt(2), "I16: node 2 has the fault");
        // It needs no snapshot if the log is still there.
        if operator.working().contains(&2) || !is_sound {
            continue;
        }
        stopped += 1;

        operator.act(Action::Wipe, 1);
        fill(&mut operator, 1, "after the remedy");
        operator.world.terminate(operator.pid(2).expect("it runs"), Termination::Exit);
        operator.act(Action::Start, 2);
        operator.until("node 2 stops", |this| this.replica(2).is_some_and(keeps_sound_state));
        assert!(!operator.is_corrupt(2), "I16: node 2 has the fault");

        operator.accept(1);
        operator.act(Action::Restart, 2);
        operator.until("all members report ok", |this| this.replicas().all(is_ok));
    }
    assert!(stopped > 0, "no replica has stopped");
}

#[test]
fn a_sound_replica_keeps_its_state_until_an_operator_accepts_the_snapshots() {
    sound_node_behind_a_fault();
}

/// Node 3 descends from the reported node 1, so node 2 stops at once. Both keep their `live` znodes, and node 3 needs a snapshot.
#[test]
fn a_sound_replica_does_not_wait_for_peers_that_cannot_help() {
    let mut stopped = 0;
    for mut operator in (0..12).map(Operator::new).filter(|operator| operator.world.durable) {
        operator.start();
        operator.has_latent_fault = true;
        operator.act(Action::Add, 3);
        operator.recover();
        for node in [2, 3] {
            operator.world.terminate(operator.pid(node).expect("it runs"), Termination::Exit);
        }
        operator.until("node 1 leads", |this| this.world.leader() == this.pid(1));
        fill(&mut operator, 1, "before node 3 returns");
        operator.act(Action::Start, 3);
        operator.until("node 3 catches up", Operator::has_caught_up);
        operator.world.terminate(operator.pid(3).expect("it runs"), Termination::Exit);
        operator.world.replica_mut(operator.pid(1).expect("it runs"), 0).machine.corrupt_silently();
        fill(&mut operator, 1, "before the report");
        operator.report(1);
        operator.until("the report is stored", |this| this.is_reported(1));
        for node in [2, 3] {
            operator.act(Action::Start, node);
            operator.until("it catches up or stops", Operator::has_caught_up);
        }
        stopped += usize::from(operator.working() == [1]);
    }
    assert!(stopped > 0, "the replicas have never stopped");
}

/// Node 2 restores a faulty snapshot before node 1 reports it.
pub fn descendant_of_a_reported_node() {
    for mut operator in (0..12).map(Operator::new) {
        publish_a_fault(&mut operator);
        operator.act(Action::Wipe, 2);
        operator.until("node 2 has the fault", |this| this.is_corrupt(2) && this.has_caught_up());
        operator.report(1);
        operator.until("the report is stored", |this| this.is_reported(1));
        operator.until("node 1 is rebuilt", |this| !this.is_reported(1) && this.replicas().all(is_ok));
        fill(&mut operator, 2, "in doubt");
        let are_in_doubt = |this: &Operator| [1, 2].map(|node| this.world.notes().state_doubt(node) != Doubt::NONE);
        assert_eq!(are_in_doubt(&operator), [true; 2], "I27: the fault has returned without a warning");
        operator.accept(2);
        assert_eq!(are_in_doubt(&operator), [false; 2]);
    }
}

#[test]
fn a_replica_that_has_restored_a_snapshot_before_its_report_serves_in_doubt() {
    descendant_of_a_reported_node();
}

/// An operator accepts the reported node 1. Its application reports the state again before the replica has read that.
pub fn report_after_an_unread_acceptance() {
    for mut operator in (0..12).map(Operator::new) {
        report_a_published_fault(&mut operator);
        operator.pass(SETTLES_WITHIN);
        operator.accept(1);
        operator.report(1);
        operator.pass(SETTLES_WITHIN);
        assert_eq!(operator.world.notes().report(1), Some(CAUSE), "I15: the acceptance has overruled a later report");
    }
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
        "RestartSound",
        "sound member's snapshot restored",
        "ReportAndExit",
        "report found at a join",
        "Fill",
        "WayOut: accept",
        "WayOut: add",
        "WayOut: wipe",
        "AcceptDoubted",
        "Backup",
        "Diverge",
    ];
    play(run, SEEDS, &outcomes);
}
