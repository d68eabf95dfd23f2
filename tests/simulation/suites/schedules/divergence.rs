//! Who serves during a divergence, and how an operator ends it (I11, I26, I28).

use bequest::ReasonCode;
use bequest::unstable::replica::Safeguard;
use bequest::unstable::replica::status::ReplicaRole;
use bequest_recovery::admin::{AdminError, accept_state};
use bequest_recovery::keeper::{Op, Request};
use bequest_recovery::notes::Notes;
use bequest_recovery::path::GroupPaths;

use super::lifecycle::{PLAIN, START, WITH_STORE};
use super::{Stage, stage};
use crate::environment::admin::call::Call;
use crate::environment::bootstrap;
use crate::faults::mix::{Machines, Mix};

const DURABLE: Mix = Mix { machines: Machines::Durable, ..PLAIN };
const VOLATILE: Mix = Mix { machines: Machines::Volatile, ..PLAIN };
/// The leader takes a snapshot every few writes.
const SNAPSHOTS: Mix = Mix { wal_bytes: 4 << 10, ..VOLATILE };

impl Stage {
    pub(super) fn accept(&mut self, node: u64) -> Result<bool, AdminError> {
        let call = Call::new(async move |zk| accept_state(zk, &bootstrap::name(0), node).await);
        let result = call.complete(&mut self.0.zoo);
        self.0.deliver_responses();
        result
    }

    /// Leaves n1 leading and n2 following, both aware of a divergence.
    fn start_diverged(&mut self) -> u64 {
        self.play(START);
        let first = self.diverge(1);
        self.play("pass 100ms");
        first
    }

    /// As [`Self::start_diverged`], and the log no longer has the differing entry.
    fn start_diverged_and_trimmed(&mut self) {
        let first = self.start_diverged();
        self.write_until(1, "the log is trimmed", |stage| {
            stage.0.groups[0].mirror.pointer.previous.is_some_and(|previous| previous.index > first)
        });
    }

    /// Whether a write on each node is acknowledged. Its status must agree.
    fn acknowledges(&mut self) -> [bool; 2] {
        [1, 2].map(|node| {
            let before = self.count("acknowledged");
            self.play(&format!("submit n{node}; until answered"));
            let is_acknowledged = self.count("acknowledged") > before;
            assert_eq!(self.status(node).is_healthy(), is_acknowledged, "I13: {}", self.0.describe());
            is_acknowledged
        })
    }

    /// Makes the node's state survive a crash.
    fn flush(&mut self, node: u64) {
        self.0.disks.get_mut(&Self::place(node)).expect("it has run").flush_machines();
    }

    fn must_resolve(&mut self) {
        self.until("the divergence ends", |stage| stage.diverged_at() == [None; 2]);
        self.play("pass 100ms");
        assert_eq!(self.acknowledges(), [true; 2]);
    }

    fn write_notes(&mut self, notes: &Notes) {
        let path = GroupPaths::new(&bootstrap::name(0)).notes();
        let data = notes.encode_for(bootstrap::uuid(0));
        let write = match self.0.zoo.head().get(&path) {
            Some(znode) => Op::Set { path, data, version: znode.stat().version },
            None => Op::Create { path, data, ephemeral: false },
        };
        self.tamper(write);
    }

    fn tamper(&mut self, write: Op) {
        let anchor = Op::Check { path: GroupPaths::new(&bootstrap::name(0)).anchor(bootstrap::uuid(0)), version: 0 };
        let session = self.0.zoo.connect(0);
        self.0.zoo.execute(session, &Request::Multi(vec![write, anchor]));
        self.0.deliver_responses();
    }
}

pub fn only_the_side_that_led_serves() {
    stage(&DURABLE, |stage| {
        stage.start_diverged();
        assert_eq!(stage.acknowledges(), [true, false], "I26");
        assert_eq!(stage.reason_code(2), Some(ReasonCode::Diverged));
        stage.play("pass 100ms");
        assert_eq!(stage.status(2).applied_index, stage.status(1).applied_index, "it must stay a choice");
        stage.flush(1);
        stage.play("kill n1; pass 5s");
        assert_eq!(stage.role(2), ReplicaRole::Follower, "I26");
        assert!(stage.status(2).reason.contains("only nodes [1] serve"), "{}", stage.status(2).reason);
        stage.play("start n1; until n1 leads; pass 100ms");
        assert_eq!(stage.acknowledges(), [true, false], "I26");
    });
}

