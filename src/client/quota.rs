//! Bounds the reads that wait for an index. How long they take says nothing about the load, so they have no window.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bounds both the number of calls and their bytes. A call takes one slot, or as many as its size needs.
#[derive(Debug)]
pub(crate) struct Quota {
    free: Arc<Semaphore>,
    slots: usize,
    slot_bytes: usize,
}

impl Quota {
    /// `calls` must be between 1 and `bytes`, and fit in 32 bits. A checked configuration ensures that.
    pub(crate) fn new(calls: usize, bytes: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(calls)), slots: calls, slot_bytes: bytes / calls }
    }

    /// Waits for room. A call that exceeds the whole quota is admitted alone.
    async fn admit(&self, bytes: usize) -> OwnedSemaphorePermit {
        let slots = bytes.div_ceil(self.slot_bytes).clamp(1, self.slots) as u32;
        self.free.clone().acquire_many_owned(slots).await.expect("the semaphore is never closed")
    }

    /// Waits for room, which stays taken while any queue holds the returned bytes, even after the caller has left.
    pub(super) async fn admit_bytes(&self, data: Bytes) -> Bytes {
        holding(self.admit(data.len()).await, data)
    }
}

/// Keeps `room` until the last copy of the returned bytes is dropped.
pub(super) fn holding(room: impl Send + 'static, data: Bytes) -> Bytes {
    Bytes::from_owner(Holding { data, _room: room })
}

struct Holding<T> {
    data: Bytes,
    _room: T,
}

impl<T> AsRef<[u8]> for Holding<T> {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}
