//! Nodes that cannot write to the snapshot store, alone or together.

use bequest::ReasonCode;
use bequest::unstable::replica::status::{FailoverCause, ReplicaRole};

use super::store::STORED;
use super::{Stage, stage};
use crate::faults::mix::SECOND;
use crate::faults::store::Outage;

const UNWRITABLE: [Outage; 4] = [Outage::Unreachable, Outage::ReadOnly, Outage::Full, Outage::Hang];

impl Stage {
    fn fill_wal(&mut self) {
        self.write_until(1, "writes are refused", |stage| stage.count("busy") > 0);
    }
}

pub fn a_leader_that_alone_cannot_write_is_replaced() {
    for outage in Outage::ALL {
        stage(&STORED, |stage| {
            stage.start_with_store();
            stage.0.store.fail(outage, &[1]);
            stage.fill_wal();
            let (blocked_at, term) = (stage.0.now, stage.term());
            stage.play("until n2 leads");
            assert!(stage.0.now < blocked_at + 10 * SECOND, "I8: {outage:?} blocks writes for too long");
            assert_eq!(stage.update(2).failover_cause, Some(FailoverCause::Transfer));
            stage.publish(2, 3);
            stage.play("pass 60s");
            assert_eq!((stage.term(), stage.role(1)), (term + 1, ReplicaRole::Follower));
            stage.must_be_reborn();
        });
    }
}

pub fn a_general_outage_moves_no_leadership() {
    for outage in UNWRITABLE {
        stage(&STORED, |stage| {
            stage.start_with_store();
            let term = stage.term();
            stage.0.store.fail(outage, &[1, 2]);
            stage.fill_wal();
            stage.play("pass 90s");
            assert_eq!(stage.term(), term, "I8: the nodes take turns: {outage:?}");
            assert_eq!([1, 2].map(|node| stage.reason_code(node)), [Some(ReasonCode::StoreUnavailable); 2]);
            stage.must_be_reborn();
        });
    }
}

/// The follower has the store back a little earlier than the leader.
pub fn the_end_of_an_outage_moves_no_leadership() {
    for outage in [Outage::Unreachable, Outage::Full] {
        stage(&STORED, |stage| {
            stage.start_with_store();
            let term = stage.term();
            stage.0.store.fail(outage, &[1, 2]);
            stage.fill_wal();
            stage.play("pass 30s");
            stage.0.store.outages.remove(&2);
            stage.until("n2 can write", |stage| stage.store_status(2).problem.is_none());
            stage.play("pass 1s");
            stage.0.store.outages.clear();
            stage.play("pass 20s");
            assert_eq!((stage.term(), stage.reason_code(1)), (term, Some(ReasonCode::Ok)), "{outage:?}");
        });
    }
}

pub fn transfers_that_do_not_help_become_rare() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        let term = stage.term();
        stage.0.store.fail(Outage::ProbesOnly, &[1, 2]);
        stage.fill_wal();
        stage.play("pass 200s");
        assert!((2..=10).contains(&(stage.term() - term)), "{} transfers", stage.term() - term);
        stage.must_be_reborn();
    });
}

pub fn a_node_reports_that_it_cannot_write() {
    stage(&STORED, |stage| {
        stage.start_with_store();
        let term = stage.term();
        stage.0.store.fail(Outage::ReadOnly, &[2]);
        // First from its start, and then while it runs.
        for fault in ["kill n2; start n2; pass 500ms", "pass 25s"] {
            stage.play(fault);
            assert_eq!(
                [1, 2].map(|node| stage.reason_code(node)),
                [ReasonCode::Ok, ReasonCode::StoreUnavailable].map(Some)
            );
            assert!(stage.status(2).reason.contains("read-only"), "{}", stage.status(2).reason);
            assert!(stage.store_status(2).problem.is_some());
            stage.0.store.outages.clear();
            stage.play("pass 10s");
            assert_eq!((stage.reason_code(2), stage.store_status(2).problem), (Some(ReasonCode::Ok), None));
            stage.0.store.fail(Outage::ReadOnly, &[2]);
        }
        assert_eq!(stage.term(), term);
    });
}

pub fn a_refused_pack_is_rarely_repeated() {
    // In a full store, the leader also tries the first packs of a snapshot in place of the log.
    for (outage, repetitions, further_packs) in [(Outage::ReadOnly, 2, 0), (Outage::Full, 12, 3)] {
        stage(&STORED, |stage| {
            stage.start_with_store();
            stage.0.store.fail(outage, &[1, 2]);
            stage.fill_wal();
            let first = std::mem::take(&mut stage.0.store.refusals).len();
            stage.play("pass 60s");
            let refusals = &stage.0.store.refusals;
            assert!(
                first > 0 && refusals.len() <= first + further_packs,
                "{outage:?}: {first} packs, then {refusals:?}"
            );
            assert!(refusals.values().all(|count| *count <= repetitions), "{outage:?}: {refusals:?}");
        });
    }
}
