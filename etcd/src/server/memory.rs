//! Bounds the memory of responses, from before they are built until their client has read them.
//!
//! A call reserves the most that its response can take before it has any effect, so a write is never refused afterwards.
//! A stream builds its next message only while there is room. A connection may use half of each pool. When others
//! wait for a pool, the connections that have stalled on it are evicted.

mod account;
mod pool;

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::AbortHandle;

pub(super) use self::account::{Account, Pieces, QueuedEvents, Reservation};
use self::pool::Pool;
use super::budget::Budget;

/// Every call reserves this much of [`Class::Small`], and needs no other reservation for a response that fits.
pub(super) const SMALL_BYTES_MAX: usize = 4 << 10;

/// A read whose response exceeds this starts again in [`Class::Large`].
pub(super) const ORDINARY_BYTES_MAX: usize = 4 << 20;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Each class has its own pool, so that lists cannot hold up writes, nor watches lease renewals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// Responses without much data.
    Small,
    /// Lease renewals and health reports.
    Liveness,
    /// Other responses to writes, and to reads up to [`ORDINARY_BYTES_MAX`].
    Ordinary,
    /// Larger reads, and watch responses for very large revisions.
    Large,
    /// The other messages of streams.
    Stream,
}

impl Class {
    const ALL: [Self; 5] = [Self::Small, Self::Liveness, Self::Ordinary, Self::Large, Self::Stream];
}

type Pools = [Pool; Class::ALL.len()];

/// A response, and the memory that its handler has reserved for it.
pub(super) struct Reply<T> {
    pub(super) message: T,
    pub(super) memory: Option<Reservation>,
}

impl<T> Reply<T> {
    pub(super) fn map<U>(self, change: impl FnOnce(T) -> U) -> Reply<U> {
        Reply { message: change(self.message), memory: self.memory }
    }
}

/// Identifies a client's connection to the [`Server`](crate::Server), which limits the responses that each leaves unread.
///
/// A listener creates one for each connection, adds a clone to each request as an extension, and closes the connection
/// when it is [`evicted`](Self::evicted). Requests without one share the node's limits, so a client that does not read
/// can hold up the others.
#[derive(Clone, Default)]
pub struct Connection {
    account: Arc<OnceLock<Arc<Account>>>,
    evicted: watch::Sender<bool>,
}

impl Connection {
    /// Completes when the client has stopped reading, and its responses hold memory that other clients wait for.
    pub async fn evicted(&self) {
        drop(self.evicted.subscribe().wait_for(|evicted| *evicted).await);
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("evicted", &*self.evicted.borrow()).finish_non_exhaustive()
    }
}

type Accounts = Mutex<Vec<Weak<Account>>>;

pub(super) struct ResponseMemory {
    /// The events that are queued for all watches, each counted once. Exceeding it refuses nothing, but evicts.
    pub(super) events: Arc<Budget>,
    pools: Arc<Pools>,
    accounts: Arc<Accounts>,
    /// For requests without a [`Connection`].
    anonymous: Arc<Account>,
    evictor: AbortHandle,
}

impl ResponseMemory {
    pub(super) fn start(bytes_max: usize) -> Self {
        let pools = Arc::new(Class::ALL.map(|class| match class {
            Class::Liveness => Pool::new(bytes_max / 16),
            Class::Small | Class::Stream => Pool::new(bytes_max / 4),
            Class::Ordinary | Class::Large => Pool::new(bytes_max),
        }));
        let (events, accounts) = (Budget::new(bytes_max / 2), Arc::<Accounts>::default());
        Self {
            evictor: tokio::spawn(evict(pools.clone(), events.clone(), accounts.clone())).abort_handle(),
            anonymous: Account::new(pools.clone(), &events, 1, watch::Sender::default()),
            events,
            pools,
            accounts,
        }
    }

    pub(super) fn account(&self, connection: Option<&Connection>) -> Arc<Account> {
        let Some(connection) = connection else { return self.anonymous.clone() };
        let open = || {
            let account = Account::new(self.pools.clone(), &self.events, 2, connection.evicted.clone());
            let mut accounts = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
            if accounts.len() == accounts.capacity() {
                accounts.retain(|account| account.strong_count() > 0);
                let open = accounts.len();
                accounts.reserve(open);
            }
            accounts.push(Arc::downgrade(&account));
            account
        };
        connection.account.get_or_init(open).clone()
    }
}

impl Drop for ResponseMemory {
    fn drop(&mut self) {
        self.evictor.abort();
    }
}

async fn evict(pools: Arc<Pools>, events: Arc<Budget>, accounts: Arc<Accounts>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        for (class, pool) in Class::ALL.into_iter().zip(&*pools) {
            let is_needed = pool.is_full() && pool.has_waiters();
            if !(is_needed || (class == Class::Stream && events.is_exhausted())) {
                continue;
            }
            let open = accounts.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let (mut connections, mut unread_bytes) = (0, 0);
            for account in open.iter().filter_map(Weak::upgrade) {
                let bytes = account.stalled_bytes(class);
                if bytes > 0 && !account.evicted.send_replace(true) {
                    (connections, unread_bytes) = (connections + 1, unread_bytes + bytes);
                }
            }
            if connections > 0 {
                tracing::warn!(connections, unread_bytes, "closing connections whose clients do not read responses");
            }
        }
    }
}
