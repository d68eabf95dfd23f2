//! Admission control for [`Client`](crate::Client) calls, which wait for room in order of arrival.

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
    pub(super) async fn admit(&self, bytes: usize) -> OwnedSemaphorePermit {
        let slots = bytes.div_ceil(self.slot_bytes).clamp(1, self.slots) as u32;
        self.free.clone().acquire_many_owned(slots).await.expect("the semaphore is never closed")
    }

    /// Waits for room, which stays taken while any queue holds the returned bytes, even after the caller has left.
    pub(super) async fn admit_bytes(&self, data: Bytes) -> Bytes {
        Bytes::from_owner(Admitted { _permit: self.admit(data.len()).await, data })
    }
}

struct Admitted {
    data: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Admitted {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}
