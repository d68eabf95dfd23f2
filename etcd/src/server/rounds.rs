//! Lets concurrent calls share one request to the group: a read barrier, or an entry that renews leases.
//!
//! A call joins a round that starts after the call has arrived. A barrier that is already running may have noted its commit
//! index before a write that the call must see, and a lease must last for its TTL from when its holder asked.

use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

/// The longest wait for the previous round, so that a distant or missing leader does not cost a call two waits.
const PREVIOUS_WAIT_MAX: Duration = Duration::from_millis(5);

/// A round with this many items takes no further call.
const ITEMS_MAX: usize = 1024;

struct Round<T, R> {
    items: Mutex<Vec<T>>,
    outcome: watch::Sender<Option<R>>,
}

pub(super) struct Rounds<T, R> {
    runtime: Handle,
    /// The newest round, unless it has started.
    open: Mutex<Option<Arc<Round<T, R>>>>,
    running: tokio::sync::Mutex<()>,
}

impl<T: Send + 'static, R: Clone + Send + Sync + 'static> Rounds<T, R> {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self { runtime: Handle::current(), open: Mutex::default(), running: Default::default() })
    }

    /// Adds items to the next round, which calls the `run` of its first call. Returns where they begin in that round, and
    /// its outcome. There is none if the runtime stops.
    pub(super) async fn join<F: Future<Output = R> + Send + 'static>(
        self: &Arc<Self>,
        items: impl IntoIterator<Item = T>,
        run: impl FnOnce(Vec<T>) -> F + Send + 'static,
    ) -> Option<(usize, R)> {
        let (first, mut outcome) = {
            let mut open = lock(&self.open);
            open.take_if(|round| lock(&round.items).len() >= ITEMS_MAX);
            let round = open.get_or_insert_with(|| {
                let round = Arc::new(Round { items: Mutex::default(), outcome: watch::Sender::default() });
                // In its own task, because the other calls still need it if this one is cancelled.
                self.runtime.spawn(self.clone().run(round.clone(), run));
                round
            });
            let mut all = lock(&round.items);
            let first = all.len();
            all.extend(items);
            (first, round.outcome.subscribe())
        };
        let outcome = outcome.wait_for(Option::is_some).await.ok()?.clone()?;
        Some((first, outcome))
    }

    async fn run<F: Future<Output = R>>(self: Arc<Self>, round: Arc<Round<T, R>>, run: impl FnOnce(Vec<T>) -> F) {
        let _running = timeout(PREVIOUS_WAIT_MAX, self.running.lock()).await;
        lock(&self.open).take_if(|open| Arc::ptr_eq(open, &round));
        let items = std::mem::take(&mut *lock(&round.items));
        tokio::select! {
            biased;
            () = round.outcome.closed() => {}
            outcome = run(items) => drop(round.outcome.send(Some(outcome))),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
