//! Bounds the memory of request heads, which hyper buffers before anybody knows who sends them.
//!
//! Each connection may buffer a short head. A *long* one is charged to the port's budget. When that is full, the
//! connection that has been charged longest is closed. Refusing the newcomer instead would let stalled connections lock
//! everybody else out. A writer's complete request moves to a second budget, so that no write is ever interrupted.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use axum::http::Request;
use tokio::sync::Notify;

use super::Shared;
use super::overload::Overload;
use crate::driver::sync::lock;

/// The limit on an HTTP/1.1 request line and its headers. It leaves as much for headers as for the longest URL.
pub(super) const HTTP1_BYTES_MAX: usize = 128 << 10;
/// The limit on an HTTP/2 header list, as RFC 9113 counts it. It is lower, because a connection has many streams.
pub(super) const HTTP2_BYTES_MAX: u32 = 16 << 10;
pub(super) const BUDGET_BYTES: usize = 32 << 20;
const SHORT_BYTES_MAX: usize = 16 << 10;
/// A head is read up to each multiple of this, so that the start of its body cannot make it look long.
const STEP_BYTES: usize = 8 << 10;
const _: () = assert!(SHORT_BYTES_MAX.is_multiple_of(STEP_BYTES) && HTTP1_BYTES_MAX.is_multiple_of(STEP_BYTES));
/// An estimate of the memory of a parsed header, without its text.
const FIELD_BYTES: usize = 96;

/// The long heads of one port.
#[derive(Debug, Default)]
pub(super) struct Budget {
    tickets: u64,
    /// The connections that may be closed, oldest first.
    revocable: BTreeMap<u64, Holder>,
    revocable_bytes: usize,
    writers_bytes: usize,
}

#[derive(Debug)]
struct Holder {
    bytes: usize,
    from: IpAddr,
    abort: Arc<Notify>,
}

/// Follows the heads of one connection.
pub(super) struct Meter {
    port: Arc<Shared>,
    from: IpAddr,
    abort: Arc<Notify>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// What has been read of the next HTTP/1.1 head.
    head_bytes: usize,
    /// The HTTP/1.1 bodies that have not ended.
    bodies: usize,
    is_admitted: bool,
    claim: Option<Claim>,
}

#[derive(Clone, Copy)]
enum Claim {
    /// The budget no longer has the ticket once the connection has been told to close.
    Revocable {
        ticket: u64,
    },
    Writer {
        bytes: usize,
    },
}

/// The connection's bytes belong to a body until this is dropped.
pub(super) struct InBody(Arc<Meter>);

/// Estimates the memory of a parsed head.
pub(super) fn parsed_bytes<B>(request: &Request<B>) -> usize {
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let fields = request.headers().iter().map(|(name, value)| FIELD_BYTES + name.as_str().len() + value.len());
    target + fields.sum::<usize>()
}

impl Budget {
    pub(super) fn bytes(&self) -> usize {
        self.revocable_bytes + self.writers_bytes
    }

    /// Returns the bytes of the claim, or `None` if it has been revoked.
    fn release(&mut self, claim: Claim) -> Option<usize> {
        match claim {
            Claim::Revocable { ticket } => {
                let bytes = self.revocable.remove(&ticket)?.bytes;
                self.revocable_bytes -= bytes;
                Some(bytes)
            }
            Claim::Writer { bytes } => {
                self.writers_bytes -= bytes;
                Some(bytes)
            }
        }
    }

    /// Removes the oldest holder if the budget is exceeded.
    fn revoke(&mut self) -> Option<Holder> {
        if self.revocable_bytes <= BUDGET_BYTES {
            return None;
        }
        let (_, oldest) = self.revocable.pop_first()?;
        self.revocable_bytes -= oldest.bytes;
        Some(oldest)
    }
}

