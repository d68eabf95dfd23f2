//! The ZooKeeper client under test, with a record of its events.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bequest_recovery::keeper::{Keeper, KeeperEvent, Op, Outcome, Request, RequestId, Urgency};
use bequest_recovery::zookeeper::{Config, ZooKeeper};
use tokio::sync::watch;

use super::requests::is_unknown;
use super::wait::{TIMEOUT, eventually};
use super::zookeeper::Endpoint;

/// Long enough for a busy machine.
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);

pub(crate) struct Rig {
    keeper: Option<ZooKeeper>,
    events: Arc<Events>,
    next: AtomicU64,
}

struct Events {
    list: Mutex<Vec<KeeperEvent>>,
    count: watch::Sender<usize>,
}

impl Rig {
    pub(crate) fn start(config: Config) -> Self {
        let events = Arc::new(Events { list: Mutex::new(Vec::new()), count: watch::Sender::new(0) });
        let heard = Arc::clone(&events);
        let sink = move |event| {
            let mut list = heard.list.lock().expect("no test panics while it holds this");
            list.push(event);
            heard.count.send_replace(list.len());
        };
        let (keeper, work) = ZooKeeper::new(config, sink);
        tokio::spawn(work);
        Self { keeper: Some(keeper), events, next: AtomicU64::new(1) }
    }

    /// A client with default settings.
    pub(crate) fn at(endpoint: impl Into<Endpoint>) -> Self {
        Self::start(config(endpoint))
    }

    /// Like `at`, and waits until it is connected.
    pub(crate) async fn connected(endpoint: impl Into<Endpoint>) -> Self {
        let rig = Self::at(endpoint);
        rig.wait_connected(1).await;
        rig
    }

    /// A connected client whose session tries to reconnect for `search` before it is replaced.
    pub(crate) async fn searching(endpoint: impl Into<Endpoint>, search: Duration) -> Self {
        let mut config = config(endpoint);
        config.search = search;
        let rig = Self::start(config);
        rig.wait_connected(1).await;
        rig
    }

    pub(crate) fn submit(&self, request: Request) -> RequestId {
        self.submit_as(Urgency::Normal, request)
    }

    pub(crate) fn submit_as(&self, urgency: Urgency, request: Request) -> RequestId {
        let id = RequestId(self.next.fetch_add(1, Ordering::SeqCst));
        self.keeper.as_ref().expect("not dropped").submit(id, urgency, request);
        id
    }

    pub(crate) async fn ask(&self, request: Request) -> Outcome {
        let id = self.submit(request);
        self.outcome(id).await
    }

    /// Repeats a request until its outcome is known.
    pub(crate) async fn ask_until_known(&self, request: Request) -> Outcome {
        eventually("a known outcome", async || self.ask(request.clone()).await, |outcome| !is_unknown(outcome)).await
    }

    pub(crate) async fn multi(&self, ops: impl Into<Vec<Op>>) -> Outcome {
        self.ask(Request::Multi(ops.into())).await
    }

    pub(crate) async fn outcome(&self, id: RequestId) -> Outcome {
        self.wait_for(&format!("the outcome of {id:?}"), |events| outcome_in(events, id)).await
    }

    pub(crate) async fn outcomes(&self, ids: &[RequestId]) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        for id in ids {
            outcomes.push(self.outcome(*id).await);
        }
        outcomes
    }

    /// Waits until session `number` is connected.
    pub(crate) async fn wait_connected(&self, number: u64) {
        let connected =
            |event: &KeeperEvent| matches!(event, KeeperEvent::Connected { session, .. } if session.0 == number);
        self.wait_for(&format!("session {number} to connect"), |events| events.iter().any(connected).then_some(()))
            .await;
    }

    /// Waits until `count` events match `wanted`.
    pub(crate) async fn wait_count(&self, count: usize, what: &str, wanted: impl Fn(&KeeperEvent) -> bool) {
        let what = format!("{what}, {count} times");
        self.wait_for(&what, |events| (events.iter().filter(|event| wanted(event)).count() >= count).then_some(()))
            .await;
    }

    pub(crate) async fn wait_changed(&self, path: &str, count: usize) {
        let what = format!("{path} to be reported as changed");
        self.wait_count(count, &what, |event| matches!(event, KeeperEvent::Changed { path: at } if at == path)).await;
    }

    pub(crate) async fn wait_for<T>(&self, what: &str, found: impl Fn(&[KeeperEvent]) -> Option<T>) -> T {
        let mut count = self.events.count.subscribe();
        let wait = async {
            loop {
                if let Some(found) = found(&self.events.list.lock().expect("no test panics while it holds this")) {
                    return found;
                }
                count.changed().await.expect("the rig holds the sender");
            }
        };
        match tokio::time::timeout(TIMEOUT, wait).await {
            Ok(found) => found,
            Err(_) => panic!("timed out waiting for {what}; events: {:#?}", self.events()),
        }
    }

    pub(crate) fn events(&self) -> Vec<KeeperEvent> {
        self.events.list.lock().expect("no test panics while it holds this").clone()
    }

    /// How many outcomes each request got.
    pub(crate) fn outcome_counts(&self) -> HashMap<RequestId, usize> {
        let mut counts = HashMap::new();
        for event in self.events() {
            if let KeeperEvent::Outcome { id, .. } = event {
                *counts.entry(id).or_default() += 1;
            }
        }
        counts
    }

    /// Drops the client. Its later events are still recorded.
    pub(crate) fn drop_keeper(&mut self) {
        self.keeper = None;
    }

    pub(crate) async fn close(&mut self) {
        if let Some(keeper) = self.keeper.take() {
            keeper.close().await;
        }
    }

    /// Every request that was submitted has exactly one outcome.
    pub(crate) fn assert_one_outcome_each(&self) {
        let counts = self.outcome_counts();
        for id in (1..self.next.load(Ordering::SeqCst)).map(RequestId) {
            assert_eq!(counts.get(&id), Some(&1), "outcomes of {id:?}");
        }
    }
}

fn outcome_in(events: &[KeeperEvent], id: RequestId) -> Option<Outcome> {
    events.iter().find_map(|event| match event {
        KeeperEvent::Outcome { id: of, outcome, .. } if *of == id => Some(outcome.clone()),
        _ => None,
    })
}

pub(crate) fn config(endpoint: impl Into<Endpoint>) -> Config {
    below(endpoint, "")
}

pub(crate) fn below(endpoint: impl Into<Endpoint>, chroot: &str) -> Config {
    let address = format!("zk://{}{chroot}", endpoint.into()).parse().expect("a valid address");
    Config::new(address).session_timeout(SESSION_TIMEOUT)
}
