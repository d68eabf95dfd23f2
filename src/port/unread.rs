//! Accounts for the memory of responses, from the handler's return until the socket has taken them.

use std::sync::atomic::{
    AtomicUsize,
    Ordering::{Acquire, Relaxed, Release},
};
use std::sync::Arc;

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

/// One connection's account.
pub(super) struct Unread {
    own: AtomicUsize,
    node: Arc<AtomicUsize>,
    /// The part of `own` that is for headers. hyper does not report when it has written them.
    headers: AtomicUsize,
}

/// A part of an account, returned on drop.
pub(super) struct Charge {
    account: Arc<Unread>,
    bytes: usize,
}

impl Unread {
    pub(super) fn new(node: Arc<AtomicUsize>) -> Arc<Self> {
        Arc::new(Self { own: 0.into(), node, headers: 0.into() })
    }

    pub(super) fn has_room(&self, bytes: usize, limit: Limit) -> bool {
        is_within(self.own.load(Relaxed) + bytes, self.node.load(Relaxed) + bytes, limit)
    }

    /// Returns whether the unread responses exceed twice the limit. Refusals take memory too, so only closing the
    /// connection helps then.
    pub(super) fn is_far_over_limit(&self, limit: Limit) -> bool {
        !is_within(self.own.load(Relaxed) / 2, self.node.load(Relaxed) / 2, limit)
    }

    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.add(bytes);
        Charge { account: self.clone(), bytes }
    }

    /// Returns `body`, charged until its last byte is written.
    pub(super) fn charge_body(self: &Arc<Self>, body: Bytes) -> Bytes {
        Bytes::from_owner(Charged { _charge: self.charge(body.len() + STREAM_BYTES), body })
    }

    /// Charges a response's headers until [`headers_written`](Self::headers_written).
    pub(super) fn charge_headers(&self) {
        self.add(STREAM_BYTES);
        self.headers.fetch_add(STREAM_BYTES, Release);
    }

    /// Releases the charge for all headers. They are not subject to flow control, so none wait while the socket is
    /// writable.
    pub(super) fn headers_written(&self) {
        if self.headers.load(Relaxed) > 0 {
            self.release(self.headers.swap(0, Acquire));
        }
    }

    fn add(&self, bytes: usize) {
        self.own.fetch_add(bytes, Relaxed);
        self.node.fetch_add(bytes, Relaxed);
    }

    fn release(&self, bytes: usize) {
        self.own.fetch_sub(bytes, Relaxed);
        self.node.fetch_sub(bytes, Relaxed);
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
        self.account.release(self.bytes);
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
        let node = Arc::<AtomicUsize>::default();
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
        assert_eq!(node.load(Relaxed), 0);
    }
}
