//! Clients that call any node, and applications that steer the election.
//!
//! `history.rs` checks their results like those of any other client. [`CallChecker`] adds the rules for deadlines,
//! errors and candidacy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bequest::ProposeError;
use bequest::unstable::replica::status::ReplicaRole;
use bequest::unstable::replica::{
    Answer, Effect, GroupEffect, GroupInput, GroupNumber, Input, MachineEffect, NodeEffect, NodeId, Now, Token,
};
use rand::RngExt;

use crate::checkers::coverage::Counts;
use crate::checkers::history::Known;
use crate::environment::clients::Purpose;
use crate::environment::machine::KEYS;
use crate::environment::process::{Process, number};
use crate::environment::rng::{SimRng, StreamId};
use crate::environment::world::{Pid, SimEvent, World};
use crate::faults::mix::Forwarding;

/// Longer than any failover.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(20);
const TIMEOUTS_MS: [u64; 6] = [0, 5, 200, 3_000, 3_000, 20_000];
const SURGE_TIMEOUTS_MS: [u64; 6] = [1, 5, 20, 50, 200, 3_000];
/// This many calls fit into a core's queues.
const QUEUED_MAX: usize = 4;

/// Observes the inputs and effects of one core.
#[derive(Debug, Default)]
pub struct CallChecker {
    deadlines: BTreeMap<Token, Now>,
    /// The groups in which the node is not a candidate, and the step in which it withdrew.
    withdrawn: BTreeMap<GroupNumber, Now>,
    /// The groups in which it has started to seal and has not lost the ballot since.
    campaigning: BTreeSet<GroupNumber>,
    /// The errors that forwarded writes have returned.
    pub write_errors: Vec<ProposeError>,
    /// The forwarded writes and reads that have failed.
    pub failed: BTreeSet<Token>,
}

impl CallChecker {
    pub fn before_step(&mut self, now: Now, inputs: &[Input]) {
        for input in inputs {
            let Input::Group(group, input) = input else { continue };
            match *input {
                GroupInput::Submit { token, timeout, .. } | GroupInput::Query { token, timeout, .. } => {
                    self.deadlines.insert(token, now + timeout);
                }
                GroupInput::SetCandidate(false) => _ = self.withdrawn.insert(*group, now),
                GroupInput::SetCandidate(true) => _ = self.withdrawn.remove(group),
                _ => {}
            }
        }
    }

    pub fn after_step(&mut self, now: Now, effects: &[Effect], mode: Forwarding, counts: &mut Counts) {
        for effect in effects {
            match effect {
                Effect::Machine(_, MachineEffect::Apply(entries)) => {
                    let answered = entries.iter().filter_map(|entry| self.deadlines.remove(&entry.token?));
                    counts.add("forwarded write committed", answered.count() as u64);
                }
                Effect::Machine(_, MachineEffect::Query(token)) if self.deadlines.remove(token).is_some() => {
                    counts.one("forwarded read");
                }
                Effect::Answer(token, Answer::ProposalFailed(error)) => {
                    let Some(deadline) = self.deadlines.remove(token) else { continue };
                    assert!(mode != Forwarding::MustSucceed, "a forwarded write failed: {error}");
                    counts.one(match error {
                        ProposeError::Unknown if now < deadline => "forwarded write abandoned",
                        ProposeError::Unknown => "forwarded write timed out",
                        _ => "forwarded write rejected",
                    });
                    self.write_errors.push(error.clone());
                    self.failed.insert(*token);
                }
                Effect::Answer(token, Answer::ReadFailed(error)) if self.deadlines.remove(token).is_some() => {
                    assert!(mode != Forwarding::MustSucceed, "a forwarded read failed: {error}");
                    counts.one("forwarded read rejected");
                    self.failed.insert(*token);
                }
                Effect::Group(group, GroupEffect::Status(update)) => {
                    self.role_reported(now, *group, update.status.role);
                }
                Effect::Node(NodeEffect::Stop(_)) => return,
                _ => {}
            }
        }
        let overdue = self.deadlines.iter().find(|(_, deadline)| **deadline <= now);
        assert!(overdue.is_none(), "a call outlived its deadline: {overdue:?} at {now:?}");
    }

