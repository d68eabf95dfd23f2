//! Each process's ZooKeeper client: its session, its connection, its window of requests, and lost or late responses.
//!
//! The servers are modelled by `bequest_recovery::model`. This module decides when they act.

mod bundles;
mod connection;
mod sessions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bequest::unstable::replica::Input;
use bequest_recovery::keeper::{KeeperEvent, Op, Outcome, Reason, Reply, Request, RequestId, SessionNumber, Urgency};
use bequest_recovery::model::{Delivery, Late, Served, SessionId};
use bequest_recovery::queue::{Parcel, Queue};
use rand::RngExt;

use crate::checkers::fault_coverage::FaultHit;
use crate::checkers::wal::checks_a_ballot;
use crate::environment::rng::{Component, StreamId};
use crate::environment::world::{Pid, SimEvent, World};
use crate::faults::mix::{MILLI, Micros, SECOND};
use bundles::Bundles;

/// The session timeout that the ensemble grants.
pub const SESSION_TIMEOUT: Micros = SECOND;
// A client that has had no server for this long abandons its session, although the ensemble may still have it.
const SELF_EXPIRY: Micros = 50 * MILLI;
// The request timeout.
const TIMEOUT: Micros = 2 * SECOND;
// The factor by which a slow path multiplies the latency.
const DRAG: Micros = 40;

/// Which directions of a connection are silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Silence {
    /// The connection works.
    Nothing,
    /// Requests are served, but their responses are lost.
    Answers,
    /// Requests stay in a socket that the server does not read.
    Both,
}

/// A connection to one server.
#[derive(Clone, Copy, Debug)]
pub struct Connection {
    pub id: u64,
    pub server: usize,
    pub mute: Silence,
}

/// One process's ZooKeeper client.
#[derive(Debug)]
pub struct Client {
    pub session: Option<SessionId>,
    pub connection: Option<Connection>,
    pub number: u64,
    /// The most requests that may be in flight.
    pub window: usize,
    pub queue: Queue<RequestId>,
    bundles: Bundles,
    outstanding: VecDeque<RequestId>,
    reported: BTreeSet<RequestId>,
    watching: BTreeSet<String>,
    // The transactions that have succeeded, and whose responses are in flight.
    done: BTreeSet<RequestId>,
    seals: BTreeSet<RequestId>,
    serve_at: Micros,
    arrive_at: Micros,
    /// When it finds the connection dead, it opens a new session instead of resuming this one.
    pub abandons_session: bool,
    pub silent_since: Option<Micros>,
    lost_at: Micros,
    reconnect_serial: u64,
}

/// The state and the faults of the ZooKeeper ensemble.
#[derive(Debug, Default)]
pub struct Ensemble {
    /// All servers are down.
    pub down: bool,
    /// Nodes that reach no server.
    pub isolated: BTreeSet<u64>,
    /// Nodes whose connection is closed when they send an append, as for an oversized request.
    pub appends_dropped: BTreeSet<u64>,
    /// Nodes whose path to the servers is slow.
    pub dragged: BTreeSet<u64>,
    /// The server that leads the ensemble.
    pub leader: usize,
    /// Each node's additional one-way latency to the ensemble.
    pub distances: BTreeMap<u64, Micros>,
    /// The servers stall until this time.
    pub paused_until: Micros,
    /// Servers that apply no new transactions.
    pub lagging: BTreeSet<usize>,
    /// Servers that accept no new connection.
    pub closed: BTreeSet<usize>,
    /// All watch notifications are lost.
    pub drops_watches: bool,
    /// Requests in the sockets of broken connections stay there until a script serves them.
    pub sockets_kept: bool,
    /// The process that opened each session.
    pub owners: BTreeMap<SessionId, Pid>,
    /// Since when each silent session has been silent.
    pub silent: BTreeMap<SessionId, Micros>,
    advancing: BTreeSet<usize>,
    late_due: bool,
}

