//! An in-memory model of a ZooKeeper ensemble, with the failures that are visible through [`keeper`](crate::keeper).
//!
//! The model has no clock and no randomness. Its caller decides when each request is served, how far each server lags,
//! which connection breaks, which requests of a broken connection are still applied *later*, and which session expires.
//! A simulation can thus produce the orders of events that a real ensemble can, and replay them from a seed.
//!
//! The model panics if a transaction reuses the path of a deleted znode, and either znode has children. A real server
//! can lose such children when it restarts.

mod fault;
mod frame;
mod reuse;
mod tree;
mod watch;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

pub use self::fault::Backup;
pub use self::frame::{JUTE_MAX_BUFFER, frame_bytes};
use self::reuse::PathHistory;
use self::tree::Touched;
pub use self::tree::{Tree, Znode};
use self::watch::Watches;
use crate::zk::keeper::{Op, Outcome, Reason, Refusal, Reply, Request, RequestId};

/// The ensemble's ID of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u64);

/// A server of the ensemble, counted from 0.
pub type ServerNumber = usize;

/// One committed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// Its ID, which increases with each transaction.
    pub zxid: i64,
    /// The session that caused it.
    pub session: SessionId,
    /// What it did.
    pub change: Change,
}

/// What a transaction did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A session began.
    Opened,
    /// A session ended, and its ephemeral znodes were deleted.
    Closed,
    /// A multi took effect.
    Multi(Vec<Op>),
    /// A multi was refused. It still consumes a zxid.
    Refused(Refusal),
}

/// A message from a server to a client. Messages are delivered in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The outcome of a request. It is never [`Outcome::Unknown`], which only a client can conclude.
    Outcome {
        /// The request.
        id: RequestId,
        /// The outcome.
        outcome: Outcome,
    },
    /// A watch fired.
    Changed {
        /// The watched znode.
        path: String,
    },
}

/// The result of serving one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Served {
    /// No request was waiting.
    Nothing,
    /// The oldest request was served; its outcome waits in [`ZooModel::deliveries`].
    Answered,
    /// The request exceeds the server's size limit, so the server drops the connection.
    HungUp,
}

/// The result of serving a request after its connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Late {
    /// It was applied, although its client has seen an unknown outcome.
    Applied,
    /// It had no effect: it was a read, or was refused.
    Nothing,
    /// Its session had ended, or had moved to another server.
    SessionGone,
}

/// What a client loses with its connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lost {
    /// The requests whose outcome was not delivered, in order of submission.
    pub unanswered: Vec<RequestId>,
    /// The paths of the lost watches.
    pub watches: Vec<String>,
}

/// Why a session cannot be attached to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AttachError {
    /// The session has expired.
    #[error("session expired")]
    Expired,
    /// The server has not yet applied everything that the session has seen. Another server, or a later attempt, may
    /// work.
    #[error("server is behind the session")]
    Behind,
}

#[derive(Debug)]
struct Server {
    tree: Tree,
    // The number of transactions of the log that it has applied.
    applied: usize,
}

#[derive(Debug, Default)]
struct Session {
    server: Option<ServerNumber>,
    // The server that the session last connected to. The ensemble accepts its requests only through that server.
    owner: ServerNumber,
    // The requests that wait in the connection's socket.
    pipe: VecDeque<(RequestId, Request)>,
    outbox: VecDeque<Delivery>,
    watches: Watches,
    // Responses in flight, each with the number of transactions that it reflects.
    answers: VecDeque<(RequestId, usize)>,
    // The number of transactions whose effects the client has seen.
    seen: usize,
    closed: bool,
}

/// A broken connection whose server may still serve the requests in its socket.
#[derive(Debug)]
struct Socket {
    session: SessionId,
    server: ServerNumber,
    pipe: VecDeque<Request>,
}

/// An ensemble.
#[derive(Debug)]
pub struct ZooModel {
    head: Tree,
    zxid: i64,
    log: Vec<Transaction>,
    servers: Vec<Server>,
    sessions: BTreeMap<SessionId, Session>,
    sockets: Vec<Socket>,
    generation: u64,
    /// `None` if paths may be reused.
    paths: Option<PathHistory>,
}

