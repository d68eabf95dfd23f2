//! Limits the connections of a port without ever leaving a new one waiting.
//!
//! A connection is provisional until its first authenticated request that is not for monitoring. It is then admitted, if
//! there is room, and stays admitted. Admitted connections cannot take all places, and a full port evicts a provisional
//! one. A health check therefore always finds a place, and a new client always gets a response.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::driver::sync::lock;

/// Descriptors that a node needs for itself: 512 files of RocksDB, its logs and its links.
const OWN_FILES_MIN: u64 = 640;
const CONNECTIONS_MIN: u64 = 32;
/// Bounds the memory of connections where descriptors are nearly unlimited.
const CONNECTIONS_MAX: u64 = 65_536;

/// Returns the share of `files` descriptors that clients may use.
pub(super) fn connections_for(files: u64) -> usize {
    files.saturating_sub(OWN_FILES_MIN.max(files / 8)).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX) as usize
}

#[derive(Debug)]
pub(super) struct Admission {
    pub(super) connections_max: usize,
    pub(super) admitted_max: usize,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    arrivals: u64,
    admitted: usize,
    provisional: usize,
    /// The provisional connections by address and arrival, with the signal that closes each. No inner map is empty.
    by_address: HashMap<IpAddr, BTreeMap<u64, Arc<Notify>>>,
}

/// One connection's place, which is free again when this is dropped.
pub(super) struct Place {
    admission: Arc<Admission>,
    address: IpAddr,
    arrival: u64,
    is_admitted: AtomicBool,
    /// Notified when the connection must close at once.
    pub(super) abort: Arc<Notify>,
}

impl Admission {
    pub(super) fn new(connections_max: usize) -> Self {
        let reserved = (connections_max / 8).clamp(8, 1024);
        Self { connections_max, admitted_max: connections_max - reserved, table: Mutex::default() }
    }

    /// Adds a provisional connection, even beyond the limit.
    pub(super) fn enter(self: &Arc<Self>, address: IpAddr) -> Place {
        let mut table = lock(&self.table);
        let abort = Arc::<Notify>::default();
        table.arrivals += 1;
        table.provisional += 1;
        let arrival = table.arrivals;
        table.by_address.entry(address).or_default().insert(arrival, abort.clone());
        Place { admission: self.clone(), address, arrival, is_admitted: false.into(), abort }
    }

    pub(super) fn is_over_limit(&self) -> bool {
        let table = lock(&self.table);
        table.admitted + table.provisional > self.connections_max
    }

    /// Closes the oldest provisional connection of the address that has the most, and returns that address.
    pub(super) fn evict(&self) -> Option<IpAddr> {
        let mut table = lock(&self.table);
        let oldest =
            table.by_address.iter().filter_map(|(address, all)| Some((all.len(), all.keys().next()?, address)));
        let (_, &arrival, &address) = oldest.max_by_key(|(count, arrival, _)| (*count, Reverse(**arrival)))?;
        table.remove(address, arrival)?.notify_one();
        Some(address)
    }

    pub(super) fn has_admitted(&self) -> bool {
        lock(&self.table).admitted > 0
    }

    pub(super) fn counts(&self) -> [(&'static str, usize); 2] {
        let table = lock(&self.table);
        [("admitted", table.admitted), ("provisional", table.provisional)]
    }
}

impl Table {
    fn remove(&mut self, address: IpAddr, arrival: u64) -> Option<Arc<Notify>> {
        let all = self.by_address.get_mut(&address)?;
        let abort = all.remove(&arrival)?;
        if all.is_empty() {
            self.by_address.remove(&address);
        }
        self.provisional -= 1;
        Some(abort)
    }
}

impl Place {
    pub(super) fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::Relaxed)
    }

    /// Returns whether the connection is now admitted. An evicted one never is, so eviction interrupts no write.
    pub(super) fn admit(&self) -> bool {
        let mut table = lock(&self.admission.table);
        if table.admitted < self.admission.admitted_max {
            let was_provisional = table.remove(self.address, self.arrival).is_some();
            if was_provisional {
                table.admitted += 1;
                self.is_admitted.store(true, Ordering::Relaxed);
            }
        }
        self.is_admitted()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut table = lock(&self.admission.table);
        if self.is_admitted() {
            table.admitted -= 1;
        }
        table.remove(self.address, self.arrival);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_descriptors_that_a_node_can_spare() {
        for (files, expected) in [(128, 32), (640, 32), (1024, 384), (20_000, 17_500), (u64::MAX, 65_536)] {
            assert_eq!(connections_for(files), expected, "files={files}");
        }
    }

    #[test]
    fn eviction_takes_the_oldest_provisional_connection_of_the_busiest_address() {
        let admission = Arc::new(Admission::new(32));
        let [quiet, busy] = [1, 2].map(|host| IpAddr::from([127, 0, 0, host]));
        let [monitor, admitted, oldest, newest] = [quiet, busy, busy, busy].map(|address| admission.enter(address));
        assert!(admitted.admit());
        assert_eq!(admission.evict(), Some(busy));
        assert_eq!([&oldest, &newest, &monitor].map(Place::admit), [false, true, true]);
        assert_eq!(admission.evict(), None);
        drop((monitor, admitted, oldest, newest));
        assert_eq!(admission.counts(), [("admitted", 0), ("provisional", 0)]);
    }
}