impl Client {
    pub fn new(window: usize, shared: usize) -> Self {
        Self {
            session: None,
            connection: None,
            number: 0,
            window,
            queue: Queue::default(),
            bundles: Bundles::new(shared),
            outstanding: VecDeque::new(),
            reported: BTreeSet::new(),
            watching: BTreeSet::new(),
            done: BTreeSet::new(),
            seals: BTreeSet::new(),
            serve_at: 0,
            arrive_at: 0,
            abandons_session: false,
            silent_since: None,
            lost_at: 0,
            reconnect_serial: 0,
        }
    }

    /// Handles a clock jump, which makes the client overestimate how long it has been disconnected.
    pub fn clock_leaps(&mut self, by: Micros) {
        self.lost_at = self.lost_at.saturating_sub(by);
    }

    /// Handles a clock that was stopped. The client does not count that time as disconnected.
    pub fn clock_stopped_for(&mut self, duration: Micros) {
        self.lost_at += duration;
    }

    /// Records that the ensemble no longer hears from this client.
    pub fn falls_silent(&mut self, now: Micros) {
        self.silent_since.get_or_insert(now);
    }
}

fn watched(request: &Request) -> Option<&String> {
    match request {
        Request::Get { path, watch: true }
        | Request::Exists { path, watch: true }
        | Request::Children { path, watch: true } => Some(path),
        _ => None,
    }
}

fn is_seal(request: &Request) -> bool {
    matches!(request, Request::Multi(ops) if ops.len() >= 3
        && matches!(&ops[1], Op::Set { path, .. } if path.ends_with("/ballot")))
}

impl World {
    pub fn zk_client(&mut self, pid: Pid) -> Option<&mut Client> {
        self.processes.get_mut(&pid).map(|process| &mut process.zk_client)
    }

    /// Queues a request of a core, and starts its timeout.
    pub fn submit(&mut self, pid: Pid, id: RequestId, urgency: Urgency, request: Request) {
        let Some(mut rng) = self.rng_of(pid, Component::Requests) else { return };
        let given_up = self.draw_hit(pid, &mut rng, FaultHit::GivenUp, self.mix.given_up);
        if given_up {
            self.record_hit(FaultHit::GivenUp, pid);
        }
        let timeout = if given_up { rng.random_range(1..20 * MILLI) } else { TIMEOUT };
        if matches!(&request, Request::Multi(ops) if ops.len() == 2 && ops[0].path().ends_with("/live")) {
            self.counts.one("live znode replaced");
        }
        let Some(client) = self.zk_client(pid) else { return };
        if is_seal(&request) {
            client.seals.insert(id);
        }
        if let (Urgency::Shared, Request::Multi(ops)) = (urgency, &request) {
            let fences = ops.iter().filter(|op| checks_a_ballot(op)).count();
            assert!(fences == 1 && ops.first().is_some_and(checks_a_ballot), "I2: not fenced: {ops:?}");
        }
        client.queue.push(id, urgency, request);
        self.after(timeout, SimEvent::Deadline(pid, id));
        self.flush(pid);
    }

    fn flush(&mut self, pid: Pid) {
        loop {
            let Some(client) = self.processes.get_mut(&pid).map(|process| &mut process.zk_client) else { return };
            let (Some(connection), Some(session)) = (client.connection, client.session) else { return };
            if client.outstanding.len() >= client.window {
                return;
            }
            let bytes = |ops: &[Op]| ops.iter().map(Op::bytes).sum();
            let Some(parcel) = client.queue.pop(client.bundles.room(), bytes) else { return };
            let id = client.bundles.send(&parcel);
            let Parcel { owners, request, .. } = parcel;
            client.watching.extend(watched(&request).cloned());
            client.outstanding.push_back(id);
            if owners.len() > 1 {
                self.counts.one("several requests sent as one transaction");
            }
            if self.zoo.attached(session).is_some() {
                self.zoo.submit(session, id, request);
            }
            if connection.mute != Silence::Both {
                let delay = self.draw_zookeeper_latency(pid, Component::Requests);
                let now = self.now;
                let Some(client) = self.zk_client(pid) else { return };
                client.serve_at = client.serve_at.max(now + delay);
                let delay = client.serve_at - now;
                self.after(delay, SimEvent::Serve(pid, connection.id));
            }
        }
    }