impl Meter {
    pub(super) fn new(port: Arc<Shared>, from: IpAddr, abort: Arc<Notify>) -> Arc<Self> {
        Arc::new(Self { port, from, abort, state: Mutex::default() })
    }

    /// Returns how much the next read of HTTP/1.1 may take. Large reads make hyper enlarge its buffer for good, so only
    /// the bodies of an admitted connection get them.
    pub(super) fn read_bytes_max(&self) -> usize {
        let state = lock(&self.state);
        if state.bodies > 0 && state.is_admitted { usize::MAX } else { STEP_BYTES - state.head_bytes % STEP_BYTES }
    }

    pub(super) fn record_admission(&self) {
        lock(&self.state).is_admitted = true;
    }

    /// hyper keeps the buffer of a long HTTP/1.1 head, so its charge lasts as long as the connection.
    pub(super) fn record_http1_read(&self, bytes: usize) {
        let mut state = lock(&self.state);
        if state.bodies == 0 {
            state.head_bytes += bytes;
            if state.head_bytes > SHORT_BYTES_MAX {
                state.claim = self.raise(state.claim, state.head_bytes);
            }
        }
    }

    /// Records the size of the unfinished HTTP/2 header block, which is 0 between blocks.
    pub(super) fn record_http2_block(&self, bytes: usize) {
        let mut state = lock(&self.state);
        if bytes > SHORT_BYTES_MAX {
            state.claim = self.raise(state.claim, bytes);
        } else if let Some(claim) = state.claim.take() {
            lock(&self.port.heads).release(claim);
        }
    }

    /// Call this when an HTTP/1.1 head is complete, before the connection reads again.
    pub(super) fn end_head(self: &Arc<Self>, has_body: bool) -> Option<InBody> {
        let mut state = lock(&self.state);
        state.head_bytes = 0;
        state.bodies += usize::from(has_body);
        has_body.then(|| InBody(self.clone()))
    }

    pub(super) fn is_charged(&self) -> bool {
        lock(&self.state).claim.is_some()
    }

    /// Keeps the budget from closing this connection. Returns `false` if there is no room, or it is too late.
    pub(super) fn protect(&self) -> bool {
        let mut state = lock(&self.state);
        let Some(claim @ Claim::Revocable { ticket }) = state.claim else { return true };
        let mut budget = lock(&self.port.heads);
        let Some(bytes) = budget.revocable.get(&ticket).map(|holder| holder.bytes) else { return false };
        if budget.writers_bytes + bytes > BUDGET_BYTES {
            return false;
        }
        budget.release(claim);
        budget.writers_bytes += bytes;
        state.claim = Some(Claim::Writer { bytes });
        true
    }

    /// Replaces `claim` with a revocable one of at least `bytes`, and closes connections until the budget holds.
    fn raise(&self, claim: Option<Claim>, bytes: usize) -> Option<Claim> {
        let mut budget = lock(&self.port.heads);
        let Some(held) = claim.map_or(Some(0), |claim| budget.release(claim)) else { return claim };
        budget.tickets += 1;
        let ticket = match claim {
            Some(Claim::Revocable { ticket }) => ticket,
            _ => budget.tickets,
        };
        let bytes = bytes.max(held);
        budget.revocable.insert(ticket, Holder { bytes, from: self.from, abort: self.abort.clone() });
        budget.revocable_bytes += bytes;
        let revoked = Vec::from_iter(std::iter::from_fn(|| budget.revoke()));
        drop(budget);
        for Holder { from, abort, .. } in revoked {
            abort.notify_one();
            self.port.overloads.record(Overload::LongHeadClosed, format_args!("from={from} limit={BUDGET_BYTES}"));
        }
        Some(Claim::Revocable { ticket })
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if let Some(claim) = lock(&self.state).claim {
            lock(&self.port.heads).release(claim);
        }
    }
}

impl Drop for InBody {
    fn drop(&mut self) {
        lock(&self.0.state).bodies -= 1;
    }
}
