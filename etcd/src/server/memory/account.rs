//! One connection's use of response memory.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, oneshot, watch};
use tokio::time::{Instant, sleep};

use super::pool::{Holder, Pool};
use super::{Pools, Purpose, STALL_TIMEOUT, lock};
use crate::server::budget::Budget;
use crate::server::lane::{LANE_WIDTHS, Lane};

/// The reads of a connection that has read nothing for this long stop waiting. Socket buffers can hide a slow
/// client's progress for many seconds.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(30);

/// Responses are passed to the connection in pieces of this size, whose release shows its progress.
const PIECE_BYTES: usize = 64 << 10;

/// A response of more than two blocks is kept in blocks of this size, each of which is freed once it is sent.
pub(in crate::server) const BLOCK_BYTES: usize = 1 << 20;

/// A connection with fewer open calls than this is never refused.
const QUIET_CALLS: usize = 16;

/// A connection's renewals in the entries that it shares with others. The rest wait in its own queue, and delay nobody else.
const SHARED_RENEWALS_MAX: usize = 256;

/// What a queued response or block takes beside its bytes.
const OVERHEAD_BYTES: usize = 512;

pub(in crate::server) struct Account {
    pub(in crate::server) calls: Arc<Budget>,
    pub(in crate::server) shared_renewals: Arc<Budget>,
    lanes: [Semaphore; LANE_WIDTHS.len()],
    pools: Arc<Pools>,
    backlog: Mutex<Backlog>,
    /// `None` if all clients share the account, which then need not leave anything to others.
    evicted: Option<watch::Sender<bool>>,
}

struct Backlog {
    blocks: usize,
    /// When the connection last made progress, or had nothing to read.
    since: Instant,
    bytes_since: usize,
}

impl Account {
    pub(super) fn new(pools: Arc<Pools>, evicted: Option<watch::Sender<bool>>) -> Arc<Self> {
        let backlog = Mutex::new(Backlog { blocks: 0, since: Instant::now(), bytes_since: 0 });
        let lanes = LANE_WIDTHS.map(|width| Semaphore::new(if evicted.is_some() { width.div_ceil(2) } else { width }));
        let shared_renewals = Budget::new(SHARED_RENEWALS_MAX);
        Arc::new(Self { calls: Budget::new(QUIET_CALLS), shared_renewals, lanes, pools, backlog, evicted })
    }

    /// Differs between open connections.
    pub(in crate::server) fn id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// Waits for the connection's share of a lane, so that its backlog of reads is not ahead of other connections.
    pub(in crate::server) async fn enter(&self, lane: Lane) -> SemaphorePermit<'_> {
        self.lanes[lane as usize].acquire().await.expect("the semaphore is never closed")
    }

    pub(in crate::server) fn try_reserve(self: &Arc<Self>, purpose: Purpose, bytes: usize) -> Option<Reservation> {
        let mut reservation = self.overdraw(purpose, bytes);
        let bytes = bytes + OVERHEAD_BYTES;
        let is_granted = reservation.pool().try_claim(reservation.holder, bytes);
        reservation.bytes = is_granted.then_some(bytes)?;
        Some(reservation)
    }

    /// Waits for `bytes`. It holds up no other waiter, even if it is not polled.
    pub(in crate::server) async fn reserve(self: Arc<Self>, purpose: Purpose, bytes: usize) -> Reservation {
        if let Some(reservation) = self.try_reserve(purpose, bytes) {
            return reservation;
        }
        let mut reservation = self.overdraw(purpose, bytes);
        let (waiter, granted) = oneshot::channel();
        reservation.bytes = bytes + OVERHEAD_BYTES;
        let ticket = reservation.pool().claim(reservation.holder, reservation.bytes, waiter);
        reservation.ticket = Some(ticket);
        let _ = granted.await;
        reservation
    }

    /// An empty reservation, which a response of about `bytes` may fill beyond the limit.
    pub(in crate::server) fn overdraw(self: &Arc<Self>, purpose: Purpose, bytes: usize) -> Reservation {
        let holder = Holder::new(self.id(), if self.evicted.is_some() { purpose.weight() } else { 0 }, bytes);
        Reservation { account: self.clone(), purpose, holder, bytes: 0, ticket: None, lane: None }
    }

    pub(in crate::server) fn is_stalled(&self) -> bool {
        self.is_silent_for(STALL_TIMEOUT)
    }

    /// Completes when the client seems to have stopped reading for good.
    pub(in crate::server) async fn abandoned(&self) {
        loop {
            sleep(STALL_TIMEOUT).await;
            if self.is_silent_for(ABANDON_TIMEOUT) {
                return;
            }
        }
    }

    /// Asks the listener to close the connection, and returns whether that is new.
    pub(super) fn evict(&self) -> bool {
        self.evicted.as_ref().is_some_and(|evicted| !evicted.send_replace(true))
    }

    fn is_silent_for(&self, time: Duration) -> bool {
        let backlog = lock(&self.backlog);
        backlog.blocks > 0 && backlog.since.elapsed() >= time
    }
}

