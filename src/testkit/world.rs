//! The surroundings of a test cluster's nodes: an in-memory ZooKeeper, and the faults of the network.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bequest_recovery::genesis::{cluster_parents, cluster_record};
use bequest_recovery::keeper::{Keeper, KeeperEvent, Op, Outcome, Request, RequestId, SessionNumber, Urgency};
use bequest_recovery::model::{Delivery, Served, SessionId, ZooModel};
use bequest_recovery::record::Uuid;

use crate::NodeId;
use crate::driver::sandbox::{Sandbox, Sink};
use crate::driver::sync::lock;

/// Short, so that a leader without ZooKeeper steps down soon.
const SESSION_TIMEOUT_MS: u64 = 1_000;

#[derive(Clone)]
pub(super) struct World(Arc<Mutex<State>>);

struct State {
    zookeeper: ZooModel,
    clients: BTreeMap<u64, Client>,
    last_client: u64,
    without_zookeeper: BTreeSet<u64>,
    /// Sender and receiver.
    cut_links: BTreeSet<(u64, u64)>,
}

struct Client {
    /// `None` for an administrator.
    node: Option<u64>,
    sink: Sink,
    session: Option<SessionId>,
    number: SessionNumber,
}

impl World {
    /// Creates a ZooKeeper that holds a cluster without groups.
    pub(super) fn new() -> Self {
        let mut zookeeper = ZooModel::new(1);
        let mut ops =
            vec![Op::Create { path: "/".to_owned(), data: cluster_record(Uuid(rand::random())), ephemeral: false }];
        ops.extend(cluster_parents());
        let session = zookeeper.connect(0);
        let outcome = zookeeper.execute(session, &Request::Multi(ops));
        assert!(matches!(outcome, Outcome::Ok(_)), "an empty model refused the cluster: {outcome:?}");
        Self(Arc::new(Mutex::new(State {
            zookeeper,
            clients: Default::default(),
            last_client: Default::default(),
            without_zookeeper: Default::default(),
            cut_links: Default::default(),
        })))
    }

    pub(super) fn session(&self, node: Option<u64>, sink: Sink) -> Arc<dyn Keeper> {
        let client = self.change(|state| {
            state.last_client += 1;
            state.clients.insert(state.last_client, Client { node, sink, session: None, number: SessionNumber(0) });
            state.last_client
        });
        Arc::new(Session { world: self.clone(), client })
    }

    pub(super) fn cut_link(&self, a: u64, b: u64) {
        self.change(|state| state.cut_links.extend([(a, b), (b, a)]));
    }

    pub(super) fn cut_zookeeper(&self, node: u64) {
        self.change(|state| state.without_zookeeper.insert(node));
    }

    pub(super) fn reaches_zookeeper(&self, node: u64) -> bool {
        !lock(&self.0).without_zookeeper.contains(&node)
    }

    pub(super) fn heal(&self) {
        self.change(|state| {
            state.cut_links.clear();
            state.without_zookeeper.clear();
        });
    }

    /// Makes a change, and then brings every client's session and events up to date.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let state = &mut *lock(&self.0);
        let result = change(state);
        for client in state.clients.values_mut() {
            if client.node.is_some_and(|node| state.without_zookeeper.contains(&node)) {
                client.disconnect(&mut state.zookeeper);
            } else {
                client.connect(&mut state.zookeeper);
            }
        }
        state.zookeeper.catch_up(0);
        for client in state.clients.values() {
            client.deliver(&mut state.zookeeper);
        }
        result
    }
}

impl Sandbox for World {
    fn connect(&self, node: NodeId, sink: Sink) -> Arc<dyn Keeper> {
        self.session(Some(node.0), sink)
    }

    fn delivers(&self, from: NodeId, to: NodeId) -> bool {
        !lock(&self.0).cut_links.contains(&(from.0, to.0))
    }
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("World").finish_non_exhaustive()
    }
}

impl Client {
    fn connect(&mut self, zookeeper: &mut ZooModel) {
        if self.session.is_none() {
            self.session = Some(zookeeper.connect(0));
            self.number.0 += 1;
            (self.sink)(KeeperEvent::Connected { session: self.number, timeout_ms: SESSION_TIMEOUT_MS });
        }
    }

    fn disconnect(&mut self, zookeeper: &mut ZooModel) {
        if let Some(session) = self.session.take() {
            (self.sink)(KeeperEvent::Expired { session: self.number });
            for id in zookeeper.expire(session).unanswered {
                self.report_unanswered(id);
            }
        }
    }

    fn submit(&mut self, zookeeper: &mut ZooModel, id: RequestId, request: Request) {
        let Some(session) = self.session else {
            self.report_unanswered(id);
            return;
        };
        zookeeper.submit(session, id, request);
        if zookeeper.serve(session) == Served::HungUp {
            self.disconnect(zookeeper);
        }
    }

    fn report_unanswered(&self, id: RequestId) {
        let outcome = Outcome::Unknown("no connection".into());
        (self.sink)(KeeperEvent::Outcome { id, session: self.number, outcome });
    }

    fn deliver(&self, zookeeper: &mut ZooModel) {
        let Some(session) = self.session else { return };
        for delivery in zookeeper.deliveries(session) {
            (self.sink)(match delivery {
                Delivery::Outcome { id, outcome } => KeeperEvent::Outcome { id, session: self.number, outcome },
                Delivery::Changed { path } => KeeperEvent::Changed { path },
            });
        }
    }
}

/// One client's handle. Requests are served during the call, which is safe because the sinks only queue their events.
struct Session {
    world: World,
    client: u64,
}

impl Keeper for Session {
    fn submit(&self, id: RequestId, _: Urgency, request: Request) {
        self.world.change(|state| {
            let client = state.clients.get_mut(&self.client).expect("a client lives as long as its handle");
            client.submit(&mut state.zookeeper, id, request);
        });
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.world.change(|state| {
            if let Some(mut client) = state.clients.remove(&self.client) {
                client.disconnect(&mut state.zookeeper);
            }
        });
    }
}
