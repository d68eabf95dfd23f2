//! Keeps track of the clients that a port admits only while they move to TLS and credentials.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::refusal::Tally;

/// Further addresses are counted, but not logged until one of these has been quiet.
const ADDRESSES_MAX: usize = 1024;

/// How many requests have lacked TLS or credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AnonymousRequests {
    /// Since the start.
    pub total: u64,
    /// Those that have not ended, such as watches and streams that renew leases.
    pub open: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Anonymous {
    seen: Mutex<Seen>,
    /// Each open request holds a clone.
    open: Arc<()>,
}

#[derive(Debug, Default)]
struct Seen {
    total: u64,
    /// Each address has its own limit on log lines, so that a busy client hides no other.
    addresses: HashMap<IpAddr, Tally>,
}

impl Anonymous {
    /// Counts a request. It is open until the result is dropped.
    pub(crate) fn record(&self, from: SocketAddr) -> Arc<()> {
        if let Some(total) = self.seen().add(from.ip()) {
            tracing::warn!(%from, total, "admitted a client that lacks TLS or credentials");
        }
        Arc::clone(&self.open)
    }

    pub(crate) fn requests(&self) -> AnonymousRequests {
        AnonymousRequests { total: self.seen().total, open: Arc::strong_count(&self.open) - 1 }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Seen {
    /// Returns the port's total if the request is to be logged.
    fn add(&mut self, from: IpAddr) -> Option<u64> {
        self.total += 1;
        if self.addresses.len() >= ADDRESSES_MAX && !self.addresses.contains_key(&from) {
            self.addresses.retain(|_, tally| tally.was_just_logged());
            if self.addresses.len() >= ADDRESSES_MAX {
                return None;
            }
        }
        self.addresses.entry(from).or_default().add()?;
        Some(self.total)
    }
}
