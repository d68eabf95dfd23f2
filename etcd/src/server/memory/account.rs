//! One connection's use of response memory.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{sleep, Instant};

use super::pool::Pool;
use super::{Class, Pools, CHECK_INTERVAL, ORDINARY_BYTES_MAX};
use crate::server::budget::Budget;

/// A connection has stalled if it has unread responses, and has taken this long for [`PROGRESS_BYTES`] of them.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
const PROGRESS_BYTES: usize = 1 << 20;

/// Responses are passed to the connection in pieces of this size, whose release shows its progress.
const PIECE_BYTES: usize = 256 << 10;

/// A connection with fewer open calls than this is never refused.
const QUIET_CALLS: usize = 16;

/// By default, this part of a connection's limit is 16 calls.
const QUIET_SHARE: usize = 512;

/// What a queued response takes beside its bytes.
const OVERHEAD_BYTES: usize = 512;

pub(in crate::server) struct Account {
    pub(in crate::server) calls: Arc<Budget>,
    own: Pools,
    node: Arc<Pools>,
    /// The events that are queued for the connection's watches. Other connections may share them.
    events: Pool,
    backlog: Mutex<Backlog>,
    pub(super) evicted: watch::Sender<bool>,
}

struct Backlog {
    unread_bytes: [usize; Class::ALL.len()],
    /// When the connection last made progress, or had nothing to read.
    since: Instant,
    bytes_since: usize,
}

impl Account {
    /// The connection may use each of the node's limits divided by `divisor`.
    pub(super) fn new(node: Arc<Pools>, events: &Budget, divisor: usize, evicted: watch::Sender<bool>) -> Arc<Self> {
        let own = node.each_ref().map(|pool| Pool::new(pool.bytes_max / divisor));
        let backlog = Mutex::new(Backlog { unread_bytes: Default::default(), since: Instant::now(), bytes_since: 0 });
        Arc::new(Self {
            calls: Budget::new(QUIET_CALLS),
            own,
            node,
            events: Pool::new(events.max / divisor),
            backlog,
            evicted,
        })
    }

    /// Charges a batch of events, unless the connection has used up its share.
    pub(in crate::server) fn queue_events(self: &Arc<Self>, bytes: usize) -> Option<QueuedEvents> {
        // One very large revision must not hold up the connection's other watches.
        let bytes = bytes.min(ORDINARY_BYTES_MAX);
        self.events.try_add(bytes).then(|| QueuedEvents { account: self.clone(), bytes })
    }

    pub(in crate::server) async fn room_for_events(&self) {
        self.events.room().await;
    }

    pub(in crate::server) fn has_room(&self, class: Class) -> bool {
        self.full_pool(&[class]).is_none()
    }

    /// Whether the connection holds so little that it need not wait behind the others for the node's pool.
    pub(in crate::server) fn is_quiet(&self, class: Class) -> bool {
        let (own, node) = (&self.own[class as usize], &self.node[class as usize]);
        class == Class::Small
            && own.bytes() < own.bytes_max / QUIET_SHARE
            && node.bytes() < node.bytes_max + node.bytes_max / 8
    }

    /// Waits until all of `classes` have room at once.
    pub(in crate::server) async fn room(&self, classes: &[Class]) {
        while let Some(pool) = self.full_pool(classes) {
            pool.room().await;
        }
    }

    /// Waits up to `timeout` for `bytes`. Fails early if the connection has stalled on its share.
    pub(in crate::server) async fn reserve(
        self: &Arc<Self>,
        class: Class,
        bytes: usize,
        timeout: Duration,
    ) -> Option<Reservation> {
        let (own, mut reservation) = (&self.own[class as usize], self.overdraw(class));
        if self.is_quiet(class) {
            reservation.resize(bytes);
            return Some(reservation);
        }
        let reserve = async {
            own.reserve(bytes).await;
            reservation.own_bytes = bytes;
            self.node[class as usize].reserve(bytes).await;
            reservation.node_bytes = bytes;
        };
        let give_up = async {
            let start = Instant::now();
            while start.elapsed() < timeout && !(own.is_full() && self.stalled_bytes(class) >= own.bytes_max / 2) {
                sleep(CHECK_INTERVAL.min(timeout)).await;
            }
        };
        tokio::select! {
            biased;
            () = reserve => Some(reservation),
            () = give_up => None,
        }
    }

