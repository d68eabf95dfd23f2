//! Registers this node's incarnation in ZooKeeper, and watches the registrations of its peers.
//!
//! A starting process takes the next incarnation by compare-and-set, unless the registered process still answers, at
//! its address or through ZooKeeper. It recognizes its own registration by a random nonce, even if the response to that
//! write was lost. It stops once another process has registered after it.
//!
//! Safety does not depend on the probes. Every seal checks the version of the candidate's registration, so a superseded
//! process cannot take a ballot.

use std::collections::BTreeSet;

use bequest_recovery::keeper::{Op, Outcome, Reason, Refusal, Reply, Request, SessionNumber, Stat, Urgency};
use bequest_recovery::record::{self, Cluster, Registration, Uuid};
use bequest_recovery::{path, planted};
use bytes::Bytes;

use super::challenge::{Fate, Predecessor};
use crate::error::NodeError;
use crate::replica::context::{Context, Owner, RETRY, RegistryCall as Call};
use crate::replica::{DiskEffect, Effect, Incarnation, NodeId, Now, PeerEffect};

/// The number of a registration's children: `challenge`, `answer` and `live`.
const REGISTRATION_CHILDREN: i32 = 3;

#[derive(Debug)]
enum Phase {
    /// Waiting for a session.
    Idle,
    /// One of the requests that lead to a registration is in flight.
    Asking,
    /// Waiting for the probe of the registered process.
    Probing {
        found: Registration,
        version: i32,
    },
    /// The registered process has not answered at its address, and is being asked through ZooKeeper.
    Inquiring {
        found: Registration,
        version: i32,
        predecessor: Predecessor,
    },
    /// A request has failed, or its outcome is unknown. Start over at this time.
    Retry(Now),
    Registered,
}

/// A result that the rest of the node must act on.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum News {
    Registered {
        cluster: Uuid,
        incarnation: Incarnation,
        version: i32,
    },
    /// A peer's registration was read.
    Peer {
        peer: NodeId,
        registration: Registration,
    },
    Stop(NodeError),
}

#[derive(Debug)]
pub(super) struct Registry {
    phase: Phase,
    cluster: Option<Uuid>,
    /// The registration that this process has written or is writing, and its version.
    record: Option<(Registration, i32)>,
    /// The session on which the last attempt to register began with a transaction.
    synced_on: SessionNumber,
    /// The session on which this process has created its `live` znode.
    live_on: Option<SessionNumber>,
    /// The peers whose registrations are watched.
    peers: BTreeSet<NodeId>,
    polled: Now,
}

impl Registry {
    pub(super) fn new() -> Self {
        Self {
            phase: Phase::Idle,
            cluster: None,
            record: None,
            synced_on: SessionNumber(0),
            live_on: None,
            peers: BTreeSet::new(),
            polled: Now::default(),
        }
    }

    fn call(cx: &mut Context<'_>, call: Call, request: Request) {
        cx.call(Owner::Registry(call), Urgency::Normal, request);
    }

    /// Handles a new or restored connection to ZooKeeper.
    pub(super) fn connected(&mut self, cx: &mut Context<'_>) {
        match self.phase {
            Phase::Idle | Phase::Retry(_) => self.begin(cx),
            Phase::Registered => self.refresh(cx),
            Phase::Asking | Phase::Probing { .. } | Phase::Inquiring { .. } => {}
        }
    }

    fn begin(&mut self, cx: &mut Context<'_>) {
        self.phase = Phase::Asking;
        let check = Op::Check { path: path::NODES.to_owned(), version: 0 };
        Self::call(cx, Call::Exists, Request::Multi(vec![check]));
    }

    fn retry(&mut self, cx: &Context<'_>) {
        self.phase = Phase::Retry(cx.now + cx.config.election_timeout);
    }

    /// Rereads all watched registrations, and recreates the `live` znode if the session has changed.
    fn refresh(&mut self, cx: &mut Context<'_>) {
        self.polled = cx.now;
        let own = path::node(cx.config.node.0);
        Self::call(cx, Call::Watch, Request::Get { path: own, watch: true });
        let peers: Vec<_> = self.peers().collect();
        for peer in peers {
            self.request_peer(cx, peer);
        }
        if self.live_on != cx.facts.session {
            self.create_live(cx, Call::Live);
        }
    }