    fn role_reported(&mut self, now: Now, group: GroupNumber, role: ReplicaRole) {
        if !matches!(role, ReplicaRole::Candidate | ReplicaRole::Leader) {
            self.campaigning.remove(&group);
        } else if self.campaigning.insert(group) {
            assert!(self.withdrawn.get(&group).is_none_or(|at| *at == now), "a node sealed without being a candidate");
        }
    }
}

impl World {
    /// Makes one call on a random node.
    pub fn call_any_node(&mut self, rng: &mut SimRng, group: usize) {
        let may_fail = self.mix.forwarding != Forwarding::MustSucceed;
        let accepts = |process: &&Process| {
            let replica = &process.replicas[group];
            replica.joined && (may_fail || replica.tokens.len() < QUEUED_MAX)
        };
        let pids: Vec<Pid> = self.processes.values().filter(accepts).map(|process| process.pid).collect();
        let Some(pid) = rng.pick(&pids) else { return };
        let timeout = rng.pick(&TIMEOUTS_MS).filter(|_| may_fail).map_or(LONG_TIMEOUT, Duration::from_millis);
        let acknowledged = self.groups[group].history.floor;
        match rng.random_range(0..10) {
            0 => _ = self.forward_read(group, pid, Some(acknowledged), timeout),
            1 if may_fail => {
                _ = self.forward_read(group, pid, Some(acknowledged + 2), timeout.min(Duration::from_secs(1)));
            }
            1..5 => _ = self.forward_read(group, pid, None, timeout),
            _ => self.forward_write(group, pid, timeout),
        }
    }

    /// Sends each node up to four times the writes that its core admits, with some reads among them.
    pub fn surge(&mut self, rng: &mut SimRng, group: usize) {
        let joined = self.processes.values().filter(|process| process.replicas[group].joined);
        for pid in joined.map(|process| process.pid).collect::<Vec<_>>() {
            for _ in 0..rng.random_range(16..=64) {
                let timeout = Duration::from_millis(rng.pick(&SURGE_TIMEOUTS_MS).expect("there are timeouts"));
                self.forward_write(group, pid, timeout);
                if rng.random_ratio(1, 8) {
                    self.forward_read(group, pid, None, timeout);
                }
            }
        }
    }

    pub fn forward_write(&mut self, group: usize, pid: Pid, timeout: Duration) {
        let (token, data) = self.new_write(group, pid);
        self.send_group_input(pid, group, GroupInput::Submit { token, data, timeout });
    }

    /// Without `min_index`, the read is linearizable.
    pub fn forward_read(&mut self, group: usize, pid: Pid, min_index: Option<u64>, timeout: Duration) -> Token {
        let key = self.rng(StreamId::Keys(group)).random_range(0..KEYS);
        let known = min_index.map_or(self.groups[group].history.known(), Known::up_to);
        let token = self.ask(group, pid, Purpose::Read { key, known });
        self.send_group_input(pid, group, GroupInput::Query { token, min_index, timeout });
        token
    }

    /// Withdraws a node's candidacy for a while, or requests a transfer to any node.
    pub fn steer_election(&mut self) {
        let mut rng = self.rng(StreamId::Driver);
        let target = self.target(&mut rng);
        let Some((place, pid)) = target.victim.filter(|(_, pid)| self.processes[pid].replicas[target.group].joined)
        else {
            return;
        };
        if rng.random_bool(0.5) && self.try_inject(&rng, "withdraw", || place.to_string()) {
            self.counts.one("candidacy withdrawn");
            self.send_group_input(pid, target.group, GroupInput::SetCandidate(false));
            self.after(
                target.fault_duration,
                SimEvent::DeliverToGroup(pid, target.group, GroupInput::SetCandidate(true)),
            );
        } else if self.try_inject(&rng, "transfer", || format!("{place} to n{}", target.to)) {
            self.counts.one("leadership transfer requested");
            self.send_group_input(pid, target.group, GroupInput::TransferTo(NodeId(target.to)));
        }
    }

    pub fn send_group_input(&mut self, pid: Pid, group: usize, input: GroupInput) {
        self.enqueue(pid, Input::Group(number(group), input));
    }
}
