//! Accounts for the memory of responses, from the handler's return until the socket has taken them.

use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicUsize,
    Ordering::{Acquire, Relaxed, Release},
};

use bytes::Bytes;

/// An estimate of the memory of an HTTP/2 stream and its queued headers.
pub(super) const STREAM_BYTES: usize = 1 << 10;
/// Every connection may have this much, so that other clients cannot block its small requests.
const GUARANTEED_BYTES: usize = 64 << 10;

/// The amounts at which a connection's requests are refused.
#[derive(Clone, Copy)]
pub(super) struct Limit {
    pub(super) connection_bytes: usize,
    pub(super) node_bytes: usize,
}

impl Limit {
    pub(super) const ADMITTED: Self = Self { connection_bytes: 64 << 20, node_bytes: 256 << 20 };
    /// Low enough that clients without credentials cannot cause refusals for the others.
    pub(super) const PROVISIONAL: Self = Self { connection_bytes: 4 << 20, node_bytes: 32 << 20 };
}

/// The sums of a port's accounts.
#[derive(Debug, Default)]
pub(super) struct Totals {
    pub(super) all: AtomicUsize,
    /// Writers are limited by this part alone, so that other callers cannot get their requests refused.
    pub(super) writers: AtomicUsize,
}

/// One connection's account.
pub(super) struct Unread {
    own: AtomicUsize,
    node: Arc<Totals>,
    is_writer: AtomicBool,
    /// The part of `own` that is for headers, from before and since the connection became a writer's. hyper does not
    /// report when it has written them.
    headers: [AtomicUsize; 2],
}

/// A part of an account, returned on drop.
pub(super) struct Charge {
    account: Arc<Unread>,
    bytes: usize,
    is_writer: bool,
}

impl Unread {
    pub(super) fn new(node: Arc<Totals>) -> Arc<Self> {
        Arc::new(Self { own: 0.into(), node, is_writer: false.into(), headers: Default::default() })
    }

    pub(super) fn record_writer(&self) {
        self.is_writer.store(true, Relaxed);
    }

    pub(super) fn has_room(&self, bytes: usize, limit: Limit) -> bool {
        is_within(self.own.load(Relaxed) + bytes, self.node_bytes() + bytes, limit)
    }

    /// Returns whether the unread responses exceed twice the limit. Refusals take memory too, so only closing the
    /// connection helps then.
    pub(super) fn is_far_over_limit(&self, limit: Limit) -> bool {
        !is_within(self.own.load(Relaxed) / 2, self.node_bytes() / 2, limit)
    }

    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        let is_writer = self.is_writer.load(Relaxed);
        self.add(bytes, is_writer);
        Charge { account: self.clone(), bytes, is_writer }
    }

    /// Returns `body`, charged until its last byte is written.
    pub(super) fn charge_body(self: &Arc<Self>, body: Bytes) -> Bytes {
        Bytes::from_owner(Charged { _charge: self.charge(body.len() + STREAM_BYTES), body })
    }

    /// Charges a response's headers until [`headers_written`](Self::headers_written).
    pub(super) fn charge_headers(&self) {
        let is_writer = self.is_writer.load(Relaxed);
        self.add(STREAM_BYTES, is_writer);
        self.headers[usize::from(is_writer)].fetch_add(STREAM_BYTES, Release);
    }

    /// Releases the charge for all headers. They are not subject to flow control, so none wait while the socket is
    /// writable.
    pub(super) fn headers_written(&self) {
        for (headers, is_writer) in self.headers.iter().zip([false, true]) {
            if headers.load(Relaxed) > 0 {
                self.release(headers.swap(0, Acquire), is_writer);
            }
        }
    }

    fn node_bytes(&self) -> usize {
        let total = if self.is_writer.load(Relaxed) { &self.node.writers } else { &self.node.all };
        total.load(Relaxed)
    }

    fn add(&self, bytes: usize, is_writer: bool) {
        self.own.fetch_add(bytes, Relaxed);
        self.node.all.fetch_add(bytes, Relaxed);
        if is_writer {
            self.node.writers.fetch_add(bytes, Relaxed);
        }
    }

    fn release(&self, bytes: usize, is_writer: bool) {
        self.own.fetch_sub(bytes, Relaxed);
        self.node.all.fetch_sub(bytes, Relaxed);
        if is_writer {
            self.node.writers.fetch_sub(bytes, Relaxed);
        }
    }
}

fn is_within(own: usize, node: usize, limit: Limit) -> bool {
    own <= GUARANTEED_BYTES || (own <= limit.connection_bytes && node <= limit.node_bytes)
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.headers_written();
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.account.release(self.bytes, self.is_writer);
    }
}

struct Charged {
    body: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_node_refuses_large_responses_but_not_small_ones() {
        let node = Arc::<Totals>::default();
        let limit = Limit { connection_bytes: 2 << 20, node_bytes: 3 << 20 };
        let [first, second, third] = [(); 3].map(|()| Unread::new(node.clone()));
        let rest = first.charge_body(vec![0; 2 << 20].into()).slice(1..);
        assert!(!first.has_room(0, limit) && !first.is_far_over_limit(limit) && second.has_room(512 << 10, limit));
        let charge = second.charge(1 << 20);
        assert!(!third.has_room(512 << 10, limit) && third.has_room(4 << 10, limit));
        for _ in 0..2048 {
            first.charge_headers();
        }
        assert!(first.is_far_over_limit(limit) && !second.is_far_over_limit(limit));
        drop((first, rest, charge));
        assert_eq!(node.all.load(Relaxed), 0);
    }
}
