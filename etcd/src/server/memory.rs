//! Bounds the memory of responses, from before they are built until their client has read them.
//!
//! A write reserves the most that its response can take before it has any effect, so it is never refused afterwards.
//! A read or stream reserves the real size before it builds a message. `pool` decides who waits. Connections that have
//! stopped reading are evicted when others wait for their memory.

mod account;
mod pool;

use std::collections::HashSet;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;

pub(super) use self::account::{Account, BLOCK_BYTES, Pieces, Reservation};
use self::pool::Pool;

/// What a call reserves if its response has no keys.
pub(super) const SMALL_BYTES_MAX: usize = 4 << 10;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A connection that has read nothing for this long can be evicted. It is below the default request timeout.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Selects a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Responses without keys, lease renewals and health reports.
    Small,
    /// Responses to writes that can return keys.
    Write,
    /// Responses to reads.
    Read,
    /// Responses of watches and snapshots. A client may pause those while it waits for a read.
    Stream,
    /// Events that are queued for watches. They wait to become responses, so a common pool could deadlock.
    Events,
}

impl Purpose {
    /// Writes need many reservations in flight, but a few responses suffice to keep a reader busy.
    fn weight(self) -> usize {
        match self {
            Self::Small | Self::Write | Self::Stream => 1,
            Self::Read | Self::Events => 8,
        }
    }
}

type Pools = [Mutex<Pool<oneshot::Sender<()>>>; 5];

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A response, and the memory that is reserved for it.
pub(super) struct Reply<T> {
    pub(super) message: T,
    pub(super) memory: Reservation,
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
    pools: Arc<Pools>,
    accounts: Arc<Accounts>,
    /// For requests without a [`Connection`].
    anonymous: Arc<Account>,
    evictor: AbortHandle,
}

impl ResponseMemory {
    pub(super) fn start(bytes_max: usize) -> Self {
        let limits = [bytes_max / 4, bytes_max, bytes_max / 4 * 3, bytes_max / 4, bytes_max / 4];
        let pools = Arc::new(limits.map(Pool::new).map(Mutex::new));
        let accounts = Arc::<Accounts>::default();
        Self {
            evictor: tokio::spawn(evict(pools.clone(), accounts.clone())).abort_handle(),
            anonymous: Account::new(pools.clone(), None),
            pools,
            accounts,
        }
    }

    pub(super) fn account(&self, connection: Option<&Connection>) -> Arc<Account> {
        let Some(connection) = connection else { return self.anonymous.clone() };
        let open = || {
            let account = Account::new(self.pools.clone(), Some(connection.evicted.clone()));
            let mut accounts = lock(&self.accounts);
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

async fn evict(pools: Arc<Pools>, accounts: Arc<Accounts>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let blockers: HashSet<_> = pools.iter().flat_map(|pool| lock(pool).blockers()).collect();
        if blockers.is_empty() {
            continue;
        }
        let open = lock(&accounts).clone();
        let blocking = open.iter().filter_map(Weak::upgrade).filter(|account| blockers.contains(&account.id()));
        let connections = blocking.filter(|account| account.is_stalled() && account.evict()).count();
        if connections > 0 {
            tracing::warn!(connections, "closing connections whose clients do not read responses");
        }
    }
}