    /// Draws the one-way latency of a request or a response.
    fn draw_zookeeper_latency(&mut self, pid: Pid, component: Component) -> Micros {
        let Some(mut rng) = self.rng_of(pid, component) else { return self.mix.zookeeper.max };
        let node = self.processes[&pid].place.node;
        let dragged = self.ensemble.dragged.contains(&node);
        let distance = self.ensemble.distances.get(&node).copied().unwrap_or(0);
        let paused = self.ensemble.paused_until.saturating_sub(self.now);
        paused + distance + self.draw_latency(&mut rng, self.mix.zookeeper) * if dragged { DRAG } else { 1 }
    }

    pub fn serve(&mut self, pid: Pid, connection: u64) {
        let Some(client) = self.zk_client(pid) else { return };
        let Some(current) =
            client.connection.filter(|current| current.id == connection && current.mute != Silence::Both)
        else {
            return;
        };
        let Some(session) = client.session else { return };
        if self.zoo.attached(session).is_none() {
            return;
        }
        if self.inject_into_request(pid, session) {
            return;
        }
        let process = &self.processes[&pid];
        if self.ensemble.appends_dropped.contains(&process.place.node)
            && self.zoo.oldest(session).is_some_and(|id| process.asked.is_append(id))
        {
            return self.break_connection(pid, 0);
        }
        let lag = self.zoo.lag(current.server);
        match self.zoo.serve(session) {
            Served::Nothing => {}
            Served::Answered => {
                if lag > 0 && self.zoo.lag(current.server) > 0 {
                    self.counts.one("stale read by a lagging server");
                }
            }
            Served::HungUp => {
                self.counts.one("request larger than the server takes");
                self.break_connection(pid, 0);
                return;
            }
        }
        self.deliver_responses();
    }

    /// Schedules the delivery of the servers' responses and notifications, and the catch-up of lagging servers.
    pub fn deliver_responses(&mut self) {
        for pid in self.pids() {
            let Some(client) = self.zk_client(pid) else { continue };
            let (Some(connection), Some(session)) = (client.connection, client.session) else { continue };
            for delivery in self.zoo.sent(session) {
                let delay = self.draw_zookeeper_latency(pid, Component::Replies);
                let now = self.now;
                let Some(client) = self.zk_client(pid) else { continue };
                if let Delivery::Outcome { id, outcome: Outcome::Ok(Reply::Done) } = &delivery {
                    client.done.insert(*id);
                }
                if connection.mute == Silence::Nothing {
                    client.arrive_at = client.arrive_at.max(now + delay);
                    let delay = client.arrive_at - now;
                    self.after(delay, SimEvent::Arrive(pid, connection.id, delivery));
                }
            }
        }
        for server in 0..self.zoo.servers() {
            if self.zoo.lag(server) > 0 && self.ensemble.advancing.insert(server) {
                let mut rng = self.rng(StreamId::Server(server));
                let delay = self.draw_latency(&mut rng, self.mix.behind);
                self.after(delay, SimEvent::Advance(server));
            }
        }
    }

    pub fn advance(&mut self, server: usize) {
        self.ensemble.advancing.remove(&server);
        if !self.ensemble.lagging.contains(&server) {
            let lag = self.zoo.lag(server);
            let count = self.rng(StreamId::Server(server)).random_range(1..=lag.max(1));
            self.zoo.advance(server, count);
        }
        self.deliver_responses();
    }

