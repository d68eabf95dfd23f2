//! Replicas whose state is behind while a divergence ends, because they have restarted or are slow (I11).

use super::{Action, Operator, SETTLES_WITHIN, is_ok, place};
use crate::environment::world::SimEvent;
use crate::faults::crash::Termination;
use crate::faults::mix::{MILLI, SECOND};

fn in_memory() -> impl Iterator<Item = Operator> {
    (0..36).map(Operator::new).filter(|operator| !operator.world.durable)
}

/// Starts a group with exactly `count` members.
fn start(operator: &mut Operator, count: usize) {
    operator.start();
    operator.act(if count == 3 { Action::Add } else { Action::Remove }, 3);
    operator.recover();
}

fn hang(operator: &mut Operator, node: u64) {
    operator.until("the state machine is idle", |this| this.replica(node).is_some_and(|it| !it.machine_busy));
    operator.world.replica_mut(operator.pid(node).expect("it runs"), 0).machine_busy = true;
}

fn end_hang(operator: &mut Operator, node: u64) {
    let pid = operator.pid(node).expect("it runs");
    if operator.replica(node).expect("it runs").machine.idle() {
        operator.world.replica_mut(pid, 0).machine_busy = false;
    } else {
        operator.world.after(0, SimEvent::MachineJob(pid, 0));
    }
}

/// Returns as soon as `node` has been rebuilt, which chooses the side of `source`.
fn rebuild(operator: &mut Operator, node: u64, source: u64) {
    operator.chosen = operator.replica(source).expect("it runs").machine.side();
    for _ in 0..50 {
        operator.pass(200 * MILLI);
        let pid = operator.pid(node).expect("it runs");
        operator.world.replica_mut(pid, 0).lifecycle.rebuilt.clear();
        operator.world.rebuild(pid, 0);
        while operator.is_rebuilding() {
            operator.pass(MILLI);
        }
        if operator.world.replica_mut(pid, 0).lifecycle.rebuilt.iter().any(Result::is_ok) {
            return;
        }
    }
    panic!("n{node} is never rebuilt: {}", operator.world.describe());
}

/// Restarts a member with a state machine that applies nothing until `end_hang`.
fn restart_slowly(operator: &mut Operator, node: u64) {
    operator.world.terminate(operator.pid(node).expect("it runs"), Termination::Process);
    operator.world.start_process(place(node));
    hang(operator, node);
}

/// The operator keeps a side that a replay of the log does not give. Its member then restarts without its state, but with
/// a local log that still begins before the differing entry.
pub fn restart_after_a_resolved_divergence() {
    let mut restarts = 0;
    for mut operator in in_memory() {
        operator.start();
        operator.diverge(1);
        let source = operator.wrong;
        operator.chosen = operator.replica(source).expect("it runs").machine.side();
        operator.recover();

        operator.act(Action::Restart, source);
        operator.until("all members report ok", |this| this.has_caught_up() && this.replicas().all(is_ok));
        assert!(operator.has_chosen_side(source), "I11: n{source} has left the chosen side");
        restarts += 1;
    }
    assert!(restarts > 0, "all states were durable");
}

#[test]
fn a_state_in_memory_keeps_the_chosen_side_after_a_restart() {
    restart_after_a_resolved_divergence();
}

/// The source of a rebuild restarts at various times around the end of the divergence, and its replay is slow.
#[test]
fn a_restart_as_a_divergence_ends_keeps_the_chosen_side() {
    let mut kept_open = 0;
    for pause in [0, 5, 20, 100] {
        for mut operator in in_memory() {
            start(&mut operator, 2);
            operator.diverge(1);
            let (source, other) = (operator.wrong, 3 - operator.wrong);
            rebuild(&mut operator, other, source);
            operator.pass(pause * MILLI);

            restart_slowly(&mut operator, source);
            operator.pass(3 * SECOND);
            kept_open += u32::from(operator.reports_divergence());
            end_hang(&mut operator, source);
            operator.until("the members catch up", Operator::has_caught_up);
            operator.recover();
            assert!(operator.has_chosen_side(source) && operator.has_chosen_side(other), "I11: the sides differ");
        }
    }
    assert!(kept_open > 0, "I11: no replay has kept a divergence open");
}

/// The standby has received entries beyond the new snapshots, so it must not restore one when it takes over.
#[test]
fn a_slow_standby_takes_over_after_a_resolved_divergence() {
    for mut operator in (0..24).map(Operator::new) {
        start(&mut operator, 3);
        let wrong = (1..=3).find(|node| operator.pid(*node) == operator.world.leader()).expect("one leads");
        let (source, slow) = (wrong % 3 + 1, (wrong + 1) % 3 + 1);
        operator.world.replica_mut(operator.pid(wrong).expect("it runs"), 0).machine.diverge(2);
        operator.write(wrong);
        operator.until("the divergence is detected", Operator::reports_divergence);
        operator.pass(SETTLES_WITHIN);

        rebuild(&mut operator, wrong, source);
        operator.until("the divergence ends", |this| this.world.notes().divergence().is_none() && this.has_caught_up());
        operator.repeat("the transfer", |this| this.transfer(source), |this| this.world.leader() == this.pid(source));
        hang(&mut operator, slow);
        operator.write(source);
        operator.write(source);
        operator.pass(SETTLES_WITHIN);
        operator.kill(source);
        operator.kill(wrong);
        operator.pass(SECOND);
        end_hang(&mut operator, slow);

        operator.until("the standby leads", Operator::has_caught_up);
        assert_eq!(operator.world.leader(), operator.pid(slow));
    }
}