    /// An empty reservation, for a response that exists already.
    pub(in crate::server) fn overdraw(self: &Arc<Self>, class: Class) -> Reservation {
        Reservation { account: self.clone(), class, own_bytes: 0, node_bytes: 0 }
    }

    /// The unread bytes if the connection has stalled, and otherwise 0.
    pub(in crate::server) fn stalled_bytes(&self, class: Class) -> usize {
        let backlog = self.backlog();
        if backlog.since.elapsed() < STALL_TIMEOUT {
            return 0;
        }
        backlog.unread_bytes[class as usize]
    }

    fn full_pool(&self, classes: &[Class]) -> Option<&Pool> {
        let mut pools = classes.iter().flat_map(|class| [&self.own[*class as usize], &self.node[*class as usize]]);
        pools.find(|pool| pool.is_full())
    }

    fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection's charge for one batch of events, returned on drop.
pub(in crate::server) struct QueuedEvents {
    account: Arc<Account>,
    bytes: usize,
}

impl Drop for QueuedEvents {
    fn drop(&mut self) {
        self.account.events.replace(self.bytes, 0);
    }
}

/// Memory for one response, returned on drop.
pub(in crate::server) struct Reservation {
    account: Arc<Account>,
    class: Class,
    own_bytes: usize,
    node_bytes: usize,
}

impl Reservation {
    /// Charges the actual size of the response instead, until the connection has dropped all of its pieces.
    pub(in crate::server) fn fill(mut self, encoded: Vec<u8>) -> Pieces {
        self.resize(encoded.capacity() + OVERHEAD_BYTES);
        let mut backlog = self.account.backlog();
        if backlog.unread_bytes.iter().all(|bytes| *bytes == 0) {
            (backlog.since, backlog.bytes_since) = (Instant::now(), 0);
        }
        backlog.unread_bytes[self.class as usize] += self.own_bytes;
        drop(backlog);
        Pieces { rest: 0..encoded.len(), response: Some(Arc::new(Unread { encoded, reservation: self })) }
    }

    fn resize(&mut self, bytes: usize) {
        let class = self.class as usize;
        self.account.own[class].replace(std::mem::replace(&mut self.own_bytes, bytes), bytes);
        self.account.node[class].replace(std::mem::replace(&mut self.node_bytes, bytes), bytes);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

struct Unread {
    encoded: Vec<u8>,
    reservation: Reservation,
}

impl Drop for Unread {
    fn drop(&mut self) {
        let Reservation { account, class, own_bytes, .. } = &self.reservation;
        account.backlog().unread_bytes[*class as usize] -= own_bytes;
    }
}

/// The bytes of a response that are not yet passed to the connection.
pub(in crate::server) struct Pieces {
    /// The last piece takes it, so that the memory is free once that is sent.
    response: Option<Arc<Unread>>,
    rest: Range<usize>,
}

impl Pieces {
    pub(in crate::server) fn remaining_bytes(&self) -> usize {
        self.rest.len()
    }

    pub(in crate::server) fn into_one(self) -> Bytes {
        self.response.map_or_else(Bytes::new, |response| Bytes::from_owner(Piece { response, range: self.rest }))
    }
}

impl Iterator for Pieces {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let range = self.rest.start..self.rest.end.min(self.rest.start + PIECE_BYTES);
        self.rest.start = range.end;
        let response = if self.rest.is_empty() { self.response.take() } else { self.response.clone() }?;
        Some(Bytes::from_owner(Piece { response, range }))
    }
}

struct Piece {
    response: Arc<Unread>,
    range: Range<usize>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.response.encoded[self.range.clone()]
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        let mut backlog = self.response.reservation.account.backlog();
        backlog.bytes_since += self.range.len();
        if backlog.bytes_since >= PROGRESS_BYTES {
            (backlog.since, backlog.bytes_since) = (Instant::now(), 0);
        }
    }
}
