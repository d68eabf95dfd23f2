//! I13: a node on which a lasting fault makes small calls fail reports itself unhealthy within 8 s, and stays so.

use std::time::Duration;

use bequest::replica::event::Token;
use bequest::replica::input::GroupInput;
use bequest::{ReasonCode, Role};

use super::{stage, Stage};
use crate::golden::stage::CALM;
use crate::mix::{Mix, MILLI};
use crate::network::Flaw;

/// The bound of 8 s, and the time in which calls are checked, in rounds of 250 ms.
const BOUND: u64 = 32;
const CHECKED: u64 = 32;
const TIMEOUT: Duration = Duration::from_secs(7);
const ROOMY: Mix = Mix { proposals_in_flight: (256, 1 << 20), segment_bytes: 16 << 10, wal_bytes: 16 << 20, ..CALM };
const START: &str = "start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; pass 1s";

impl Stage {
    /// As `Status::is_healthy`.
    fn is_healthy(&self, node: u64) -> bool {
        let code = self.details(node).reason_code.expect("it has a status");
        match self.role(node) {
            Role::Leader => code.can_serve(),
            Role::Follower => code.can_serve() && code != ReasonCode::Lagging,
            _ => false,
        }
    }

    fn submit(&mut self, node: u64, bytes: usize) -> Token {
        let pid = self.pid(node);
        let (token, data) = self.0.new_write_of_size(0, pid, bytes);
        self.0.tell_group(pid, 0, GroupInput::Submit { token, data, timeout: TIMEOUT });
        token
    }

    /// Checks I13 under a fault that has just begun, while `writer` sends large writes.
    fn healthy_nodes_serve(&mut self, fault: &str, writer: u64) {
        self.healthy_nodes_serve_in_rounds(fault, writer, "250ms");
    }

    fn healthy_nodes_serve_in_rounds(&mut self, fault: &str, writer: u64, length: &str) {
        let (mut probes, mut last_healthy) = (Vec::new(), [0; 3]);
        for round in 0..BOUND + CHECKED + 2 * BOUND {
            for node in Vec::from_iter([1, 2].into_iter().filter(|node| self.is_healthy(*node))) {
                last_healthy[node as usize] = round;
                // The first rounds are left to a failover.
                if (BOUND..BOUND + CHECKED).contains(&round) {
                    let (write, pid) = (self.submit(node, 0), self.pid(node));
                    let read = self.0.forward_read(0, pid, None, TIMEOUT);
                    probes.extend([write, read].map(|token| (node, token, round)));
                }
            }
            self.submit(writer, 4_000);
            self.play(&format!("pass {length}"));
        }
        assert!(probes.len() > 50, "{fault}: the node without the fault is not healthy: {}", self.0.situation());
        for (node, token, round) in probes {
            let (process, last) = (self.process(node), last_healthy[node as usize]);
            let has_failed = process.calls.failed.contains(&token) || process.replicas[0].tokens.contains(&token);
            assert!(
                !has_failed || last < round + BOUND,
                "I13: {fault}, large writes on n{writer}: n{node} failed a call of round {round}, and was healthy in {last}"
            );
        }
        self.0.unlink(1, 2);
        self.must_recover();
        self.play("pass 3s");
        assert!(self.is_healthy(1) && self.is_healthy(2), "{fault}: {}", self.0.situation());
    }
}

pub fn a_healthy_node_serves_whatever_is_wrong_with_the_link() {
    let flaws = [Flaw::DropsLarge, Flaw::StallsAtLarge, Flaw::ResetsAtLarge, Flaw::Slow(5), Flaw::Slow(200)];
    for writer in [1, 2] {
        for flaw in flaws {
            for ways in [&[(1, 2)][..], &[(2, 1)], &[(1, 2), (2, 1)]] {
                stage(&ROOMY, |stage| {
                    stage.play(START);
                    stage.0.network.flaws.extend(ways.iter().map(|way| (*way, flaw)));
                    stage.healthy_nodes_serve(&format!("{flaw:?} on {ways:?}"), writer);
                    assert_eq!(stage.term(), 1, "{flaw:?} on {ways:?} has caused a failover");
                });
            }
        }
        for fault in ["cut n1 n2", "hold n1 messages", "hold n2 messages"] {
            stage(&ROOMY, |stage| {
                stage.play(&format!("{START}; {fault}"));
                stage.healthy_nodes_serve(fault, writer);
            });
        }
    }
}

