//! Membership changes, levels and deletion.

use bequest::limits::default_limits;
use bequest_recovery::admin::{self, AdminError, Change, GroupView};
use bequest_recovery::genesis::NewGroup;
use bequest_recovery::keeper::Request;

use super::{Stage, stage};
use crate::environment::admin::NEW_UUID;
use crate::environment::admin::call::Call;
use crate::environment::bootstrap;
use crate::faults::mix::{Administration, Forwarding, Mix};
use crate::suites::golden::stage::CALM;

const FOUR: Mix =
    Mix { nodes: 4, administration: Administration::Membership, forwarding: Forwarding::MustSucceed, ..CALM };

impl Stage {
    fn start_at_level_2(&mut self) {
        self.change(Change::Upgrade);
        self.play("start n1; until n1 leads; start n2; until n2 follows; submit n2; until answered; until quiet");
    }

    pub(super) fn change(&mut self, change: Change) {
        assert_eq!(self.0.reconfigure(change), Ok(true));
    }

    pub(super) fn view(&mut self) -> GroupView {
        let read = Call::new(async |zk| admin::read(zk, &bootstrap::name(0)).await);
        read.complete(&mut self.0.zoo).expect("the group exists")
    }

    fn execute(&mut self, request: &Request) {
        let session = self.0.zoo.connect(0);
        self.0.zoo.execute(session, request);
    }
}

pub fn all_members_are_replaced_without_failing_a_call() {
    stage(&FOUR, |stage| {
        stage.start_at_level_2();
        for (old, new, stays) in [(1, 3, 2), (2, 4, 3)] {
            let calls = format!("submit n{stays}; query n{stays}; pass 1ms; submit n{stays}; pass 1ms");
            stage.play(&calls);
            stage.change(Change::Add(new));
            stage.play(&format!("start n{new}; until n{new} follows; submit n{new}; {calls}"));
            stage.change(Change::Remove(old));
            stage.play(&format!("until n{old} ends; until answered"));
        }
        stage.must_recover();
    });
}

pub fn dead_members_are_replaced_without_losing_a_write() {
    stage(&FOUR, |stage| {
        stage.start_at_level_2();
        stage.play("kill n1 n2; wipe n1 n2");
        for change in [Change::Add(3), Change::Remove(1), Change::Remove(2)] {
            stage.change(change);
        }
        assert_eq!(stage.0.reconfigure(Change::Remove(3)), Err(AdminError::LastMember { node: 3 }));
        stage.must_recover();
    });
}

/// The seal was sent while its node was still a member.
pub fn a_removed_node_does_not_win_with_a_delayed_seal() {
    stage(&FOUR, |stage| {
        stage.start_at_level_2();
        stage.play("hold n2 requests; kill n1; until n2 succeeds");
        stage.change(Change::Remove(2));
        stage.play("release n2 requests; pass 50ms");
        assert!(stage.0.leaders(0).is_empty(), "a removed node leads");
        stage.play("until n2 ends");
        stage.must_recover();
    });
}

/// If the ballot's version restarted, the new group would reach the version that the old leader's vacate expects.
pub fn a_delayed_vacate_does_not_change_a_group_that_reuses_the_name() {
    stage(&FOUR, |stage| {
        stage.start_at_level_2();
        stage.play("kill n2; pass 5ms; hold n1 requests; hand over n1; pass 5ms");
        let old = stage.view();
        stage.0.expects_stops = true;
        stage.0.groups[0].mirror.is_replaced = true;
        // The injected bug must be found by the harm that it does.
        stage.0.zoo.allow_reused_paths();
        if matches!(stage.0.reconfigure(Change::Delete(old.uuid)), Err(AdminError::NoSuchGroup { .. })) {
            stage.execute(&Request::Multi(NewGroup::new(NEW_UUID, &[3], default_limits()).transaction(&old.name)));
        }
        (0..old.version).for_each(|count| stage.change(Change::Add(10 + count as u64)));
        let before = stage.znodes();
        stage.play("release n1 requests; until n1 stops");
        assert!(stage.znodes() == before, "I2: the deleted group wrote to the new one");
        assert_eq!(stage.view().uuid, NEW_UUID);
    });
}

/// The node's pin can be refused for lack of the anchor before the node has read the tombstone. A node with a disk can
/// also find the next group's genesis first.
pub fn a_starting_node_stops_when_the_name_is_reused() {
    const SHORT_WAL: Mix = Mix { wal_segments: 9, ..FOUR };
    for has_disk in [false, true] {
        let mut checks = 0;
        for millis in 1..60 {
            stage(&SHORT_WAL, |stage| {
                stage.change(Change::Upgrade);
                stage.play("start n1; until n1 leads");
                if has_disk {
                    stage.play("start n2; until n2 follows; pass 1s; shut down n2; until n2 ends");
                }
                stage.publish(1, 4);
                stage.play(&format!("start n2; pass {millis}ms"));
                stage.change(Change::Delete(bootstrap::uuid(0)));
                let before = stage.znodes();
                let is_checking = |stage: &Stage| {
                    let mut statuses = stage.0.processes.values().filter_map(|it| it.replicas[0].status());
                    statuses.any(|status| status.reason.contains("whether the group was deleted"))
                };
                stage.until("a node checks", |stage| stage.0.processes.is_empty() || is_checking(stage));
                checks += u32::from(is_checking(stage));
                stage.until("both nodes exit", |stage| stage.0.processes.is_empty());
                assert!(stage.znodes() == before, "I2: the deleted group wrote to the new one");
                // An empty node that comes too late never learns of the old group.
                let strangers = if has_disk { 0 } else { stage.count("stopped: not a member") };
                assert_eq!(stage.count("stopped: deleted") + strangers, 2, "after {millis} ms");
            });
        }
        assert!(checks > 0, "every node saw the tombstone first: has_disk={has_disk}");
    }
}

pub fn any_change_migrates_a_group_and_fences_its_leader() {
    for change in [Change::UpgradeToJoin, Change::Upgrade, Change::Add(3), Change::Remove(2), Change::Compress] {
        stage(&FOUR, |stage| {
            stage.play("start n1; until n1 leads; start n2; until n2 follows; submit n2; until answered");
            stage.play("hold n1 requests; propose n1; pass 5ms");
            assert_eq!(stage.view().ballot.level(), 1);
            stage.change(change.clone());
            let end = stage.0.groups[0].mirror.end();
            stage.play("release n1 requests 1; pass 2ms");
            assert_eq!((stage.view().ballot.level(), stage.0.groups[0].mirror.end()), (2, end), "{change:?}");
            stage.must_recover();
        });
    }
}
