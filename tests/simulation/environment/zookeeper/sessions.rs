//! ZooKeeper sessions: how they go silent, expire, and outlive their processes.

use bequest::unstable::replica::Input;
use bequest_recovery::keeper::{KeeperEvent, SessionNumber};
use bequest_recovery::model::SessionId;
use rand::RngExt;

use crate::environment::rng::{Component, SimRng, StreamId};
use crate::environment::world::{Pid, SimEvent, World};
use crate::environment::zookeeper::{SESSION_TIMEOUT, Silence};
use crate::faults::crash::Termination;
use crate::faults::mix::MILLI;

impl World {
    /// Handles a client that learns or decides that its session has ended. It then opens a new one.
    pub fn session_over(&mut self, pid: Pid) {
        let Some(mut rng) = self.rng_of(pid, Component::Connection) else { return };
        let half = rng.random_bool(0.5);
        let Some(client) = self.zk_client(pid) else { return };
        let Some(session) = client.session.take() else { return };
        let number = SessionNumber(client.number);
        self.counts.one("session expired");
        self.note(("expired", pid.0, session.0), || format!("{pid:?} finds {session:?} expired"));
        self.enqueue(pid, Input::Keeper(KeeperEvent::Expired { session: number }));
        if half {
            let Some(client) = self.zk_client(pid) else { return };
            for id in client.queue.drain() {
                self.report_unknown(pid, id, "session expired");
            }
        }
        self.after_connection_lost(pid);
    }

    /// Expires a session in the ensemble.
    pub fn expire_session(&mut self, session: SessionId) {
        if !self.zoo.alive(session) {
            return;
        }
        self.zoo.expire(session);
        self.note(("expire", session.0), || format!("zookeeper expires {session:?}"));
        if let Some(pid) = self.ensemble.owners.get(&session).copied() {
            if self.processes.get(&pid).is_some_and(|process| process.paused) {
                self.counts.one("pause outlived the session");
            }
            if let Some(connection) = self.zk_client(pid).and_then(|client| client.connection) {
                let delay = self.rng(StreamId::Session(session.0)).random_range(1..50 * MILLI);
                self.after(delay, SimEvent::Notice(pid, connection.id));
            }
        }
        self.deliver_responses();
    }

    /// Schedules the ensemble's check of a silent session for the end of its timeout.
    pub fn watch_session(&mut self, session: SessionId) {
        self.ensemble.silent.entry(session).or_insert(self.now);
        let slack = self.rng(StreamId::Session(session.0)).random_range(0..SESSION_TIMEOUT / 3);
        self.after(SESSION_TIMEOUT + slack, SimEvent::SessionClock(session));
    }

    pub fn session_clock(&mut self, session: SessionId) {
        if !self.zoo.alive(session) {
            return;
        }
        if self.ensemble.down {
            self.after(SESSION_TIMEOUT, SimEvent::SessionClock(session));
            return;
        }
        let silent = self.ensemble.silent.get(&session).copied();
        if silent.is_some_and(|since| since + SESSION_TIMEOUT <= self.now) {
            self.expire_session(session);
        }
    }

    /// Lets the ensemble hear from a resumed process again, unless its connection is silent or its session has expired.
    pub fn end_silence(&mut self, pid: Pid) {
        let Some(client) = self.zk_client(pid) else { return };
        let (Some(connection), Some(session)) = (client.connection, client.session) else { return };
        if connection.mute == Silence::Both {
            return;
        }
        client.silent_since = None;
        self.ensemble.silent.remove(&session);
        if !self.zoo.alive(session) {
            self.after(1, SimEvent::Notice(pid, connection.id));
        }
    }

    /// Draws how many requests in a broken connection's socket are served late. The others are lost.
    pub fn adrift(&mut self, rng: &mut SimRng, waiting: usize) -> usize {
        let adrift = rng.random_range(0..=waiting);
        if adrift > 0 && self.try_inject(rng, "adrift", || format!("{adrift} of {waiting} requests")) {
            adrift
        } else {
            0
        }
    }

    /// Handles the session of a process that dies. The session may live on until it expires, with requests left in its
    /// socket.
    pub fn abandon_session(&mut self, pid: Pid, termination: Termination) {
        let Some(client) = self.zk_client(pid) else { return };
        let Some(session) = client.session else { return };
        let Some(mut rng) = self.rng_of(pid, Component::Termination) else { return };
        if termination == Termination::Exit && rng.random_bool(0.5) {
            self.zoo.expire(session);
            self.deliver_responses();
            return;
        }
        if self.zoo.attached(session).is_some() {
            let waiting = self.zoo.waiting(session);
            let adrift = self.adrift(&mut rng, waiting);
            self.zoo.cut(session, adrift);
            self.drift();
        }
        self.watch_session(session);
    }
}
