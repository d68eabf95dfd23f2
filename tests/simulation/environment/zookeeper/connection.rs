//! The loss of a ZooKeeper connection, and reconnection.

use bequest::unstable::replica::Input;
use bequest_recovery::keeper::{KeeperEvent, SessionNumber};
use bequest_recovery::model::AttachError;
use rand::RngExt;

use super::{Connection, SELF_EXPIRY, SESSION_TIMEOUT, Silence};
use crate::environment::rng::Component;
use crate::environment::world::{Pid, SimEvent, World};
use crate::faults::mix::{MILLI, Micros};

impl World {
    /// Breaks a connection, and the client notices at once. Up to `adrift` requests stay in the server's socket.
    pub fn break_connection(&mut self, pid: Pid, adrift: usize) {
        let now = self.now;
        let Some(client) = self.zk_client(pid) else { return };
        let (Some(_), Some(session)) = (client.connection.take(), client.session) else { return };
        let number = SessionNumber(client.number);
        let outstanding = std::mem::take(&mut client.outstanding);
        let watching = std::mem::take(&mut client.watching);
        let done = std::mem::take(&mut client.done);
        let reported = std::mem::take(&mut client.reported);
        let abandons_session = std::mem::take(&mut client.abandons_session);
        client.lost_at = now;
        client.falls_silent(now);
        if self.zoo.attached(session).is_some() {
            self.zoo.cut(session, adrift);
        }
        self.note(("cut", pid.0, outstanding.len()), || {
            format!("{pid:?} loses its connection to zookeeper, {} requests unknown", outstanding.len())
        });
        self.counts.one("connection to zookeeper lost");
        let Some(mut rng) = self.rng_of(pid, Component::Connection) else { return };
        let first = rng.random_bool(0.5);
        if first {
            self.enqueue(pid, Input::Keeper(KeeperEvent::Disconnected { session: number }));
        }
        for name in outstanding {
            if done.contains(&name) {
                self.counts.one("lost reply of an applied write");
            }
            let lost = self.zk_client(pid).map_or_else(Vec::new, |client| client.bundles.lost(name));
            for id in lost.into_iter().filter(|id| !reported.contains(id)) {
                self.report_unknown(pid, id, "connection lost");
            }
        }
        for path in watching {
            self.enqueue(pid, Input::Keeper(KeeperEvent::Changed { path }));
        }
        if !first {
            self.enqueue(pid, Input::Keeper(KeeperEvent::Disconnected { session: number }));
        }
        self.watch_session(session);
        self.drift();
        if abandons_session {
            self.counts.one("session abandoned");
            // The client will not notice when the ensemble ends it.
            self.ensemble.owners.remove(&session);
            return self.session_over(pid);
        }
        self.after_connection_lost(pid);
    }

    /// Schedules an attempt to connect.
    pub fn after_connection_lost(&mut self, pid: Pid) {
        let Some(mut rng) = self.rng_of(pid, Component::Connection) else { return };
        let delay = rng.random_range(MILLI..50 * MILLI);
        let Some(client) = self.zk_client(pid) else { return };
        client.reconnect_serial += 1;
        let serial = client.reconnect_serial;
        self.after(delay, SimEvent::Reconnect(pid, serial));
    }

    pub fn reconnect(&mut self, pid: Pid, serial: u64) {
        let now = self.now;
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.paused {
            process.frozen.push(SimEvent::Reconnect(pid, serial));
            return;
        }
        let node = process.place.node;
        let self_expiry = process.clock.until(SELF_EXPIRY);
        let client = &mut process.zk_client;
        if client.reconnect_serial != serial || client.connection.is_some() {
            return;
        }
        if client.session.is_some() && now > client.lost_at + self_expiry {
            self.counts.one("session given up by its client");
            self.session_over(pid);
            return;
        }
        if self.ensemble.down || self.ensemble.isolated.contains(&node) {
            self.after_connection_lost(pid);
            return;
        }
        let Some(mut rng) = self.rng_of(pid, Component::Connection) else { return };
        let Some(server) = self.pick_server(&mut rng) else {
            self.after_connection_lost(pid);
            return;
        };
        let Some(client) = self.zk_client(pid) else { return };
        let session = match client.session {
            None => {
                client.number += 1;
                let session = self.zoo.connect(server);
                self.ensemble.owners.insert(session, pid);
                session
            }
            Some(session) => match self.zoo.attach(session, server) {
                Ok(()) => session,
                Err(AttachError::Behind) => {
                    self.counts.one("server behind the session");
                    self.after_connection_lost(pid);
                    return;
                }
                Err(AttachError::Expired) => {
                    self.session_over(pid);
                    return;
                }
            },
        };
        self.ensemble.silent.remove(&session);
        let id = self.next_serial();
        let Some(client) = self.zk_client(pid) else { return };
        client.session = Some(session);
        client.connection = Some(Connection { id, server, mute: Silence::Nothing });
        client.silent_since = None;
        let number = SessionNumber(client.number);
        self.note(("connected", pid.0, session.0, server), || {
            format!("{pid:?} is connected to server {server} by {session:?}")
        });
        let event = KeeperEvent::Connected { session: number, timeout_ms: SESSION_TIMEOUT / MILLI };
        self.enqueue(pid, Input::Keeper(event));
        self.flush(pid);
        self.deliver_responses();
    }

    /// Lets a client notice that its connection has been dead for a while.
    pub fn notice(&mut self, pid: Pid, connection: u64) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.paused {
            process.frozen.push(SimEvent::Notice(pid, connection));
            return;
        }
        let Some(session) = process.zk_client.session else { return };
        if process.zk_client.connection.is_some_and(|current| current.id == connection) {
            let waiting = self.zoo.waiting(session);
            let Some(mut rng) = self.rng_of(pid, Component::Connection) else { return };
            let adrift = self.adrift(&mut rng, waiting);
            self.break_connection(pid, adrift);
        }
    }

    /// Silences a connection in one direction or both. The client notices after the delay `notice`.
    pub fn mute(&mut self, pid: Pid, mute: Silence, notice: Micros) {
        let now = self.now;
        let Some(client) = self.zk_client(pid) else { return };
        let (Some(connection), Some(session)) = (&mut client.connection, client.session) else { return };
        connection.mute = mute;
        let id = connection.id;
        if mute == Silence::Both {
            client.falls_silent(now);
            self.watch_session(session);
        }
        self.after(notice, SimEvent::Notice(pid, id));
    }
}