/// The leader stores the divergence and dies, and none of its messages since the entry reach its peer.
pub fn a_candidate_learns_of_a_divergence_before_it_answers() {
    stage(&DURABLE, |stage| {
        stage.play(START);
        let mut notes = Notes::default();
        notes.diverged([1, 2], 1, false);
        notes.led(1, stage.term());
        stage.write_notes(&notes);
        stage.play("kill n1; submit n2; until answered; pass 1s");
        assert_eq!((stage.role(2), stage.count("acknowledged")), (ReplicaRole::Follower, 1), "I26");
    });
}

/// The standby has the dead leader's digests, but applies the entry only after its seal.
pub fn a_candidate_that_finds_a_divergence_leaves_it_to_the_old_leader() {
    stage(&DURABLE, |stage| {
        stage.play(&format!("{START}; hold n2 machine"));
        stage.diverge(1);
        stage.play("pass 50ms");
        stage.flush(1);
        stage.play("kill n1; pass 200ms; release n2 machine; pass 1s; start n1; until n1 leads; pass 100ms");
        assert_eq!(stage.acknowledges(), [true, false], "I26");
    });
}

/// Both ways out work without a leader.
pub fn nobody_serves_once_the_state_that_led_is_lost() {
    for is_accepted in [true, false] {
        stage(&VOLATILE, |stage| {
            stage.start_diverged();
            stage.play("kill n1; start n1; pass 3s");
            assert_eq!(stage.acknowledges(), [false; 2], "I26");
            assert!(stage.status(1).reason.contains("none serves"), "{}", stage.status(1).reason);
            if is_accepted {
                assert_eq!(stage.accept(2), Ok(true));
            } else {
                stage.start_rebuild(1);
                stage.await_rebuild(1).expect("the peer takes over");
            }
            stage.must_resolve();
        });
    }
}

pub fn an_acceptance_moves_the_leadership_and_rebuilds_the_others() {
    for (mix, chosen) in [(&PLAIN, 1), (&PLAIN, 2), (&WITH_STORE, 1), (&WITH_STORE, 2)] {
        stage(mix, |stage| {
            let first = stage.start_diverged();
            let restores = stage.count("restore finished");
            assert_eq!(stage.accept(chosen), Ok(true));
            stage.must_resolve();
            assert_eq!(
                (stage.role(chosen), stage.count("restore finished")),
                (ReplicaRole::Leader, restores + 1),
                "chosen={chosen}"
            );
            assert_eq!(stage.replica(3 - chosen).machine.saved, [Safeguard::Required(first)]);
            stage.must_recover();
        });
    }
}

pub fn a_state_that_is_being_replaced_is_not_accepted() {
    stage(&SNAPSHOTS, |stage| {
        stage.start_diverged_and_trimmed();
        stage.play("kill n2; wipe n2; start n2; hold n2 machine; pass 500ms");
        let refusal = stage.accept(2);
        assert!(matches!(refusal, Err(AdminError::StateIsBeingReplaced { node: 2, .. })), "I28: {refusal:?}");
        stage.play("release n2 machine; until n2 follows; pass 100ms");
        assert_eq!(stage.accept(2), Ok(true));
        stage.must_resolve();
    });
}

/// The entries after its snapshot may not give the results that it has served.
pub fn a_leader_that_restores_its_own_snapshot_does_not_serve_again() {
    stage(&SNAPSHOTS, |stage| {
        stage.start_diverged_and_trimmed();
        stage.play("kill n1; wipe n1; start n1; pass 3s");
        assert_eq!(stage.acknowledges(), [false; 2], "I26");
        assert_eq!(stage.accept(1), Ok(true));
        stage.must_resolve();
    });
}

/// The accepted node has lost its state, and replays the log or restores its peer's snapshot.
pub fn a_choice_does_not_outlive_the_chosen_state() {
    for is_trimmed in [false, true] {
        stage(if is_trimmed { &SNAPSHOTS } else { &VOLATILE }, |stage| {
            if is_trimmed {
                stage.start_diverged_and_trimmed();
            } else {
                stage.start_diverged();
            }
            stage.play("kill n2; wipe n2");
            assert_eq!(stage.accept(2), Ok(true));
            stage.play("start n2; pass 3s");
            assert_eq!(stage.acknowledges(), [false; 2], "I26: is_trimmed={is_trimmed}");
            assert_eq!(stage.accept(1), Ok(true));
            stage.must_resolve();
        });
    }
}

pub fn vanished_notes_are_stored_again() {
    stage(&DURABLE, |stage| {
        stage.start_diverged();
        stage.flush(1);
        let before = stage.stored_notes();
        stage.tamper(Op::Delete { path: GroupPaths::new(&bootstrap::name(0)).notes(), version: None });
        stage.play("pass 3s");
        assert_eq!(stage.stored_notes(), before, "I11");
        stage.play("kill n1 n2; start n1 n2; pass 3s");
        assert_eq!(stage.acknowledges(), [true, false], "I26");
        assert_eq!(stage.accept(1), Ok(true));
        stage.must_resolve();
    });
}