impl ZooModel {
    /// Creates an ensemble of `servers` servers. It has no znodes, not even the chroot.
    pub fn new(servers: usize) -> Self {
        Self {
            head: Tree::default(),
            zxid: 1 << 32,
            log: Vec::new(),
            servers: (0..servers.max(1)).map(|_| Server { tree: Tree::default(), applied: 0 }).collect(),
            sessions: BTreeMap::new(),
            sockets: Vec::new(),
            generation: 0,
            paths: Some(PathHistory::default()),
        }
    }

    /// Stops checking that no parent's path is reused.
    pub fn allow_reused_paths(&mut self) {
        self.paths = None;
    }

    /// The tree after all committed transactions.
    pub fn head(&self) -> &Tree {
        &self.head
    }

    /// All committed transactions since the start or the last rollback.
    pub fn log(&self) -> &[Transaction] {
        &self.log
    }

    /// The number of rollbacks so far. Each one clears the log.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Number of servers.
    pub fn servers(&self) -> usize {
        self.servers.len()
    }

    /// The number of transactions that a server has not applied yet.
    pub fn lag(&self, server: ServerNumber) -> usize {
        self.log.len() - self.servers[server].applied
    }

    /// Opens a session on a server.
    pub fn connect(&mut self, server: ServerNumber) -> SessionId {
        // IDs stay unique across wipes, because closed sessions are kept.
        let id = SessionId(self.sessions.last_key_value().map_or(0, |(last, _)| last.0) + 1);
        self.commit(id, Change::Opened);
        self.sessions.insert(id, Session { server: Some(server), owner: server, ..Session::default() });
        self.catch_up(server);
        id
    }

    /// Reconnects a session, to the same or another server. From now on, its requests that are still in another
    /// server's socket are rejected.
    ///
    /// # Errors
    /// If the session has expired, or has seen more than the server has applied.
    pub fn attach(&mut self, id: SessionId, server: ServerNumber) -> Result<(), AttachError> {
        let applied = self.servers[server].applied;
        let session = self.sessions.get_mut(&id).filter(|session| !session.closed).ok_or(AttachError::Expired)?;
        if applied < session.seen {
            return Err(AttachError::Behind);
        }
        session.server = Some(server);
        session.owner = server;
        Ok(())
    }

    /// Whether a session is still alive.
    pub fn alive(&self, id: SessionId) -> bool {
        self.sessions.get(&id).is_some_and(|session| !session.closed)
    }

    /// The server a session is connected to.
    pub fn attached(&self, id: SessionId) -> Option<ServerNumber> {
        self.sessions.get(&id).and_then(|session| session.server)
    }

    /// Sends a request, which waits in the connection's socket until it is served.
    ///
    /// # Panics
    /// If the session has no connection.
    pub fn submit(&mut self, id: SessionId, request_id: RequestId, request: Request) {
        let session = self.session(id);
        assert!(session.server.is_some(), "session {id:?} sends {request_id:?} without a connection");
        session.pipe.push_back((request_id, request));
    }

    /// The number of requests in a connection's socket.
    pub fn waiting(&self, id: SessionId) -> usize {
        self.sessions.get(&id).map_or(0, |session| session.pipe.len())
    }

    /// The oldest request in a connection's socket.
    pub fn oldest(&self, id: SessionId) -> Option<RequestId> {
        self.sessions.get(&id)?.pipe.front().map(|(request_id, _)| *request_id)
    }

    /// Serves the oldest request of a session's connection: a write is committed at once, a read answered from what
    /// the server has applied. A connection serves its requests in order, and its reads see its earlier writes.
    pub fn serve(&mut self, id: SessionId) -> Served {
        let Some(server) = self.attached(id) else { return Served::Nothing };
        let Some((request_id, request)) = self.session(id).pipe.pop_front() else { return Served::Nothing };
        if frame_bytes(&request, 0) > JUTE_MAX_BUFFER {
            self.session(id).pipe.push_front((request_id, request));
            return Served::HungUp;
        }
        let outcome = match &request {
            Request::Multi(ops) => {
                let outcome = self.write(id, ops);
                self.catch_up(server);
                outcome
            }
            read => self.read(id, server, read),
        };
        self.answer(id, server, request_id, outcome);
        Served::Answered
    }

