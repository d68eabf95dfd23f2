//! Seals whose outcome is unknown.

use bequest::unstable::replica::status::ReplicaRole;
use bequest_recovery::path::GroupPaths;

use super::{Stage, stage};
use crate::environment::bootstrap;
use crate::faults::mix::Mix;
use crate::suites::golden::stage::CALM;

/// A single node, so that no peer hides its failure to recover.
const ALONE: Mix = Mix { name: "alone, by hand", nodes: 1, ..CALM };

impl Stage {
    pub(super) fn quota(&mut self, exhausted: bool) {
        let group = format!("{}/", GroupPaths::new(&bootstrap::name(0)).genesis());
        self.0.zoo.exhaust_quota(exhausted.then_some(&group));
    }
}

/// A refusal applies to only one attempt. A seal stays in the socket of a broken connection, and a quota refuses its
/// retry. Once the quota is lifted, the first attempt wins the ballot for a process that has given up.
pub fn a_seal_that_lands_late_is_given_back() {
    stage(&ALONE, |stage| {
        stage.play("start n1; until n1 leads; propose n1; until answered");
        let term = stage.term();
        stage.quota(true);
        stage.play("propose n1; until n1 follows; until n1 succeeds; hold n1 requests; pass 2ms; release n1 requests");
        assert!(stage.0.groups[0].mirror.ballot.0.vacant, "the seal was not served");
        // The seal stays in the socket until its client has reconnected and retried it.
        stage.0.effect_faults.scripted = true;
        let asked = stage.0.in_socket(stage.pid(1));
        stage.play(&format!("break n1 leaving {asked}"));
        stage.until("the second attempt is refused", |stage| stage.role(1) == ReplicaRole::Follower);
        assert_eq!((stage.0.zoo.adrift(), stage.term()), (1, term), "the first attempt is still on its way");
        stage.quota(false);
        stage.until("the first attempt lands", |stage| stage.term() > term);
        assert_eq!(stage.role(1), ReplicaRole::Follower);
        stage.must_recover();
    });
}
