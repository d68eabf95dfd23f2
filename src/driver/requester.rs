//! Sends single requests to ZooKeeper from outside the core: before the core starts, and to create a group.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bequest_recovery::keeper::{Keeper, KeeperEvent, Outcome, Request, RequestId, Urgency};
use tokio::sync::oneshot;

// Marks the IDs of these requests. The core counts its own from 1, and never reaches this bit.
const OWN: u64 = 1 << 63;

/// The callers that wait for an outcome.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    callers: Mutex<HashMap<RequestId, oneshot::Sender<Outcome>>>,
    requests: AtomicU64,
}

/// Sends requests and waits for their outcomes.
#[derive(Clone)]
pub(crate) struct Requester {
    // Weak, so that the shutdown holds the last reference to the client and closes its session.
    keeper: Weak<dyn Keeper>,
    waiting: Arc<Waiting>,
}

impl Waiting {
    /// Delivers the outcome of a [`Requester`]'s request to its caller. Returns any other event unchanged.
    pub(crate) fn intercept(&self, event: KeeperEvent) -> Option<KeeperEvent> {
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