    fn answer(&mut self, id: SessionId, server: ServerNumber, request_id: RequestId, outcome: Outcome) {
        let applied = self.servers[server].applied;
        let session = self.session(id);
        session.outbox.push_back(Delivery::Outcome { id: request_id, outcome });
        session.answers.push_back((request_id, applied));
    }

    /// Takes the messages that the server has sent since the last call, and marks them as received.
    pub fn deliveries(&mut self, id: SessionId) -> Vec<Delivery> {
        let sent = self.sent(id);
        for delivery in &sent {
            if let Delivery::Outcome { id: request, .. } = delivery {
                self.received(id, *request);
            }
        }
        sent
    }

    /// Takes the messages that the server has sent since the last call, but leaves them in flight. Until a response is
    /// [received](Self::received), the client can still attach to a server that lags behind it.
    pub fn sent(&mut self, id: SessionId) -> Vec<Delivery> {
        self.session(id).outbox.drain(..).collect()
    }

    /// Records that the client has received a response. It can no longer attach to a server that lags behind it.
    pub fn received(&mut self, id: SessionId, request: RequestId) {
        let session = self.session(id);
        let Some(at) = session.answers.iter().position(|(answered, _)| *answered == request) else { return };
        let shown = session.answers.drain(..=at).map(|(_, applied)| applied).max().unwrap_or_default();
        session.seen = session.seen.max(shown);
    }

    /// Makes a server apply up to `count` more transactions, which fires the watches of its sessions.
    pub fn advance(&mut self, server: ServerNumber, count: usize) {
        for _ in 0..count.min(self.lag(server)) {
            let place = &mut self.servers[server];
            let transaction = &self.log[place.applied];
            place.applied += 1;
            let touched = apply(&mut place.tree, transaction);
            for session in self.sessions.values_mut().filter(|session| session.server == Some(server)) {
                for touched in &touched {
                    let fired = session.watches.fire(touched);
                    session.outbox.extend(fired.into_iter().map(|path| Delivery::Changed { path }));
                }
            }
        }
    }

    /// Makes a server apply all committed transactions.
    pub fn catch_up(&mut self, server: ServerNumber) {
        self.advance(server, usize::MAX);
    }

    /// Breaks a session's connection. The first `adrift` unserved requests stay in the server's socket, where
    /// [`serve_adrift`](Self::serve_adrift) can serve them later. The others are lost.
    pub fn cut(&mut self, id: SessionId, adrift: usize) -> Lost {
        let session = self.session(id);
        session.answers.clear();
        let mut unanswered: Vec<RequestId> = session.outbox.drain(..).filter_map(outcome_of).collect();
        unanswered.extend(session.pipe.iter().map(|(request_id, _)| *request_id));
        let pipe: VecDeque<Request> = session.pipe.drain(..).take(adrift).map(|(_, request)| request).collect();
        let watches = session.watches.drain().into_iter().collect();
        if let Some(server) = session.server.take()
            && !pipe.is_empty()
        {
            self.sockets.push(Socket { session: id, server, pipe });
        }
        Lost { unanswered, watches }
    }

    /// Number of broken connections with requests still in a server's socket.
    pub fn adrift(&self) -> usize {
        self.sockets.len()
    }

    /// Serves the oldest request of the `socket`th broken connection.
    pub fn serve_adrift(&mut self, socket: usize) -> Late {
        let Some(place) = self.sockets.get_mut(socket) else { return Late::Nothing };
        let id = place.session;
        let server = place.server;
        let request = place.pipe.pop_front();
        if place.pipe.is_empty() {
            self.sockets.remove(socket);
        }
        let Some(Request::Multi(ops)) = request else { return Late::Nothing };
        if !self.sessions.get(&id).is_some_and(|session| !session.closed && session.owner == server) {
            return Late::SessionGone;
        }
        match self.write(id, &ops) {
            Outcome::Ok(_) => Late::Applied,
            _ => Late::Nothing,
        }
    }