/// Memory for one response, returned on drop.
pub(in crate::server) struct Reservation {
    account: Arc<Account>,
    purpose: Purpose,
    holder: Holder,
    bytes: usize,
    /// Set if it had to wait.
    ticket: Option<u64>,
    /// A response takes twice its size while it is encoded. A large one stays in its lane until then, which bounds that.
    pub(in crate::server) lane: Option<OwnedSemaphorePermit>,
}

impl Reservation {
    /// Grows to `bytes` and returns true, unless that is a larger class of size, which needs another reservation.
    pub(in crate::server) fn stretch(&mut self, bytes: usize) -> bool {
        let is_covered = self.holder.covers(bytes);
        if is_covered {
            self.resize(self.bytes.max(bytes));
        }
        is_covered
    }

    /// Keeps the larger of the two, for messages that share a buffer.
    pub(in crate::server) fn larger(self, other: Self) -> Self {
        std::cmp::max_by_key(self, other, |reservation| reservation.bytes)
    }

    /// Charges the actual size of the response instead, and returns the memory as the connection drops its pieces.
    ///
    /// A large response takes twice its size meanwhile, so drop its message first.
    pub(in crate::server) fn fill(self, encoded: Vec<u8>) -> Pieces {
        if encoded.len() > 2 * BLOCK_BYTES {
            return self.fill_blocks(encoded.chunks(BLOCK_BYTES).map(<[u8]>::to_vec).collect());
        }
        Pieces { offset: 0, remaining_bytes: encoded.len(), blocks: [self.hold(encoded)].into() }
    }

    /// Like [`fill`](Self::fill), for a response that is in blocks already.
    pub(in crate::server) fn fill_blocks(mut self, blocks: Vec<Vec<u8>>) -> Pieces {
        let remaining_bytes = blocks.iter().map(Vec::len).sum();
        let charge = |block: &Vec<u8>| block.capacity() + OVERHEAD_BYTES;
        self.resize(blocks.iter().map(charge).sum());
        let blocks = blocks.into_iter().map(|block| self.split_off(charge(&block)).hold(block)).collect();
        Pieces { blocks, offset: 0, remaining_bytes }
    }

    /// Like [`fill`](Self::fill), for a response that must be passed on in one piece.
    pub(in crate::server) fn fill_whole(self, encoded: Vec<u8>) -> Bytes {
        Bytes::from_owner(Piece { range: 0..encoded.len(), block: self.hold(encoded) })
    }

    /// Moves granted `bytes` to a reservation of their own, in the same class.
    fn split_off(&mut self, bytes: usize) -> Self {
        self.bytes -= bytes;
        let account = self.account.clone();
        let purpose = self.purpose;
        let holder = self.holder;
        Self { account, purpose, holder, bytes, ticket: None, lane: None }
    }

    fn hold(mut self, encoded: Vec<u8>) -> Arc<Block> {
        self.lane = None;
        self.resize(encoded.capacity() + OVERHEAD_BYTES);
        let mut backlog = lock(&self.account.backlog);
        if backlog.blocks == 0 {
            backlog.since = Instant::now();
            backlog.bytes_since = 0;
        }
        backlog.blocks += 1;
        drop(backlog);
        Arc::new(Block { encoded, reservation: self })
    }

    fn resize(&mut self, bytes: usize) {
        self.pool().resize(self.holder, self.bytes, bytes);
        self.bytes = bytes;
    }

    fn pool(&self) -> MutexGuard<'_, Pool<oneshot::Sender<()>>> {
        lock(&self.account.pools[self.purpose as usize])
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.pool().release(self.holder, self.bytes, self.ticket);
        }
    }
}

/// An unread response, or a part of one.
struct Block {
    encoded: Vec<u8>,
    reservation: Reservation,
}

impl Drop for Block {
    fn drop(&mut self) {
        lock(&self.reservation.account.backlog).blocks -= 1;
    }
}

/// The bytes of a response that are not yet passed to the connection.
pub(in crate::server) struct Pieces {
    /// The last piece of a block takes it, so that its memory is free once that is sent.
    blocks: VecDeque<Arc<Block>>,
    /// Where the next piece starts in the first block.
    offset: usize,
    remaining_bytes: usize,
}

impl Pieces {
    pub(in crate::server) fn remaining_bytes(&self) -> usize {
        self.remaining_bytes
    }
}

impl Iterator for Pieces {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let block = self.blocks.front()?.clone();
        let range = self.offset..block.encoded.len().min(self.offset + PIECE_BYTES);
        self.offset = range.end;
        self.remaining_bytes -= range.len();
        if range.end == block.encoded.len() {
            self.blocks.pop_front();
            self.offset = 0;
        }
        Some(Bytes::from_owner(Piece { block, range }))
    }
}

struct Piece {
    block: Arc<Block>,
    range: Range<usize>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.block.encoded[self.range.clone()]
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        let mut backlog = lock(&self.block.reservation.account.backlog);
        backlog.bytes_since += self.range.len();
        if backlog.bytes_since >= PIECE_BYTES {
            backlog.since = Instant::now();
            backlog.bytes_since = 0;
        }
    }
}
