//! Carries out the decisions: dials the nodes in their order, and closes the connections of a failed one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::address::Address;
use super::decision::{decide, Observations, Standing};
use super::relay::Upstream;
use super::report::{Check, Report};

/// How long a node is dialled alone, before the next one is dialled too.
const HEAD_START: Duration = Duration::from_millis(500);
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Router {
    targets: Vec<Target>,
    /// The nodes to dial, best first.
    routes: watch::Sender<Vec<(usize, Standing)>>,
}

struct Target {
    address: Address,
    /// Each connection holds a receiver. A change announces a shutdown, and dropping the sender closes them.
    connections: Mutex<watch::Sender<()>>,
    /// Whether it has sent bytes to a client since the last decision.
    has_sent: Arc<AtomicBool>,
}

impl Router {
    pub(super) fn new(addresses: Vec<Address>) -> Self {
        let routes = watch::Sender::new(decide(&Observations::new(addresses.len())).routes);
        let targets = addresses.into_iter().map(|address| Target {
            address,
            connections: Mutex::default(),
            has_sent: Arc::default(),
        });
        Self { targets: targets.collect(), routes }
    }

    /// Decides after each poll. `None` is a poll that failed.
    pub(super) async fn follow(&self, mut polls: mpsc::Receiver<(usize, Option<Report>)>) {
        let (mut observations, mut announced) = (Observations::new(self.targets.len()), None);
        while let Some((node, report)) = polls.recv().await {
            if report.as_ref().is_some_and(|report| report.check == Check::ShuttingDown) {
                self.targets[node].connections().send_replace(());
            }
            observations.record(node, report);
            for (node, target) in self.targets.iter().enumerate() {
                if target.has_sent.swap(false, Ordering::Relaxed) {
                    observations.record_traffic(node);
                }
            }
            let decision = decide(&observations);
            let (best, standing) = decision.routes[0];
            if standing != Standing::Unreachable && announced.replace(best) != Some(best) {
                tracing::info!(to = %self.targets[best].address, reason = %standing, "sending new connections");
            }
            self.routes.send_replace(decision.routes);
            for (node, reason) in decision.closed {
                let target = &self.targets[node];
                let count = std::mem::take(&mut *target.connections()).receiver_count();
                if count > 0 {
                    tracing::warn!(to = %target.address, count, %reason, "closing connections");
                }
            }
        }
    }

    pub(super) async fn found_leader(&self) {
        drop(self.routes.subscribe().wait_for(|routes| routes[0].1 == Standing::Leads).await);
    }

    /// Connects to the best node that accepts. No byte has been sent yet, so trying another is safe.
    pub(super) async fn connect(&self) -> Option<Upstream> {
        let (mut tried, mut dials) = (Vec::new(), FuturesUnordered::new());
        loop {
            let next = self.routes.borrow().iter().map(|(node, _)| *node).find(|node| !tried.contains(node));
            tried.extend(next);
            dials.extend(next.map(|node| self.targets[node].dial()));
            tokio::select! {
                ended = dials.next() => if let Some(connected) = ended? {
                    return Some(connected);
                },
                () = sleep(HEAD_START) => {}
            }
        }
    }
}

impl Target {
    fn connections(&self) -> MutexGuard<'_, watch::Sender<()>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn dial(&self) -> Option<Upstream> {
        let closing = self.connections().subscribe();
        let mut watched = closing.clone();
        let dialled = tokio::select! {
            biased;
            _ = watched.wait_for(|()| false) => return None,
            dialled = timeout(DIAL_TIMEOUT, self.address.connect()) => dialled,
        };
        match dialled.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(node) => Some(Upstream { node, closing, has_sent: Arc::clone(&self.has_sent) }),
            Err(error) => {
                tracing::debug!(to = %self.address, %error, "cannot connect a client");
                None
            }
        }
    }
}
