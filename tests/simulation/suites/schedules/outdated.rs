//! A peer that runs an outdated release gets no link. The group serves meanwhile, and recovers once that node is upgraded.

use super::{Stage, stage};
use crate::faults::mix::Mix;
use crate::suites::golden::stage::CALM;

impl Stage {
    fn assert_refuses(&self, node: u64, outdated: u64) {
        let reason = &self.status(node).reason;
        let refusal = format!("node {outdated} was last started with a release before 0.1.8");
        assert!(reason.contains(&refusal), "{reason}");
    }

    fn upgrade_node(&mut self, node: u64) {
        self.play(&format!("kill n{node}; pass 1s; propose n{}; until answered", 3 - node));
        self.0.network.outdated.clear();
        self.0.network.without_features.clear();
        self.play(&format!("start n{node}; until n{node} follows; pass 1s"));
        assert_eq!(self.status(3 - node).reason, "every node is linked");
        self.must_recover();
    }
}

/// With its reads held, the current node has a link before it has read the outdated one's registration.
pub fn an_outdated_peer_gets_no_link_whoever_leads() {
    for (outdated, current) in [(1, 2), (2, 1)] {
        for is_registration_late in [false, true] {
            stage(&CALM, |stage| {
                stage.0.network.outdated.insert(outdated);
                stage.play("start n1; until n1 leads; propose n1; until answered");
                if is_registration_late {
                    stage.play(&format!("start n2; pass 8ms; hold n{current} replies; pass 50ms"));
                    stage.play(&format!("release n{current} replies"));
                } else {
                    stage.play("start n2");
                }
                stage.play("until n2 follows; pass 3s; propose n1; until answered; pass 1s");
                assert_eq!(stage.status(1).term, 1, "the refusal has caused a failover");
                stage.assert_refuses(current, outdated);
                stage.upgrade_node(outdated);
            });
        }
    }
}

pub fn a_peer_without_the_feature_bits_is_not_heard() {
    stage(&CALM, |stage| {
        stage.0.network.without_features.insert(1);
        stage.play("start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; pass 1s");
        assert!(stage.status(2).applied_index < stage.status(1).applied_index, "{:?}", stage.status(2));
        stage.upgrade_node(1);
    });
}

pub fn an_outdated_peer_hides_no_other_missing_link() {
    stage(&Mix { nodes: 3, ..CALM }, |stage| {
        stage.0.network.outdated.insert(3);
        stage.play("start n1; until n1 leads; start n2 n3; until n2 follows; until n3 follows; kill n2 n3; pass 1s");
        assert!(stage.status(1).reason.starts_with("no link to node 2, 3; "), "{}", stage.status(1).reason);
        stage.assert_refuses(1, 3);
    });
}
