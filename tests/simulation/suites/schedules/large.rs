//! Commands that are logged in parts. The second write of each schedule is a large one.

use super::{Stage, stage};
use crate::faults::mix::{Forwarding, Mix};
use crate::suites::golden::stage::CALM;

/// The parts reach ZooKeeper one by one.
const LARGE: Mix = Mix { entry_bytes_max: Some(100), segment_bytes: 100, segments_in_flight: 1, ..CALM };
const START: &str = "start n1; until n1 leads; start n2; until n2 follows; submit n2; until answered; pass 50ms";

impl Stage {
    fn start_a_run_on_the_follower(&mut self) {
        self.play(&format!("{START}; propose n1"));
        self.until("the follower is within the run", |stage| {
            let part = stage.0.groups[0].mirror.part(stage.process(2).replicas[0].machine.applied());
            part.is_some_and(|part| part.number + 1 < part.count)
        });
    }
}

/// The follower applies a command and the start of a run in one batch, and crashes with that batch on disk.
pub fn a_restart_replays_an_unfinished_run() {
    stage(&LARGE, |stage| {
        stage.play("start n1; until n1 leads; start n2; until n2 follows; pass 50ms; hold n2 core; propose n1 x2");
        stage.until("zookeeper has some parts", |stage| stage.0.groups[0].mirror.end().index >= 5);
        stage.play("hold n1 requests; pass 20ms; release n2 core; pass 20ms");
        let applied = stage.process(2).replicas[0].machine.applied();
        assert!(stage.0.groups[0].mirror.part(applied).is_some_and(|part| part.number + 1 < part.count));
        stage.0.disks.get_mut(&Stage::place(2)).expect("it has run").flush_machines();
        stage.play("kill n2");
        stage.must_recover();
    });
}

pub fn a_forwarded_command_takes_effect_once_whenever_the_leader_dies() {
    const NO_ERRORS: Mix = Mix { forwarding: Forwarding::MustSucceed, ..LARGE };
    let mut abandoned = 0;
    for micros in [1, 1_000, 3_000, 7_000, 12_000] {
        stage(&NO_ERRORS, |stage| {
            // The origin sees only the parts that have reached ZooKeeper.
            stage.play(&format!("{START}; hold n2 messages; submit n2; pass {micros}us"));
            stage.play("kill n1; wipe n1; until answered");
            assert_eq!(stage.0.counts.get("run completed"), 1);
            abandoned += stage.0.counts.get("run abandoned");
            stage.must_recover();
        });
    }
    assert!(abandoned > 0, "the leader never died within the run");
}

/// The follower has buffered the start of a run when it falls behind the trimmed WAL.
pub fn a_restore_replaces_an_unfinished_run() {
    const SMALL_WAL: Mix = Mix { wal_segments: 20, ..LARGE };
    stage(&SMALL_WAL, |stage| {
        stage.start_a_run_on_the_follower();
        stage.play(&format!("hold n2 messages; pause n2{}", "; propose n1; pass 40ms".repeat(24)));
        stage.0.held.clear();
        stage.play("continue n2");
        stage.until("the follower restores", |stage| stage.0.counts.get("restore finished") == 1);
        // Leftover parts would make the next commit or snapshot claim an older index than its state has.
        let pid = stage.pid(2);
        let machine = &mut stage.0.processes.get_mut(&pid).expect("it runs").replicas[0].machine;
        assert_eq!(machine.snapshot_index(), machine.applied());
        stage.must_recover();
    });
}
