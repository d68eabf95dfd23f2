//! Keeps a restore's requests within a rate cap.

use std::cell::Cell;
use std::time::Instant;

use bequest_recovery::admin::{AdminError, Transport};
use bequest_recovery::keeper::{Outcome, Request};

use crate::driver::runtime;
use crate::replica::RateCap;

pub(super) struct Paced<T> {
    transport: T,
    cap: RateCap,
    /// The earliest time at which the cap allows the next request.
    next_request_at: Cell<Instant>,
}

impl<T> Paced<T> {
    pub(super) fn new(transport: T, cap: RateCap) -> Self {
        Self { transport, cap, next_request_at: Cell::new(Instant::now()) }
    }
}

impl<T: Transport> Transport for Paced<T> {
    async fn request(&self, request: Request) -> Result<Outcome, AdminError> {
        let now = Instant::now();
        let [bytes, transactions] = self.cap.cost(&request);
        let start = self.next_request_at.get().max(now);
        self.next_request_at.set(start + bytes.max(transactions));
        if start > now {
            runtime::sleep(start - now).await;
        }
        self.transport.request(request).await
    }
}