    /// Ends a session, as a close or a timeout does, and deletes its ephemeral znodes.
    pub fn expire(&mut self, id: SessionId) -> Lost {
        if !self.alive(id) {
            return Lost::default();
        }
        let lost = self.cut(id, 0);
        self.session(id).closed = true;
        let closed = self.head.close(id, self.zxid + 1);
        if let Some(paths) = &mut self.paths {
            for ephemeral in &closed {
                paths.record_deletion(&ephemeral.path);
            }
        }
        self.commit(id, Change::Closed);
        lost
    }

    /// Executes a request synchronously, for callers to whom timing does not matter. Earlier requests are served first.
    /// A session without a connection is attached to server 0.
    pub fn execute(&mut self, id: SessionId, request: &Request) -> Outcome {
        if self.attached(id).is_none() {
            self.catch_up(0);
            if let Err(error) = self.attach(id, 0) {
                return Outcome::Unknown(error.to_string().into());
            }
        }
        let own = RequestId(u64::MAX);
        self.submit(id, own, request.clone());
        loop {
            match self.serve(id) {
                Served::Answered => {}
                Served::Nothing => return Outcome::Unknown("no answer".into()),
                Served::HungUp => {
                    self.cut(id, 0);
                    return Outcome::Unknown("connection lost".into());
                }
            }
            match self.session(id).outbox.pop_back() {
                Some(Delivery::Outcome { id: answered, outcome }) if answered == own => {
                    self.received(id, own);
                    return outcome;
                }
                Some(other) => self.session(id).outbox.push_back(other),
                None => {}
            }
        }
    }

    fn session(&mut self, id: SessionId) -> &mut Session {
        self.sessions.get_mut(&id).unwrap_or_else(|| panic!("no such session: {id:?}"))
    }

    fn commit(&mut self, session: SessionId, change: Change) {
        self.zxid += 1;
        self.log.push(Transaction { zxid: self.zxid, session, change });
    }

    fn write(&mut self, id: SessionId, ops: &[Op]) -> Outcome {
        match self.head.apply(id, ops, self.zxid + 1) {
            Ok(_) => {
                if let Some(paths) = &mut self.paths {
                    paths.record(ops);
                }
                self.commit(id, Change::Multi(ops.to_vec()));
                Outcome::Ok(Reply::Done)
            }
            Err(refusal) => {
                self.commit(id, Change::Refused(refusal));
                Outcome::Refused(refusal)
            }
        }
    }

    fn read(&mut self, id: SessionId, server: ServerNumber, request: &Request) -> Outcome {
        let tree = &self.servers[server].tree;
        let (Request::Get { path, watch } | Request::Exists { path, watch } | Request::Children { path, watch }) =
            request
        else {
            return Outcome::Refused(Refusal { op: 0, reason: Reason::BadArguments });
        };
        let znode = tree.get(path);
        let reason = match znode {
            _ if !tree::valid(path) => Some(Reason::BadArguments),
            Some(_) if tree.denied(path) => Some(Reason::NoAuth),
            _ => None,
        };
        if let Some(reason) = reason {
            return Outcome::Refused(Refusal { op: 0, reason });
        }
        let reply = match request {
            Request::Get { .. } => Reply::Data(znode.map(|znode| (znode.data.clone(), znode.stat()))),
            Request::Exists { .. } => Reply::Stat(znode.map(Znode::stat)),
            _ => Reply::Children(znode.map(|znode| znode.children.iter().cloned().collect())),
        };
        let exists = znode.is_some();
        if *watch {
            let watches = &mut self.session(id).watches;
            match request {
                Request::Children { .. } if exists => watches.watch_children(path),
                Request::Get { .. } if exists => watches.watch_data(path),
                Request::Exists { .. } => watches.watch_data(path),
                _ => {}
            }
        }
        Outcome::Ok(reply)
    }
}

fn apply(tree: &mut Tree, transaction: &Transaction) -> Vec<Touched> {
    match &transaction.change {
        Change::Opened | Change::Refused(_) => Vec::new(),
        Change::Closed => tree.close(transaction.session, transaction.zxid),
        Change::Multi(ops) => tree.replay(transaction.session, ops, transaction.zxid),
    }
}

fn outcome_of(delivery: Delivery) -> Option<RequestId> {
    match delivery {
        Delivery::Outcome { id, .. } => Some(id),
        Delivery::Changed { .. } => None,
    }
}