/// Node 1 stands for a leader of release 0.1.8, which ignores the choice.
pub fn a_chosen_follower_does_not_answer_beside_a_leader_of_another_side() {
    stage(&DURABLE, |stage| {
        stage.start_diverged();
        stage.play("hold n1 replies");
        assert_eq!(stage.accept(2), Ok(true));
        stage.until("node 2 knows the choice", |stage| stage.status(2).reason.contains("[2] have the chosen"));
        assert!(stage.role(1) == ReplicaRole::Leader && !stage.status(2).is_healthy(), "I26: {}", stage.0.describe());
        stage.play("release n1 replies");
        stage.must_resolve();
    });
}

/// Release 0.1.8 stores no side, and drops it with each of its writes.
pub fn a_divergence_without_a_side_is_left_to_the_leader() {
    stage(&DURABLE, |stage| {
        let first = stage.start_diverged();
        let mut notes = Notes::default();
        notes.diverged([1, 2], first, false);
        for restart in ["pass 3s", "kill n1 n2; start n2; pass 3s; start n1; pass 3s"] {
            stage.write_notes(&notes);
            stage.flush(1);
            stage.play(restart);
            assert_eq!(stage.acknowledges(), [true, false], "I26: {restart}");
        }
        assert_eq!(stage.accept(1), Ok(true));
        stage.must_resolve();
    });
}

pub fn a_rebuild_ends_a_divergence() {
    for (mix, node) in [(&PLAIN, 1), (&PLAIN, 2), (&WITH_STORE, 1), (&WITH_STORE, 2)] {
        stage(mix, |stage| {
            stage.play(START);
            let first = stage.diverge(node);
            stage.play("pass 100ms");
            assert_eq!(stage.diverged_at(), [Some(first); 2]);
            let restores = stage.count("restore finished");
            stage.start_rebuild(node);
            stage.await_rebuild(node).expect("the peer works");
            stage.until("the divergence ends", |stage| stage.diverged_at() == [None; 2]);
            let fallback = stage.0.groups[0].mirror.pointer.previous;
            assert!(fallback.is_some_and(|fallback| fallback.index >= first), "I11: {fallback:?} is still stored");
            stage.play("pass 100ms");
            assert_eq!((stage.role(node), stage.diverged_at()), (ReplicaRole::Follower, [None; 2]));
            assert_eq!(stage.count("restore finished"), restores + 1);
            stage.must_recover();
        });
    }
}

/// The replica does not wait for an election timeout, which may be long.
pub fn a_rebuilt_replica_repeats_the_calls_that_the_leader_has_ignored() {
    stage(&PLAIN, |stage| {
        let answers = |stage: &Stage| [stage.count("acknowledged"), stage.count("read")];
        stage.start_diverged();
        stage.start_rebuild(2);
        stage.await_rebuild(2).expect("the peer works");
        assert!(!stage.stored_notes().serves(2), "the leader must not know of the rebuild");
        stage.play("hold n1 requests; until n2 follows");
        stage.until("the rebuild is noted", |stage| stage.stored_notes().serves(2));
        let before = answers(stage);
        stage.play("pass 2ms; submit n2; query n2; pass 3ms");
        assert_eq!(answers(stage), before);
        stage.play("release n1 requests; pass 30ms");
        assert_eq!(answers(stage), before.map(|count| count + 1));
    });
}

/// Node 3 is absent, so the divergence lasts.
pub fn a_discarded_state_does_not_return_from_an_old_disk() {
    stage(&Mix { nodes: 3, ..DURABLE }, |stage| {
        stage.play(START);
        stage.diverge(2);
        stage.play("pass 100ms");
        let mut old = stage.0.disks[&Stage::place(2)].clone();
        old.flush_machines();
        stage.start_rebuild(2);
        // A second snapshot would trim the log that the old state needs.
        stage.until("a snapshot is taken", |stage| !stage.process(1).replicas[0].lifecycle.taken.is_empty());
        stage.play("hold n1 machine");
        stage.await_rebuild(2).expect("the peer works");
        stage.until("that is noted", |stage| stage.stored_notes().serves(2));
        stage.play("kill n2");
        stage.0.disks.insert(Stage::place(2), old);
        stage.play("kill n1; start n2; until n2 leads");
        assert_eq!(stage.count("restore finished"), 2, "I11: the discarded state leads");
    });
}