    pub fn arrive(&mut self, pid: Pid, connection: u64, delivery: Delivery) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.paused {
            process.frozen.push(SimEvent::Arrive(pid, connection, delivery));
            return;
        }
        let client = &mut process.zk_client;
        if client.connection.is_none_or(|current| current.id != connection || current.mute != Silence::Nothing) {
            return;
        }
        match delivery {
            Delivery::Changed { path } => {
                client.watching.remove(&path);
                if self.ensemble.drops_watches {
                    return;
                }
                self.enqueue(pid, Input::Keeper(KeeperEvent::Changed { path }));
            }
            Delivery::Outcome { id, outcome } => {
                let sent = client.outstanding.pop_front();
                assert_eq!(sent, Some(id), "answers come in the order of the requests");
                client.done.remove(&id);
                if matches!(&outcome, Outcome::Refused(refusal) if refusal.reason == Reason::NoNode) {
                    self.counts.one("refused: no node");
                }
                let Some(client) = self.zk_client(pid) else { return };
                if client.seals.remove(&id) {
                    let won = matches!(outcome, Outcome::Ok(_));
                    self.counts.one(if won { "seal answered" } else { "seal refused" });
                }
                let Some(client) = self.zk_client(pid) else { return };
                let session = client.session;
                if let Some(session) = session {
                    self.zoo.received(session, id);
                }
                self.zookeeper_answered(pid, id, outcome);
            }
        }
        self.flush(pid);
    }

    fn zookeeper_answered(&mut self, pid: Pid, id: RequestId, outcome: Outcome) {
        let Some(client) = self.zk_client(pid) else { return };
        let session = SessionNumber(client.number);
        let (known, again) = client.bundles.answered(id, outcome);
        let count = again.len();
        for (id, ops) in again {
            // A request that has timed out meanwhile is not sent again.
            if !client.reported.remove(&id) {
                client.queue.push_again(id, ops);
            }
        }
        if count > 0 {
            self.counts.one("sent again because another request was refused");
        }
        for (id, outcome) in known {
            let Some(client) = self.zk_client(pid) else { return };
            if !client.reported.remove(&id) {
                self.enqueue(pid, Input::Keeper(KeeperEvent::Outcome { id, session, outcome }));
            }
        }
    }

    /// Times a request out. Its outcome is reported as unknown, whatever happens to it later.
    pub fn give_up(&mut self, pid: Pid, id: RequestId) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.paused {
            process.frozen.push(SimEvent::Deadline(pid, id));
            return;
        }
        let client = &mut process.zk_client;
        let was_queued = client.queue.retain(|queued| *queued != id) > 0;
        let sent = (client.outstanding.contains(&id) || client.bundles.carries(id)) && client.reported.insert(id);
        if was_queued || sent {
            self.counts.one("request given up by its client");
            self.report_unknown(pid, id, "deadline");
        }
    }

    pub fn report_unknown(&mut self, pid: Pid, id: RequestId, why: &str) {
        let Some(client) = self.zk_client(pid) else { return };
        let (session, outcome) = (SessionNumber(client.number), Outcome::Unknown(why.into()));
        let event = Input::Keeper(KeeperEvent::Outcome { id, session, outcome });
        // The report may be late: it can follow the end of the session, or the start of the next one.
        let Some(mut rng) = self.rng_of(pid, Component::Unknown) else { return };
        if self.draw_fault(&mut rng, "late", 1_000) {
            let delay = rng.random_range(1..200 * MILLI);
            self.after(delay, SimEvent::Deliver(pid, event));
        } else {
            self.enqueue(pid, event);
        }
    }

    pub fn drift(&mut self) {
        if self.zoo.adrift() > 0 && !self.ensemble.late_due && !self.ensemble.sockets_kept {
            self.ensemble.late_due = true;
            // Usually soon, while the core still examines the outcome of earlier requests, and sometimes much later.
            let mut rng = self.rng(StreamId::Sockets);
            let most = if rng.random_bool(0.7) { 20 * MILLI } else { 2 * SECOND };
            let delay = rng.random_range(1..most);
            self.after(self.scripted_socket_delay().unwrap_or(delay), SimEvent::Late);
        }
    }

    pub fn serve_late(&mut self) {
        self.ensemble.late_due = false;
        let sockets = self.zoo.adrift();
        if sockets > 0 && !self.ensemble.down {
            let socket = self.rng(StreamId::Sockets).random_range(0..sockets);
            let late = self.zoo.serve_adrift(socket);
            self.counts.one(match late {
                Late::Applied => "late application",
                Late::Nothing => "late request without effect",
                Late::SessionGone => "late request of a session that is gone",
            });
            self.note(("late", late == Late::Applied), || format!("a late request: {late:?}"));
            self.deliver_responses();
        }
        self.drift();
    }

    /// The number of a process's requests that wait in the server's socket.
    pub fn in_socket(&self, pid: Pid) -> usize {
        let session = self.processes.get(&pid).and_then(|process| process.zk_client.session);
        session.map_or(0, |session| self.zoo.waiting(session))
    }
}
