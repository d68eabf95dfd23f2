//! Messages from and to a node's earlier incarnations.

use bequest::unstable::replica::{Input, LinkEvent, NodeId};
use bequest_recovery::planted;

use super::{Stage, stage};
use crate::environment::network::Block;
use crate::environment::world::{Pid, SimEvent};
use crate::faults::crash::Termination;
use crate::faults::hold::HoldPoint;
use crate::suites::golden::peers::of_term;
use crate::suites::golden::stage::CALM;

impl Stage {
    /// Makes n1 lose entries that it has acknowledged.
    ///
    /// n1 acknowledges entries of the leader n2, and a power loss then undoes their write. Its next incarnation has its
    /// own entries of an earlier term at those indexes. They continue the WAL's end, because n2's entries are still in
    /// flight to ZooKeeper. Then those arrive. Returns the dead process, to which n2 keeps sending.
    ///
    /// Returns `None` if this cannot happen, because n1 is sent only entries that ZooKeeper has.
    fn lose_acknowledged_entries(&mut self) -> Option<Pid> {
        self.play("start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; until quiet");
        let (term, place) = (self.term(), Self::place(1));
        self.play("cut n1 n2; hold n1 requests; propose n1 x2; pass 5ms");
        self.0.disks.get_mut(&place).expect("a disk").back_up();
        let suffix = self.on_disk(1);
        self.until("n2 stands", |stage| stage.on_disk(2).0 > term);
        self.play("hold n2 requests; propose n2; heal n1 n2; release n1 requests");
        self.play("pass 5ms");
        if !planted!(ToldBeforeZooKeeper) {
            assert_eq!(self.on_disk(1), suffix, "told of what is on its way to ZooKeeper");
            self.must_recover();
            return None;
        }
        assert_eq!(self.on_disk(1), (self.term(), suffix.1), "n1 has what n2 wrote");
        assert!(self.0.groups[0].mirror.end().index < suffix.1, "nothing of it is in ZooKeeper");

        let former = self.pid(1);
        self.0.hold(former, HoldPoint::Messages);
        self.0.block(1, 2, Block::Silent);
        self.0.terminate(former, Termination::Power);
        let disk = self.0.disks.get_mut(&place).expect("a disk");
        disk.restore_backup(disk.copies() - 1);
        self.play("start n1; until n1 follows; hold n1 requests");
        assert_eq!(self.on_disk(1), suffix, "the suffix is kept");
        while self.0.groups[0].mirror.end().index < suffix.1 {
            self.play("release n2 requests 1; pass 10us");
        }
        assert_eq!(self.term(), term + 1);
        Some(former)
    }
}

/// A heartbeat commits the acknowledged entries by index, without identifying them. Another incarnation than the one
/// that acknowledged them would commit whatever it has at those indexes.
pub fn a_heartbeat_to_an_earlier_incarnation_commits_nothing() {
    stage(&CALM, |stage| {
        let Some(former) = stage.lose_acknowledged_entries() else { return };
        stage.play("pass 130ms");
        // A router has kept copies, and delivers them to the process that has the address now.
        let sent = stage.0.held.remove(&(former, HoldPoint::Messages)).unwrap_or_default();
        assert!(!sent.is_empty(), "n2 sends nothing to the life that ended");
        for event in sent {
            let SimEvent::Message { from, bytes, .. } = event else { continue };
            stage.0.stale_message(NodeId(1), from, bytes);
        }
        stage.play("pass 5ms");
        stage.must_recover();
    });
}

/// The same heartbeat is due in the step in which the leader's core links to the new incarnation.
pub fn a_heartbeat_due_as_a_new_incarnation_links_commits_nothing() {
    stage(&CALM, |stage| {
        if stage.lose_acknowledged_entries().is_none() {
            return;
        }
        stage.play("pass 5ms; hold n2 core; heal n1 n2");
        stage.until("the handshake is complete", |stage| {
            let met = |input: &Input| matches!(input, Input::Link(_, LinkEvent::Up { .. }));
            stage.process(2).inbox.iter().any(met)
        });
        stage.play("pass 130ms; release n2 core; pass 5ms");
        stage.must_recover();
    });
}

/// A follower that adopted a term from a message would ignore its leader from then on.
pub fn a_term_without_a_ballot_is_ignored() {
    stage(&CALM, |stage| {
        stage.play("start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; until quiet");
        let second = stage.pid(2);
        // The leader sends heartbeats to a follower whose response is missing.
        stage.play("hold n2 messages; propose n1; pass 130ms");
        let sent = stage.0.held.remove(&(second, HoldPoint::Messages)).unwrap_or_default();
        let mut forged = 0;
        for event in sent {
            let SimEvent::Message { from, link, bytes, .. } = event else { continue };
            let damaged = of_term(&bytes, 1 << 40);
            forged += u32::from(damaged.is_some());
            stage.0.message(second, from, link, damaged.unwrap_or(bytes));
        }
        assert!(forged > 0, "no heartbeat came");
        stage.must_recover();
    });
}

/// The leader repeats only what may have been lost. raft-rs's heartbeats would be wasted on a follower that has all
/// entries and the commit index.
pub fn a_leader_repeats_only_what_may_be_lost() {
    stage(&CALM, |stage| {
        stage.play("start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; until quiet");
        let second = stage.pid(2);
        let of_raft = |stage: &Stage| {
            let held = stage.0.held.get(&(second, HoldPoint::Messages)).into_iter().flatten();
            let raft =
                |held: &&SimEvent| matches!(held, SimEvent::Message { bytes, .. } if of_term(bytes, 1).is_some());
            held.filter(raft).count()
        };
        stage.play("hold n2 messages; pass 140ms");
        assert_eq!(of_raft(stage), 0, "heartbeats");
        stage.play("propose n1; until answered; pass 1ms");
        let panic_message = of_raft(stage);
        stage.play("pass 140ms");
        assert!(of_raft(stage) > panic_message, "nothing is repeated");
        stage.must_recover();
    });
}
