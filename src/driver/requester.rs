//! Sends single requests to ZooKeeper from outside the core: before the core starts, and to create a group.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bequest_recovery::keeper::{Keeper, KeeperEvent, Outcome, Request, RequestId, Urgency};
use tokio::sync::{Notify, oneshot};

use super::sync::lock;

// Marks the IDs of these requests. The core counts its own from 1, and never reaches this bit.
const OWN: u64 = 1 << 63;

/// The callers that wait for an outcome.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    callers: Mutex<HashMap<RequestId, oneshot::Sender<Outcome>>>,
    requests: AtomicU64,
    /// By path, the tasks that wait for its next change.
    watchers: Mutex<HashMap<String, Vec<Weak<Notify>>>>,
    connection_changes: AtomicU64,
}

/// Sends requests and waits for their outcomes.
#[derive(Clone)]
pub(crate) struct Requester {
    // Weak, so that the shutdown holds the last reference to the client and closes its session.
    keeper: Weak<dyn Keeper>,
    waiting: Arc<Waiting>,
}

impl Waiting {
    /// Delivers the outcome of a [`Requester`]'s request to its caller. Returns any other event unchanged, after
    /// waking those who wait for it.
    pub(crate) fn intercept(&self, event: KeeperEvent) -> Option<KeeperEvent> {
        let woken = match &event {
            KeeperEvent::Changed { path } => lock(&self.watchers).remove(path).unwrap_or_default(),
            KeeperEvent::Connected { .. } | KeeperEvent::Disconnected { .. } | KeeperEvent::Expired { .. } => {
                self.connection_changes.fetch_add(1, Ordering::Relaxed);
                lock(&self.watchers).drain().flat_map(|(_, watchers)| watchers).collect()
            }
            KeeperEvent::Outcome { .. } | KeeperEvent::Trouble(_) => Vec::new(),
        };
        woken.iter().filter_map(Weak::upgrade).for_each(|watcher| watcher.notify_one());
        match event {
            KeeperEvent::Outcome { id, outcome, .. } if id.0 & OWN != 0 => {
                if let Some(caller) = self.callers().remove(&id) {
                    // The caller may have given up.
                    let _ = caller.send(outcome);
                }
                None
            }
            event => Some(event),
        }
    }

    fn callers(&self) -> MutexGuard<'_, HashMap<RequestId, oneshot::Sender<Outcome>>> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Requester {
    /// Once the ZooKeeper client is dropped, every request has an unknown outcome.
    pub(crate) fn new(keeper: &Arc<dyn Keeper>, waiting: Arc<Waiting>) -> Self {
        let keeper = Arc::downgrade(keeper);
        Self { keeper, waiting }
    }

    /// Signals `changed` once, when the watch on `path` fires or the connection changes. Call it before the request that
    /// sets the watch.
    pub(crate) fn notify_on_change(&self, path: &str, changed: &Arc<Notify>) {
        let changed = Arc::downgrade(changed);
        let mut watchers = lock(&self.waiting.watchers);
        let of_path = watchers.entry(path.to_owned()).or_default();
        of_path.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&changed));
        of_path.push(changed);
    }

    /// Counts the connections that were established or lost.
    pub(crate) fn connection_changes(&self) -> u64 {
        self.waiting.connection_changes.load(Ordering::Relaxed)
    }

    /// Sends one request, without retries.
    pub(crate) async fn request(&self, request: Request) -> Outcome {
        let gone = || Outcome::Unknown("the zookeeper client was closed".into());
        let id = RequestId(OWN | self.waiting.requests.fetch_add(1, Ordering::Relaxed));
        let (answer, outcome) = oneshot::channel();
        {
            let Some(keeper) = self.keeper.upgrade() else { return gone() };
            self.waiting.callers().insert(id, answer);
            keeper.submit(id, Urgency::Normal, request);
        }
        outcome.await.unwrap_or_else(|_| gone())
    }
}
