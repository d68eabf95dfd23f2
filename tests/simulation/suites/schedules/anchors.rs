//! A group is deleted and created again while a node of the old group still runs.

use bequest::GroupError;
use bequest::unstable::replica::status::ReplicaRole;
use bequest_recovery::genesis::NewGroup;
use bequest_recovery::keeper::{Op, Outcome, Reply, Request};
use bequest_recovery::model::Change;
use bequest_recovery::path::GroupPaths;
use bequest_recovery::record::Uuid;
use bytes::Bytes;

use super::{Stage, stage};
use crate::environment::bootstrap;
use crate::suites::golden::stage::CALM;

const NEW_UUID: Uuid = Uuid([0x77; 16]);

fn paths() -> GroupPaths {
    GroupPaths::new(&bootstrap::name(0))
}

impl Stage {
    /// Returns the path, content and version of each of the group's znodes.
    pub(super) fn znodes(&self) -> Vec<(String, Bytes, i32)> {
        let paths = paths();
        let znodes = self.0.zoo.head().below(paths.genesis());
        znodes.map(|(path, znode)| (path.to_owned(), znode.data.clone(), znode.version)).collect()
    }

    /// Returns the paths of the anchor, its parent and all claims.
    fn anchors_and_claims(&self) -> Vec<String> {
        let all = self.znodes().into_iter().map(|(path, ..)| path);
        all.filter(|path| path.starts_with(&paths().anchor_parent())).collect()
    }

    /// Gives the group the layout that release 0.1.0 stored.
    fn remove_anchor(&mut self) {
        self.0.zoo.tamper(&paths().anchor_parent(), None);
    }

    /// Replaces the group by the worst case: one that has reached the same ballot version and the same WAL names.
    fn recreate_group(&mut self) {
        let paths = paths();
        let limits = bequest::limits::default_limits();
        let group = NewGroup::new(NEW_UUID, &[1, 2], limits);
        let mut ops = group.transaction(&bootstrap::name(0));
        for (path, _, version) in self.znodes() {
            if path == paths.ballot() {
                ops.extend((0..version).map(|version| Op::Set { path: path.clone(), data: Bytes::new(), version }));
            } else if path.starts_with(&paths.wals()) && ops.iter().all(|op| op.path() != path) {
                ops.push(Op::Create { path, data: Bytes::new(), ephemeral: false });
            }
        }
        self.0.expects_stops = true;
        self.0.groups[0].mirror.is_replaced = true;
        self.0.zoo.tamper(paths.genesis(), None);
        let session = self.0.zoo.connect(0);
        assert_eq!(self.0.zoo.execute(session, &Request::Multi(ops)), Outcome::Ok(Reply::Done));
    }

    /// Starts n1 on a group without an anchor, serves `count` requests of the installation, and holds the rest.
    fn hold_installation_after(&mut self, count: usize) {
        let probed = |stage: &Stage| stage.0.zoo.log().iter().any(|entry| matches!(entry.change, Change::Refused(_)));
        self.remove_anchor();
        self.play("start n1");
        self.until("the anchor is found missing", probed);
        self.play("hold n1 requests; pass 5ms");
        for _ in 0..count {
            self.play("release n1 requests 1; pass 5ms");
        }
    }
}

/// Delays the requests that `commands` cause on `node` until the group is re-created.
fn delayed_requests_have_no_effect(node: u64, commands: &str) {
    for created_with_anchor in [true, false] {
        stage(&CALM, |stage| {
            if !created_with_anchor {
                stage.remove_anchor();
            }
            stage.play("start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; until quiet");
            stage.play(commands);
            stage.play("pass 5ms");
            stage.recreate_group();
            let successes =
                |stage: &Stage| (stage.0.groups[0].clients.acknowledged, stage.0.groups[0].clients.answered);
            let (znodes, answers) = (stage.znodes(), successes(stage));
            // A replica tries for 2 s to store why it stops.
            stage.play(&format!("release n{node} requests; pass 2100ms"));
            assert!(stage.znodes() == znodes, "I2: the old group wrote to the new one");
            assert_eq!(successes(stage), answers, "I2: the old group served a client");
            assert_eq!(stage.role(node), ReplicaRole::Stopped);
            let names_cause = |error: &GroupError| error.to_string().contains("deleted or re-created");
            assert!(stage.0.stops.iter().any(|(_, error)| names_cause(error)), "{:?}", stage.0.stops);
        });
    }
}

pub fn a_delayed_vacate_does_not_change_a_recreated_group() {
    delayed_requests_have_no_effect(1, "kill n2; pass 20ms; hold n1 requests; hand over n1");
}

pub fn a_delayed_seal_does_not_change_a_recreated_group() {
    delayed_requests_have_no_effect(2, "hold n2 requests; kill n1; until n2 succeeds");
}

pub fn a_delayed_append_does_not_change_a_recreated_group() {
    delayed_requests_have_no_effect(1, "hold n1 requests; propose n1");
}

pub fn a_recreated_group_does_not_confirm_a_read() {
    delayed_requests_have_no_effect(1, "hold n1 requests; read n1");
}

pub fn a_delayed_installation_does_not_put_the_old_anchor_into_a_recreated_group() {
    for served in 0..3 {
        stage(&CALM, |stage| {
            stage.hold_installation_after(served);
            stage.recreate_group();
            stage.remove_anchor();
            stage.play("release n1 requests");
            stage.until("an anchor exists", |stage| stage.anchors_and_claims().contains(&paths().anchor_parent()));
            assert_eq!(stage.anchors_and_claims(), [paths().anchor_parent(), paths().anchor(NEW_UUID)]);
        });
    }
}

pub fn the_anchor_is_installed_despite_a_fault_at_any_step() {
    let faults = [
        "kill n1",
        "expire n1",
        "break n1",
        "break n1 leaving 1",
        "mute n1 replies; release n1 requests; pass 5ms; break n1",
        "start n2; until n2 follows",
    ];
    for fault in faults {
        for served in 0..3 {
            stage(&CALM, |stage| {
                stage.hold_installation_after(served);
                assert_eq!(stage.anchors_and_claims().len(), served.min(1), "only a claim exists");
                stage.play(fault);
                stage.must_recover();
                stage.play("expire n1; pass 2s");
                let expected = [paths().anchor_parent(), paths().anchor(bootstrap::uuid(0))];
                assert_eq!(stage.anchors_and_claims(), expected, "{fault} after {served} requests");
            });
        }
    }
}

pub fn a_quota_that_blocks_the_anchor_is_reported() {
    for served in [0, 2] {
        stage(&CALM, |stage| {
            stage.hold_installation_after(served);
            stage.quota(true);
            stage.play("release n1 requests; pass 100ms");
            assert!(stage.status(1).reason.contains("QuotaExceeded"), "{:?}", stage.status(1));
            assert_eq!(stage.anchors_and_claims(), [""; 0]);
            stage.quota(false);
            stage.must_recover();
        });
    }
}
