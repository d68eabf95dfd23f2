//! An operator deletes the last segments of the WAL, or creates a znode beside them.

use bequest::ReasonCode;
use bequest_recovery::path::{BUCKET_SEGMENTS, GroupPaths, number};
use bytes::Bytes;

use super::store::STORED;
use super::{Stage, stage};
use crate::environment::bootstrap;
use crate::faults::mix::Mix;
use crate::suites::golden::stage::CALM;

impl Stage {
    pub(super) fn write_segments(&mut self, count: usize) {
        self.play("start n1; until n1 leads; start n2; until n2 follows");
        (0..count).for_each(|_| self.play("propose n1; until answered; pass 10ms"));
        self.0.expects_stops = true;
    }

    /// Deletes the last `count` segments, and returns them in the order of the log.
    fn delete_last_segments(&mut self, count: usize) -> Vec<(String, Bytes)> {
        let wals = GroupPaths::new(&bootstrap::name(0)).wals();
        let is_segment = |path: &str| path.strip_prefix(&wals).is_some_and(|rest| rest.matches('/').count() == 3);
        let znodes = self.znodes().into_iter().map(|(path, data, _)| (path, data));
        let mut segments: Vec<_> = znodes.filter(|(path, _)| is_segment(path)).collect();
        let lost = segments.split_off(segments.len() - count);
        lost.iter().for_each(|(path, _)| self.0.zoo.tamper(path, None));
        lost
    }

    pub(super) fn must_stop_with(&mut self, node: u64, words: &str) {
        self.play(&format!("until n{node} stops"));
        let reason = &self.status(node).reason;
        assert!(reason.contains(words), "{reason}");
    }
}

pub fn no_node_serves_without_the_last_segments_until_they_are_put_back() {
    for (lost, wiped) in [(1, "n1 n2"), (3, "n1 n2"), (2, "n1"), (2, "n2")] {
        stage(&CALM, |stage| {
            stage.write_segments(5);
            stage.play(&format!("kill n1 n2; wipe {wiped}"));
            let segments = stage.delete_last_segments(lost);
            stage.play("start n1; start n2");
            for node in [1, 2] {
                stage.must_stop_with(node, &format!("the last segments are missing: at_least={lost}"));
            }
            stage.play("kill n1 n2");
            segments.into_iter().for_each(|(path, data)| stage.0.zoo.tamper(&path, Some(data)));
            stage.0.expects_stops = false;
            stage.must_recover();
        });
    }
}

/// The loss is found by the next append, by a follower that starts, or by an idle leader itself.
pub fn the_leader_replaces_its_lost_last_segments() {
    let triggers = ["propose n1", "kill n2; wipe n2; start n2", "kill n2; start n2", "pass 1ms"];
    for (mix, trigger) in [&CALM, &STORED].into_iter().flat_map(|mix: &Mix| triggers.map(|trigger| (mix, trigger))) {
        stage(mix, |stage| {
            stage.write_segments(5);
            for (path, _) in stage.delete_last_segments(3) {
                let index = path.rsplit('/').next().and_then(|name| number(name, 20)).expect("a segment's name");
                stage.0.groups[0].mirror.segment_deleted(index);
            }
            stage.play(trigger);
            stage.until("the repair begins", |stage| stage.reason_code(1) == Some(ReasonCode::SnapshotCorrupt));
            stage.until("the repair ends", |stage| stage.reason_code(1) == Some(ReasonCode::Ok));
            stage.until("the follower has caught up", |stage| stage.has_caught_up(2));
            stage.0.expects_stops = false;
            stage.play("kill n1 n2; wipe n1 n2");
            stage.must_recover();
        });
    }
}

/// The count of the last bucket is too high, although no segment is missing.
pub fn a_foreign_znode_that_came_and_went_stops_no_failover() {
    stage(&CALM, |stage| {
        stage.write_segments(5);
        stage.0.expects_stops = false;
        let (last, _, _) = stage.znodes().into_iter().rfind(|(path, ..)| path.contains("/wal/")).expect("a segment");
        let stray = format!("{last}-copy");
        stage.0.zoo.tamper(&stray, Some(Bytes::new()));
        stage.0.zoo.tamper(&stray, None);
        stage.play("pass 5s");
        let end = stage.end();
        stage.play("pass 5s");
        assert!(stage.end() == end && end <= 2 * BUCKET_SEGMENTS, "the leader does not come to rest: {end}");
        stage.play("kill n1; until n2 leads; kill n2; wipe n1 n2");
        stage.must_recover();
    });
}

pub fn a_leader_does_not_take_a_rollback_for_deleted_segments() {
    stage(&CALM, |stage| {
        stage.write_segments(2);
        let backup = stage.0.zoo.backup();
        stage.play("propose n1; until answered; kill n2");
        stage.0.zoo.roll_back(&backup);
        stage.0.break_connection(stage.pid(1), 0);
        stage.play("pass 500ms; propose n1");
        stage.must_stop_with(1, "zookeeper went backwards");
    });
}
