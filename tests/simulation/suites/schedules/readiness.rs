//! Schedules for I13 and I14: what nodes say about their health under a lasting fault.

use std::time::Duration;

use bequest::ReasonCode;
use bequest::unstable::Service;
use bequest::unstable::replica::status::ReplicaRole;
use bequest::unstable::replica::{GroupInput, Input, NodeId, Token};

use super::{Stage, stage};
use crate::environment::network::LinkFault;
use crate::environment::process::Replica;
use crate::faults::mix::{MILLI, Mix};
use crate::suites::golden::stage::CALM;

/// The bound of 8 s, and the time in which calls are checked, in rounds of 250 ms.
const BOUND: u64 = 32;
const CHECKED: u64 = 32;
const TIMEOUT: Duration = Duration::from_secs(7);
const ROOMY: Mix = Mix { proposals_in_flight: (256, 1 << 20), segment_bytes: 16 << 10, wal_bytes: 16 << 20, ..CALM };
const START: &str = "start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; pass 1s";

/// As `Status::is_healthy`.
fn is_healthy(replica: &Replica) -> bool {
    let code = replica.reason_code().expect("it has a status");
    match replica.role() {
        ReplicaRole::Leader => code.can_serve(),
        ReplicaRole::Follower => code.can_serve() && code != ReasonCode::Lagging,
        _ => false,
    }
}

impl Stage {
    fn is_healthy(&self, node: u64) -> bool {
        self.process(node).replicas.iter().all(is_healthy)
    }

    fn services(&self, node: u64) -> Vec<Service> {
        self.process(node).replicas.iter().map(|replica| replica.service()).collect()
    }

    /// As `/readyz`.
    fn is_ready(&self, node: u64) -> bool {
        let is_needed = Service::is_needed(&self.services(node));
        self.process(node).replicas.iter().all(|replica| {
            let lags = replica.reason_code() == Some(ReasonCode::Lagging);
            is_healthy(replica) || (is_needed && (lags || replica.service().is_cut_off()))
        })
    }

    fn keeps_clients(&self, node: u64) -> bool {
        self.process(node).balancer_check().is_ok()
    }

    fn must_keep_clients(&mut self, nodes: &[u64], commands: &str, millis: u64) {
        self.play(commands);
        let end = self.0.now + millis * MILLI;
        self.until("the time is over", |stage| {
            assert!(nodes.iter().all(|node| stage.keeps_clients(*node)), "{commands}: {}", stage.0.describe());
            stage.0.now >= end
        });
    }

    /// Lets n1 lead the first group, and n2 the second.
    fn lead_one_group_each(&mut self) {
        self.play(START);
        self.0.send_group_input(self.pid(1), 1, GroupInput::TransferTo(NodeId(2)));
        self.play("pass 1s");
        assert_eq!(self.0.led()[..2], [1, 1]);
    }

    fn submit(&mut self, node: u64, bytes: usize) -> Token {
        let pid = self.pid(node);
        let (token, data) = self.0.new_write_of_size(0, pid, bytes);
        self.0.send_group_input(pid, 0, GroupInput::Submit { token, data, timeout: TIMEOUT });
        token
    }

    /// Checks I13 under a fault that has just begun, while `writer` sends large writes.
    fn healthy_nodes_serve(&mut self, fault: &str, writer: u64) {
        self.healthy_nodes_serve_in_rounds(fault, writer, "250ms");
    }

