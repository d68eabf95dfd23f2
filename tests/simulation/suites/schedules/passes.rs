//! Read passes over data that changes during the pass, or that comes from a lagging server.

use bequest_recovery::path::GroupPaths;

use super::{Stage, stage};
use crate::environment::bootstrap;
use crate::faults::mix::Mix;
use crate::suites::golden::stage::CALM;

/// Two servers, one of which can be made to lag.
const SERVERS: Mix = Mix { name: "two servers, by hand", servers: 2, ..CALM };
const SEGMENTS: usize = 40;
/// A short WAL, so that a new leader soon trims its predecessor's segments.
const SHORT: Mix = Mix { name: "short log, by hand", wal_segments: 90, ..CALM };

/// A session that is opened during a pass guarantees nothing about what the pass has seen.
///
/// The new session's connection breaks before any response, and it moves to a server that has not even applied its
/// creation. Segments that the pass has listed are missing there. The reader would believe that, because the check that
/// closes the pass is a transaction, and so succeeds.
pub fn a_pass_ends_with_its_session() {
    stage(&SERVERS, |stage| {
        stage.play("start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; until quiet");
        // From here on, one server applies no transactions.
        stage.0.ensemble.closed.insert(0);
        stage.0.ensemble.lagging.insert(0);
        // n2 does not receive these entries, so it must read them after it has listed the WAL.
        stage.play("cut n1 n2; propose n1; until answered; propose n1; until answered; propose n1; until answered");
        stage.play("kill n1; heal n1 n2; until n2 succeeds");
        stage.until("it has sealed", |stage| stage.0.groups[0].mirror.ballot.0.node == 2);
        // Its core is slow to handle the responses.
        stage.play("hold n2 core; pass 3ms");
        stage.move_a_new_session_to_the_lagging_server();
        stage.play("release n2 core; pass 10ms");
        stage.must_recover();
    });
}

impl Stage {
    /// Expires n2's session while its core is held. The next session is opened on the current server, and moves to the
    /// lagging one before its first request.
    fn move_a_new_session_to_the_lagging_server(&mut self) {
        let session = self.process(2).zk_client.session;
        self.play("break n2; expire n2");
        self.until("it has another session", |stage| {
            let zk_client = &stage.process(2).zk_client;
            zk_client.connection.is_some() && zk_client.session.is_some() && zk_client.session != session
        });
        self.0.ensemble.closed = [1].into();
        self.play("break n2");
        self.until("it is connected", |stage| stage.process(2).zk_client.connection.is_some());
        assert!(self.0.zoo.lag(0) > 0, "the server has not applied the opening");
    }

    /// The number of WALs.
    fn wals(&self) -> usize {
        let wals = format!("{}/", GroupPaths::new(&bootstrap::name(0)).wals());
        self.0.zoo.head().below(&wals).filter(|(path, _)| !path[wals.len()..].contains('/')).count()
    }
}

/// A seal's response is lost, and a read of the ballot shows that it succeeded. By then the node has another session,
/// on a lagging server. Unless the pass begins with a transaction, it misses a WAL that this server has not applied
/// yet.
pub fn a_pass_is_opened_on_its_own_session() {
    stage(&SERVERS, |stage| {
        stage.play("start n1; until n1 leads; start n2; until n2 follows; until quiet");
        stage.0.ensemble.closed.insert(0);
        stage.0.ensemble.lagging.insert(0);
        stage.play("hand over n1; until n2 leads; until n1 follows; until quiet");
        stage.play("hand over n2; until n1 leads; until n2 follows; propose n1; until answered; until quiet");
        stage.play("kill n1; until n2 succeeds; mute n2 replies; pass 2ms; break n2");
        assert_eq!(stage.0.groups[0].mirror.ballot.0.node, 2, "it has sealed");
        stage.until("it is connected", |stage| stage.process(2).zk_client.connection.is_some());
        stage.play("pass 1ms; hold n2 core; pass 3ms");
        stage.move_a_new_session_to_the_lagging_server();
        stage.play("release n2 core; pass 10ms");
        stage.must_recover();
    });
}

/// The listed WALs vanish one by one, because the next leader trims them. Nothing is corrupt: the reader was deposed.
/// Its own read of the ballot would show that, but waits behind the pass in a full window.
pub fn a_gap_is_not_corruption_once_the_ballot_has_moved() {
    stage(&SHORT, |stage| {
        stage.play("start n1; until n1 leads; start n2; until n2 follows");
        for _ in 0..3 {
            stage.play("hand over n1; until n2 leads; until n1 follows; until quiet");
            stage.play("hand over n2; until n1 leads; until n2 follows; until quiet");
        }
        let second = stage.pid(2);
        stage.0.zk_client(second).expect("it lives").window = 4;
        let decode_list = stage.wals();
        assert!(decode_list > 6, "{decode_list} WALs");
        // More segments than a pass reads at once, none of which n2 receives.
        stage.play("cut n1 n2");
        for _ in 0..SEGMENTS {
            stage.play("propose n1; until answered");
        }
        let term = stage.term();
        stage.play("pause n1");
        stage.until("n2 has sealed", |stage| stage.term() > term);
        // n2 has listed them and read only some, when its core is held for a long time.
        stage.play("pass 4500us; hold n2 core; continue n1; until n1 leads");
        while stage.wals() > 1 {
            stage.play("propose n1; until answered; pass 20ms");
        }
        stage.play("hold n2 replies; release n2 core; pass 3ms; release n2 replies 1; pass 1ms; release n2 replies");
        stage.play("pass 100ms; heal n1 n2");
        stage.must_recover();
    });
}
