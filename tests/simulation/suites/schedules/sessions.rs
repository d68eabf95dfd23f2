//! Sessions that their client abandons while ZooKeeper still has them, with their requests and ephemeral znodes.

use bequest::unstable::replica::status::ReplicaRole;
use bequest_recovery::path;

use super::{Stage, stage};
use crate::faults::mix::{Forwarding, Mix};
use crate::suites::golden::stage::CALM;

const FORWARDING: Mix = Mix { forwarding: Forwarding::MustSucceed, ..CALM };
const START: &str = "start n1; until n1 leads; start n2; until n2 follows; until quiet; keep sockets";

impl Stage {
    /// The requests that the server has not read stay in its socket.
    fn replace_session(&mut self, node: u64) {
        let pid = self.pid(node);
        self.0.zk_client(pid).expect("it runs").abandons_session = true;
        self.0.break_connection(pid, self.0.in_socket(pid));
        self.until("it has a new session", |stage| stage.process(node).zk_client.connection.is_some());
    }

    fn serve_late_requests(&mut self) {
        while self.0.zoo.adrift() > 0 {
            self.0.serve_late();
        }
    }

    /// Stops the node's connection when it is about to replace the `live` znode of its previous session.
    fn mute_before_replacing_live(&mut self, node: u64) {
        let before = self.0.counts.get("live znode replaced");
        self.until("it replaces its znode", |stage| stage.0.counts.get("live znode replaced") > before);
        self.play(&format!("mute n{node}"));
    }
}

pub fn appends_of_an_abandoned_session_take_effect_once() {
    for delay in ["0ms", "1ms", "2ms", "3ms", "50ms"] {
        stage(&FORWARDING, |stage| {
            stage.play(START);
            stage.play("mute n1; submit n1; pass 2ms; submit n2; pass 2ms; submit n1; query n2; pass 2ms");
            stage.replace_session(1);
            stage.play(&format!("pass {delay}"));
            stage.serve_late_requests();
            stage.play("until answered; pass 3s");
            assert_eq!((stage.role(1), stage.term()), (ReplicaRole::Leader, 1));
            stage.0.must_own_live_znodes();
            stage.must_recover();
        });
    }
}

/// The late request takes the znode from the current session, and then expires with its own.
pub fn a_live_znode_that_an_abandoned_session_takes_is_created_again() {
    for is_restarted in [false, true] {
        stage(&CALM, |stage| {
            let owner = |stage: &Stage| stage.0.zoo.head().get(&path::live(1)).and_then(|live| live.owner);
            stage.play(START);
            stage.replace_session(1);
            stage.mute_before_replacing_live(1);
            let abandoned = stage.process(1).zk_client.session;
            stage.replace_session(1);
            if is_restarted {
                stage.play("kill n1; start n1");
            }
            stage.until("n1 has its znode", |stage| {
                owner(stage).is_some() && owner(stage) == stage.process(1).zk_client.session
            });
            stage.play("pass 10ms");
            stage.serve_late_requests();
            assert_eq!(owner(stage), abandoned);
            stage.play("pass 3s");
            stage.0.must_own_live_znodes();
        });
    }
}