    fn healthy_nodes_serve_in_rounds(&mut self, fault: &str, writer: u64, length: &str) {
        let (mut probes, mut last_healthy) = (Vec::new(), [0; 3]);
        for round in 0..BOUND + CHECKED + 2 * BOUND {
            assert!(self.keeps_clients(1) || self.keeps_clients(2), "I14: {fault}: {}", self.0.describe());
            let has_clients = |node: &u64| self.is_healthy(*node) || self.keeps_clients(*node);
            for node in Vec::from_iter([1, 2].into_iter().filter(has_clients)) {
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
        assert!(probes.len() > 50, "{fault}: the node without the fault is not healthy: {}", self.0.describe());
        for (node, token, round) in probes {
            let (process, last) = (self.process(node), last_healthy[node as usize]);
            let has_failed = process.calls.failed.contains(&token) || process.replicas[0].tokens.contains(&token);
            assert!(
                !has_failed || last < round + BOUND,
                "I13: {fault}, large writes on n{writer}: n{node} failed a call of round {round}, and was healthy in {last}"
            );
        }
        assert!(self.is_healthy(1) || self.is_healthy(2), "I14: {fault}: {}", self.0.describe());
        self.0.unlink(1, 2);
        self.must_recover();
        self.play("pass 3s");
        assert!(
            [1, 2].iter().all(|node| self.is_healthy(*node) && self.keeps_clients(*node)),
            "{fault}: {}",
            self.0.describe()
        );
    }
}

pub fn a_healthy_node_serves_whatever_is_wrong_with_the_link() {
    let link_faults = [
        LinkFault::DropsLarge,
        LinkFault::StallsAtLarge,
        LinkFault::ResetsAtLarge,
        LinkFault::Slow(5),
        LinkFault::Slow(200),
    ];
    for writer in [1, 2] {
        for fault in link_faults {
            for ways in [&[(1, 2)][..], &[(2, 1)], &[(1, 2), (2, 1)]] {
                stage(&ROOMY, |stage| {
                    stage.play(START);
                    stage.0.network.link_faults.extend(ways.iter().map(|way| (*way, fault)));
                    stage.healthy_nodes_serve(&format!("{fault:?} on {ways:?}"), writer);
                    assert_eq!(stage.term(), 1, "{fault:?} on {ways:?} has caused a failover");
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
            stage.0.network.link_faults.insert((1, 2), LinkFault::ResetsAtLarge);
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
                assert!(stage.is_healthy(1), "{part}: {}", stage.0.describe());
                stage.0.now >= end
            });
            stage.play(&format!("release n1 {part}; release n2 {part}; pass 2s"));
            assert!(stage.is_healthy(1) && stage.is_healthy(2) && stage.term() == 1, "{part}: {}", stage.0.describe());
        });
    }
}

pub fn some_node_is_ready_while_every_group_commits() {
    let check = |stage: &mut Stage, fault: &str| {
        for round in 0..BOUND + CHECKED {
            for (node, group) in [(1, 0), (1, 1), (2, 0), (2, 1)] {
                let (token, data) = stage.0.new_write_of_size(group, stage.pid(node), 4_000);
                stage.0.send_group_input(stage.pid(node), group, GroupInput::Submit { token, data, timeout: TIMEOUT });
            }
            stage.play("pass 250ms");
            let passes = |node| stage.keeps_clients(node) && (round < BOUND || stage.is_ready(node));
            assert!(passes(1) || passes(2), "I14: {fault}, round {round}: {}", stage.0.describe());
        }
        assert!(stage.0.groups.iter().all(|group| group.clients.acknowledged >= CHECKED), "{fault}");
    };
    for fault in ["cut n1 n2", "hold n1 messages", "hold n2 messages", "hold n2 disk", "cut n2 zookeeper"] {
        stage(&Mix { groups: 2, ..ROOMY }, |stage| {
            stage.lead_one_group_each();
            stage.play(fault);
            check(stage, fault);
        });
    }
    for fault in [
        LinkFault::DropsLarge,
        LinkFault::StallsAtLarge,
        LinkFault::ResetsAtLarge,
        LinkFault::Slow(5),
        LinkFault::Slow(200),
    ] {
        for ways in [&[(1, 2)][..], &[(1, 2), (2, 1)]] {
            stage(&Mix { groups: 2, ..ROOMY }, |stage| {
                stage.lead_one_group_each();
                stage.0.network.link_faults.extend(ways.iter().map(|way| (*way, fault)));
                check(stage, &format!("{fault:?} on {ways:?}"));
            });
        }
    }
}

pub fn clients_move_to_a_node_that_serves_every_group() {
    stage(&Mix { nodes: 3, groups: 2, ..ROOMY }, |stage| {
        stage.lead_one_group_each();
        stage.play("start n3; pass 1s; cut n1 n2; pass 4s");
        let checks = [1, 2, 3].map(|node| [stage.is_ready(node), stage.keeps_clients(node)]);
        assert_eq!(checks, [[false; 2], [false; 2], [true; 2]]);
    });
}

pub fn clients_leave_a_hung_follower_after_a_second() {
    for part in ["disk", "machine"] {
        stage(&ROOMY, |stage| {
            stage.must_keep_clients(&[1, 2], &format!("{START}; hold n2 {part}; submit n2"), 900);
            stage.must_keep_clients(&[1], "submit n1", 200);
            assert!(!stage.keeps_clients(2) && !stage.is_healthy(2), "{part}");
            stage.play(&format!("release n2 {part}; pass 100ms"));
            assert!(stage.keeps_clients(2) && stage.is_healthy(2), "{part}");
        });
    }
}

pub fn clients_leave_an_isolated_node() {
    for node in [1, 2] {
        stage(&ROOMY, |stage| {
            stage.must_keep_clients(&[3 - node], &format!("{START}; cut n1 n2; cut n{node} zookeeper"), 7_500);
            // The driver does this twice a second.
            stage.0.enqueue(stage.pid(node), Input::Group(stage.process(node).replicas[0].number, GroupInput::Inspect));
            stage.play("pass 10ms");
            assert!(!stage.keeps_clients(node), "{}", stage.0.describe());
        });
    }
}

pub fn clients_stay_through_failovers_and_shared_faults() {
    stage(&ROOMY, |stage| {
        stage.must_keep_clients(&[2], &format!("{START}; kill n1; until n2 leads; cut n2 zookeeper"), 7_500);
        stage.0.enqueue(stage.pid(2), Input::Group(stage.process(2).replicas[0].number, GroupInput::Inspect));
        stage.must_keep_clients(&[2], "pass 10ms", 500);
    });
    let both = |command: &str| ["n1", "n2"].map(|node| command.replace('#', node)).join(";");
    let parts = ["disk", "machine", "requests"].map(|part| (format!("hold # {part}"), format!("release # {part}")));
    for (fault, end) in parts.into_iter().chain([("cut # zookeeper".into(), "heal # zookeeper".into())]) {
        for millis in [800, 3_000, 9_000] {
            stage(&Mix { has_releases: true, ..ROOMY }, |stage| {
                stage.must_keep_clients(&[1, 2], &format!("{START}; {}; submit n1; submit n2", both(&fault)), millis);
                stage.must_keep_clients(&[1, 2], &both(&end), 5_000);
            });
        }
    }
    for fault in ["kill n1", "shut down n1", "cut n1 n2; cut n1 zookeeper; hold n2 replies"] {
        stage(&ROOMY, |stage| stage.must_keep_clients(&[2], &format!("{START}; submit n2; {fault}"), 3_000));
    }
    stage(&ROOMY, |stage| {
        stage.play(START);
        stage.0.send_group_input(stage.pid(1), 0, GroupInput::SetCandidate(false));
        stage.must_keep_clients(&[1, 2], "submit n1", 3_000);
        assert_eq!(stage.role(2), ReplicaRole::Leader);
    });
}

pub fn a_deposed_leader_is_unhealthy_before_it_reads_the_ballot() {
    stage(&ROOMY, |stage| {
        stage.play(&format!("{START}; hold n1 replies; submit n1; until n2 leads; pass 50ms"));
        assert_eq!((stage.role(1), stage.replica(1).reason_code()), (ReplicaRole::Leader, Some(ReasonCode::NoLeader)));
        assert_eq!(stage.status(1).term, 1, "terms are learned only from the ballot");
        stage.play("release n1 replies; pass 200ms");
        assert!(stage.is_healthy(1) && stage.role(1) == ReplicaRole::Follower);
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
        assert_eq!(stage.role(2), ReplicaRole::Leader);
        stage.must_recover();
    });
}
