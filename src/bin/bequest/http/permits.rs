//! The limit on concurrent key requests.

use axum::body::HttpBody;
use axum::extract::Request;
use bequest::security::Caller;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum number of concurrent requests, each of which may hold a body. Further ones are rejected as busy.
const REQUESTS_MAX: usize = 1024;
/// Beyond [`REQUESTS_MAX`], small requests use a reserve with this many parts. The client's port selects the part, so a
/// few busy connections cannot exhaust the reserve.
const RESERVE_PARTS: usize = 251;
const RESERVE_PART_REQUESTS: usize = 4;
const SMALL_BYTES_MAX: u64 = 4 << 10;

#[derive(Debug)]
pub(super) struct Permits {
    requests: Semaphore,
    reserve: Vec<Semaphore>,
}

impl Permits {
    pub(super) fn new() -> Self {
        let reserve = (0..RESERVE_PARTS).map(|_| Semaphore::new(RESERVE_PART_REQUESTS)).collect();
        Self { requests: Semaphore::new(REQUESTS_MAX), reserve }
    }

    pub(super) fn try_acquire(&self, request: &Request) -> Option<SemaphorePermit<'_>> {
        let is_small = request.body().size_hint().upper().is_some_and(|bytes| bytes <= SMALL_BYTES_MAX);
        let reserve = match request.extensions().get::<Caller>() {
            Some(caller) if is_small => Some(&self.reserve[usize::from(caller.address.port()) % RESERVE_PARTS]),
            _ => None,
        };
        self.requests.try_acquire().ok().or_else(|| reserve?.try_acquire().ok())
    }
}
