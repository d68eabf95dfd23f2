//! Priorities: who leads, and who never does.

use bequest::unstable::replica::GroupInput::TransferTo;
use bequest::unstable::replica::NodeId;
use bequest::unstable::replica::status::{FailoverCause, ReplicaRole};
use bequest_recovery::admin::{AdminError, Change};

use super::{Stage, stage};
use crate::faults::mix::{Forwarding, MILLI, Mix, SECOND};
use crate::suites::golden::stage::CALM;

const PAIR: Mix = Mix { forwarding: Forwarding::MustSucceed, ..CALM };
const THREE: Mix = Mix { nodes: 3, ..PAIR };

impl Stage {
    /// Gives the nodes of group 0 these priorities, and starts them.
    fn start_with_priorities(&mut self, priorities: &[u32]) {
        for (node, priority) in (1..).zip(priorities) {
            self.0.reconfigure(Change::SetPriority(node, *priority)).expect("some member may lead");
        }
        (1..=priorities.len()).for_each(|node| self.play(&format!("start n{node}")));
        self.play("pass 2s");
    }
}

pub fn the_preferred_member_gets_the_leadership_back_without_failing_a_call() {
    for mix in [&PAIR, &Mix { lead_near_zookeeper: true, ..PAIR }] {
        stage(mix, |stage| {
            stage.start_with_priorities(&[2, 1]);
            assert_eq!(stage.role(1), ReplicaRole::Leader);
            stage.play("pass 6s; kill n1; until n2 leads; wipe n1; start n1");
            (0..100).for_each(|_| stage.play("submit n2; query n2; pass 10ms"));
            assert_eq!(stage.role(1), ReplicaRole::Leader);
            assert_eq!(stage.update(1).failover_cause, Some(FailoverCause::Transfer));
            stage.must_stay("until answered; pass 30s");
            stage.must_recover();
        });
    }
}

pub fn no_failover_waits_for_the_preferred_member() {
    stage(&THREE, |stage| {
        stage.start_with_priorities(&[3, 2, 1]);
        stage.play("hold n2 requests; kill n1");
        let killed = stage.0.now;
        stage.play("until n3 leads");
        assert!(stage.0.now < killed + 50 * MILLI, "the failover took {} µs", stage.0.now - killed);
        stage.play("release n2 requests; until n2 leads; start n1; until n1 leads");
        stage.must_recover();
    });
}

/// The node fails a second after each takeover, or is away for longer than the first pauses.
pub fn a_member_that_keeps_failing_gets_the_leadership_ever_more_rarely() {
    for absence in ["1s", "40s"] {
        stage(&PAIR, |stage| {
            stage.start_with_priorities(&[2, 1]);
            let mut last_transfer = stage.0.now;
            let mut pause = 0;
            for _ in 0..8 {
                stage.play(&format!("pass 1s; kill n1; until n2 leads; pass {absence}; start n1"));
                while stage.role(1) != ReplicaRole::Leader {
                    stage.play("pass 1s");
                }
                pause = stage.0.now - std::mem::replace(&mut last_transfer, stage.0.now);
            }
            assert!((300 * SECOND..=602 * SECOND).contains(&pause), "the last pause was {} s", pause / SECOND);
            stage.must_recover();
        });
    }
}

pub fn a_copy_never_leads_until_it_is_promoted() {
    stage(&PAIR, |stage| {
        stage.start_with_priorities(&[1, 0]);
        stage.play("submit n2; query n2; until answered");
        assert_eq!(stage.0.reconfigure(Change::SetPriority(1, 0)).map_err(is_only_copies), Err(true));
        assert_eq!(stage.0.reconfigure(Change::Remove(1)).map_err(is_only_copies), Err(true));
        stage.must_stay("shut down n1; until n1 ends; pass 10s; kill n2; wipe n2; start n2; pass 10s");
        stage.change(Change::SetPriority(2, 1));
        stage.play("until n2 leads; submit n2; until answered");
        stage.must_recover();
    });
}

fn is_only_copies(error: AdminError) -> bool {
    matches!(error, AdminError::OnlyCopies { .. })
}

/// The seal was sent before its node became a copy.
pub fn a_demoted_member_does_not_win_with_a_delayed_seal() {
    stage(&PAIR, |stage| {
        stage.start_with_priorities(&[2, 1]);
        stage.play("hold n2 requests; kill n1; until n2 succeeds");
        stage.change(Change::SetPriority(2, 0));
        stage.must_stay("release n2 requests; pass 5s");
        assert!(stage.0.leaders(0).is_empty(), "a copy leads");
        stage.must_recover();
    });
}

pub fn a_priority_outranks_the_nodes_policies() {
    stage(&Mix { lead_near_zookeeper: true, ..PAIR }, |stage| {
        stage.set_latencies(&[22, 2]);
        stage.start_with_priorities(&[2, 1]);
        stage.play("until n1 leads");
        stage.must_stay("pass 30s");
        stage.change(Change::SetPriority(1, 1));
        stage.play("pass 10s");
        assert_eq!(stage.role(2), ReplicaRole::Leader);
    });
    stage(&Mix { groups: 4, spreading_nodes: &[1, 2], ..PAIR }, |stage| {
        stage.start_with_priorities(&[1, 2]);
        stage.play("pass 10s");
        assert_eq!((stage.role(2), stage.0.led()), (ReplicaRole::Leader, vec![2, 2]));
        let terms = stage.0.terms();
        stage.play("pass 30s");
        assert_eq!(stage.0.terms(), terms);
    });
}

pub fn a_shutdown_transfers_to_the_highest_priority() {
    for (priorities, next) in [([3, 2, 1], 2), ([3, 1, 2], 3), ([3, 0, 1], 3)] {
        stage(&THREE, |stage| {
            stage.start_with_priorities(&priorities);
            let term = stage.term();
            stage.play("shut down n1; until n1 ends; pass 2s");
            assert_eq!((stage.role(next), stage.term()), (ReplicaRole::Leader, term + 1));
        });
    }
}

pub fn a_new_priority_takes_effect_at_once_after_a_requested_transfer() {
    stage(&PAIR, |stage| {
        stage.start_with_priorities(&[2, 1]);
        let leader = stage.0.leader().expect("a leader");
        stage.0.send_group_input(leader, 0, TransferTo(NodeId(2)));
        stage.play("until n2 leads");
        stage.must_stay("pass 60s; hold n1 requests");
        stage.change(Change::SetPriority(1, 3));
        stage.play("pass 50ms; until n2 leads; release n1 requests; pass 2s");
        assert_eq!(stage.role(1), ReplicaRole::Leader);
    });
}