/// Whether a short connection returns a heartbeat depends on the interval between the large writes.
pub fn a_link_that_keeps_resetting_does_not_recover() {
    for length in ["260ms", "270ms"] {
        stage(&ROOMY, |stage| {
            stage.play(START);
            stage.0.network.flaws.insert((1, 2), Flaw::ResetsAtLarge);
            stage.healthy_nodes_serve_in_rounds(&format!("resets in rounds of {length}"), 2, length);
        });
    }
}

pub fn a_healthy_node_serves_whichever_part_of_a_node_hangs() {
    for (node, writer) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        for fault in ["hold n# disk", "hold n# machine", "hold n# requests", "hold n# replies", "cut n# zookeeper"] {
            let fault = fault.replace('#', &node.to_string());
            stage(&ROOMY, |stage| {
                stage.play(&format!("{START}; {fault}"));
                stage.healthy_nodes_serve(&fault, writer);
            });
        }
    }
}

pub fn a_fault_that_all_nodes_share_leaves_the_leader_healthy() {
    let stalls = [("disk", 3_000), ("machine", 20_000), ("requests", 500)];
    for (part, millis) in stalls {
        stage(&ROOMY, |stage| {
            stage.play(&format!("{START}; hold n1 {part}; hold n2 {part}; submit n1; submit n2"));
            let end = stage.0.now + millis * MILLI;
            stage.until("the stall is over", |stage| {
                assert!(stage.is_healthy(1), "{part}: {}", stage.0.situation());
                stage.0.now >= end
            });
            stage.play(&format!("release n1 {part}; release n2 {part}; pass 2s"));
            assert!(stage.is_healthy(1) && stage.is_healthy(2) && stage.term() == 1, "{part}: {}", stage.0.situation());
        });
    }
}

pub fn a_deposed_leader_is_unhealthy_before_it_reads_the_ballot() {
    stage(&ROOMY, |stage| {
        stage.play(&format!("{START}; hold n1 replies; submit n1; until n2 leads; pass 50ms"));
        assert_eq!((stage.role(1), stage.details(1).reason_code), (Role::Leader, Some(ReasonCode::NoLeader)));
        assert_eq!(stage.status(1).term, 1, "terms are learned only from the ballot");
        stage.play("release n1 replies; pass 200ms");
        assert!(stage.is_healthy(1) && stage.role(1) == Role::Follower);
    });
}

pub fn a_leader_answers_while_its_disk_hangs_and_may_crash_then() {
    for end in ["release n1 disk", "kill n1; start n1", "kill n1 n2; wipe n2; start n1; start n2", "pass 12s"] {
        stage(&ROOMY, |stage| {
            stage.play(&format!("{START}; hold n1 disk"));
            let (began, on_disk) = (stage.0.now, stage.on_disk(1));
            (0..50).for_each(|_| stage.play("submit n1; until answered; query n1; until answered"));
            assert!(stage.0.now - began < 700 * MILLI, "took {} us", stage.0.now - began);
            assert_eq!((stage.0.groups[0].clients.acknowledged, stage.on_disk(1), stage.term()), (51, on_disk, 1));
            stage.0.disks.get_mut(&Stage::place(1)).expect("it has run").flush_machines();
            stage.play(end);
            stage.must_recover();
        });
    }
}

pub fn a_leader_passes_its_disk_only_as_far_as_a_follower_has_written() {
    for (fault, end) in [("hold n2 disk", "release n2 disk"), ("kill n2", "start n2")] {
        stage(&ROOMY, |stage| {
            stage.play(&format!("{START}; hold n1 disk; submit n1; until answered; {fault}; submit n1; pass 1s"));
            assert_eq!(stage.0.groups[0].clients.acknowledged, 2, "{fault}");
            stage.play(&format!("{end}; pass 300ms"));
            assert_eq!((stage.0.groups[0].clients.acknowledged, stage.term()), (3, 1), "{fault}");
        });
    }
}

pub fn a_leader_that_is_far_ahead_of_its_disk_transfers_its_leadership() {
    stage(&Mix { log_memory: Some(256 << 10), ..ROOMY }, |stage| {
        stage.play(&format!("{START}; hold n1 disk"));
        for _ in 0..20 {
            stage.submit(1, 4_000);
            stage.play("until answered");
        }
        stage.play("pass 3500ms");
        assert_eq!(stage.role(2), Role::Leader);
        stage.must_recover();
    });
}