    fn create_live(&self, cx: &mut Context<'_>, call: Call) {
        let path = path::live(cx.config.node.0);
        let mut ops = vec![Op::Create { path: path.clone(), data: Bytes::new(), ephemeral: true }];
        if call == Call::LiveAgain {
            // The znode is left over from an earlier session or incarnation. It is only a hint, so replacing it is
            // harmless.
            ops.insert(0, Op::Delete { path, version: None });
        }
        Self::call(cx, call, Request::Multi(ops));
    }

    /// Creates the `live` znode again if the registration has lost it. A late request of an abandoned session can
    /// replace that znode, which then expires with that session.
    fn restore_live(&mut self, cx: &mut Context<'_>, session: SessionNumber, registration: Stat) {
        let is_missing = registration.num_children < REGISTRATION_CHILDREN && !planted!(LiveOutlivesOtherSessions);
        if is_missing && self.live_on == Some(session) {
            self.live_on = None;
            self.create_live(cx, Call::Live);
        }
    }

    /// Starts to watch a peer's registration.
    pub(super) fn watch_peer(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        let is_new = self.peers.insert(peer);
        if is_new && cx.facts.connected {
            self.request_peer(cx, peer);
        }
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.peers.iter().copied()
    }

    pub(super) fn forget_peer(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    /// Returns what the outcome of a call says about the release of a watched peer.
    pub(super) fn may_run_0_1_8(&self, call: Call, outcome: &Outcome) -> Option<(NodeId, bool)> {
        let Call::Peer(peer) = call else { return None };
        if !self.peers.contains(&peer) {
            return None;
        }
        let may_be_old = match outcome {
            Outcome::Ok(Reply::Data(Some((bytes, _)))) => {
                let found = record::open::<Registration>(bytes, self.cluster);
                found.ok().is_none_or(|found| found.is_at_most_0_1_8())
            }
            Outcome::Ok(_) => false,
            Outcome::Refused(_) => true,
            Outcome::Unknown(_) => return None,
        };
        Some((peer, may_be_old))
    }

    fn request_peer(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        Self::call(cx, Call::Peer(peer), Request::Get { path: path::node(peer.0), watch: true });
    }

    pub(super) fn changed(&mut self, cx: &mut Context<'_>, changed: &str) {
        if !matches!(self.phase, Phase::Registered) {
            return;
        }
        if changed == path::node(cx.config.node.0) {
            Self::call(cx, Call::Watch, Request::Get { path: changed.to_owned(), watch: true });
        }
        if let Some(peer) = self.peers.iter().copied().find(|peer| path::node(peer.0) == changed) {
            self.request_peer(cx, peer);
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Context<'_>) {
        if !cx.facts.connected {
            return;
        }
        match self.phase {
            Phase::Retry(at) if cx.now >= at => self.begin(cx),
            Phase::Registered if cx.now.since(self.polled) >= cx.config.poll => self.refresh(cx),
            Phase::Inquiring { ref mut predecessor, .. } => predecessor.tick(cx),
            _ => {}
        }
    }

    pub(super) fn wake_at(&self, poll: std::time::Duration) -> Option<Now> {
        match self.phase {
            Phase::Retry(at) => Some(at),
            Phase::Registered => Some(self.polled + poll),
            Phase::Inquiring { ref predecessor, .. } => predecessor.wake_at(),
            _ => None,
        }
    }

    /// Handles the result of probing the registered process.
    pub(super) fn probed(&mut self, cx: &mut Context<'_>, nonce: Option<u64>) -> Option<News> {
        let Phase::Probing { found, version } = &self.phase else { return None };
        let found = found.clone();
        let version = *version;
        if nonce == Some(found.nonce) {
            return Some(already_running(cx, &found));
        }
        // Silence at the address proves nothing, because this process may be in another network.
        let has_ended = found.host_locks.iter().any(|lock| cx.config.host_locks.contains(lock));
        if (has_ended && !planted!(HostLocksIgnored)) || planted!(PredecessorNotAsked) {
            self.register(cx, found.incarnation + 1, Some(version));
        } else {
            let predecessor = Predecessor::new(cx, found.incarnation, self.synced_on);
            self.phase = Phase::Inquiring { found, version, predecessor };
        }
        None
    }

    /// Handles an outcome of the inquiry through ZooKeeper.
    fn inquired(&mut self, cx: &mut Context<'_>, session: SessionNumber, outcome: Outcome) -> Option<News> {
        let Phase::Inquiring { found, version, predecessor } = &mut self.phase else { return None };
        let incarnation = found.incarnation + 1;
        let version = *version;
        match predecessor.outcome(cx, session, outcome)? {
            Fate::Running => return Some(already_running(cx, found)),
            Fate::Gone => self.register(cx, incarnation, Some(version)),
            Fate::Unknown => self.retry(cx),
        }
        None
    }

    /// Takes the incarnation. A crash right after this is harmless: the next process takes the next number.
    fn register(&mut self, cx: &mut Context<'_>, incarnation: u64, version: Option<i32>) {
        let Some(cluster) = self.cluster else {
            self.retry(cx);
            return;
        };
        let node = cx.config.node.0;
        let registration = Registration {
            incarnation,
            nonce: cx.config.nonce,
            addresses: Some(cx.config.addresses.clone()),
            peer_key: cx.config.peer_key.clone(),
            is_exposed: cx.config.is_exposed,
            host_locks: cx.config.host_locks.clone(),
            ..Registration::new(cluster, cx.config.has_store_client)
        };
        let data = record::seal(&registration);
        let create = |path| Op::Create { path, data: Bytes::new(), ephemeral: false };
        let ops = match version {
            Some(version) => vec![Op::Set { path: path::node(node), data, version }],
            None => vec![
                Op::Create { path: path::node(node), data, ephemeral: false },
                create(path::challenges(node)),
                create(path::answers(node)),
            ],
        };
        self.phase = Phase::Asking;
        self.record = Some((registration, version.map_or(0, |version| version + 1)));
        Self::call(cx, Call::Register, Request::Multi(ops));
    }

    fn registered(&mut self, cx: &mut Context<'_>, version: i32) -> Option<News> {
        let (record, expected) = self.record.as_mut()?;
        *expected = version;
        let incarnation = Incarnation(record.incarnation);
        self.phase = Phase::Registered;
        let cluster = self.cluster?;
        self.refresh(cx);
        Some(News::Registered { cluster, incarnation, version })
    }

    pub(super) fn outcome(
        &mut self,
        cx: &mut Context<'_>,
        call: Call,
        session: SessionNumber,
        outcome: Outcome,
    ) -> Option<News> {
        let node = cx.config.node.0;
        match (call, outcome) {
            // A denial stops only a node that has not registered yet.
            (_, Outcome::Refused(refusal)) if refusal.reason == Reason::NoAuth => match self.phase {
                Phase::Registered => None,
                _ => Some(News::Stop(NodeError::Denied { path: path::node(node) })),
            },
            // The znode exists even if someone has changed its version.
            (Call::Exists, Outcome::Ok(_) | Outcome::Refused(Refusal { reason: Reason::BadVersion, .. })) => {
                self.synced_on = session;
                Self::call(cx, Call::Cluster, Request::Get { path: "/".to_owned(), watch: false });
                None
            }
            (Call::Exists, Outcome::Refused(refusal)) if refusal.reason == Reason::NoNode => {
                Some(News::Stop(NodeError::NoSuchCluster { path: path::NODES.to_owned() }))
            }
            (Call::Cluster, Outcome::Ok(Reply::Data(Some((bytes, _))))) => self.cluster(cx, &bytes),
            (Call::Read, Outcome::Ok(Reply::Data(data))) => self.read(cx, data),
            (Call::Predecessor, outcome) => self.inquired(cx, session, outcome),
            (Call::Register, Outcome::Ok(_)) => {
                let version = self.record.as_ref().map_or(0, |(_, version)| *version);
                self.registered(cx, version)
            }
            // Either another process has won, or an earlier attempt of this one has. The nonce shows which.
            (Call::Register, Outcome::Refused(refusal))
                if matches!(refusal.reason, Reason::BadVersion | Reason::NodeExists) =>
            {
                Self::call(cx, Call::Read, Request::Get { path: path::node(node), watch: false });
                None
            }
            (Call::Watch, Outcome::Ok(Reply::Data(Some((bytes, stat))))) => {
                self.restore_live(cx, session, stat);
                self.watched(cx, &bytes, stat)
            }
            (Call::Live | Call::LiveAgain, Outcome::Ok(_)) => {
                self.live_on = Some(session);
                None
            }
            (Call::Live, Outcome::Refused(_)) => {
                self.create_live(cx, Call::LiveAgain);
                None
            }
            (Call::Peer(peer), Outcome::Ok(Reply::Data(data))) => self.read_peer(cx, peer, data),
            (Call::Peer(_), Outcome::Unknown(_)) => {
                // Retry soon: linking to a peer must not wait for the next poll.
                self.polled = Now(cx.now.0.saturating_sub(cx.config.poll)) + RETRY;
                None
            }
            (Call::Watch | Call::Live | Call::LiveAgain | Call::Peer(_) | Call::PeerWatch(_), _) => None,
            // The outcome is unknown, or the server has not seen the cluster yet. If the parent of the registrations is
            // gone, the check at the start of the retry reports that.
            (Call::Exists | Call::Cluster | Call::Read | Call::Register, _) => {
                self.retry(cx);
                None
            }
        }
    }

    /// Checks the cluster's record against the data directory, and goes on to read this node's registration.
    fn cluster(&mut self, cx: &mut Context<'_>, bytes: &Bytes) -> Option<News> {
        let cluster: Cluster = match record::open(bytes, None) {
            Ok(cluster) => cluster,
            Err(error) => return Some(News::Stop(NodeError::Record { path: "/".to_owned(), what: error.to_string() })),
        };
        let found = Uuid::from_slice(&cluster.uuid)?;
        match cx.config.cluster {
            Some(local) if local != found => return Some(News::Stop(NodeError::OtherCluster { local, found })),
            Some(_) => {}
            None if self.cluster.is_none() => cx.push(Effect::Disk(DiskEffect::Identity(found))),
            None => {}
        }
        self.cluster = Some(found);
        let path = path::node(cx.config.node.0);
        Self::call(cx, Call::Read, Request::Get { path, watch: false });
        None
    }

    /// Handles this node's registration as found at startup: takes a free one, recognizes its own, or probes its
    /// process.
    fn read(&mut self, cx: &mut Context<'_>, data: Option<(Bytes, Stat)>) -> Option<News> {
        let Some((bytes, stat)) = data else {
            self.register(cx, 1, None);
            return None;
        };
        let found: Registration = match record::open(&bytes, self.cluster) {
            Ok(found) => found,
            Err(error) => {
                let path = path::node(cx.config.node.0);
                return Some(News::Stop(NodeError::Record { path, what: error.to_string() }));
            }
        };
        if !found.has_started() {
            self.register(cx, 1, Some(stat.version));
            return None;
        }
        if found.nonce == cx.config.nonce {
            self.record = Some((found, stat.version));
            return self.registered(cx, stat.version);
        }
        let address = found.addresses.clone().unwrap_or_default().peer;
        self.phase = Phase::Probing { found, version: stat.version };
        cx.push(Effect::Peer(PeerEffect::Probe { address }));
        None
    }

    /// Returns the order to stop if another process has replaced this node's registration.
    fn watched(&mut self, cx: &mut Context<'_>, bytes: &Bytes, stat: Stat) -> Option<News> {
        let (own, version) = self.record.as_ref()?;
        // A lagging server may show a version from before our own registration.
        if stat.version <= *version {
            return None;
        }
        let found = record::open::<Registration>(bytes, self.cluster).unwrap_or_default();
        let id = cx.config.node.0;
        let incarnation = own.incarnation;
        let newer = found.incarnation;
        let address = found.addresses.unwrap_or_default().peer;
        Some(News::Stop(NodeError::Superseded { id, incarnation, newer, address }))
    }

    fn read_peer(&mut self, cx: &mut Context<'_>, peer: NodeId, data: Option<(Bytes, Stat)>) -> Option<News> {
        let Some((bytes, _)) = data else {
            // The peer has never registered. If the watch misses its registration, the poll finds it.
            Self::call(cx, Call::PeerWatch(peer), Request::Exists { path: path::node(peer.0), watch: true });
            return None;
        };
        // A corrupt registration is the peer's problem. The next poll reads it again.
        let found: Registration = record::open(&bytes, self.cluster).ok().filter(Registration::has_started)?;
        Some(News::Peer { peer, registration: found })
    }
}

fn already_running(cx: &Context<'_>, found: &Registration) -> News {
    let address = found.addresses.clone().unwrap_or_default().peer;
    News::Stop(NodeError::NodeAlreadyRunning { id: cx.config.node.0, address })
}
