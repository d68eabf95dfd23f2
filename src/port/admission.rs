//! Limits the connections of a port without ever leaving a new one waiting.
//!
//! A connection is provisional until its first authenticated request that is not for monitoring. It is then admitted, if
//! there is room, and stays admitted. Admitted connections cannot take all places, and a full port evicts a provisional
//! one. A health check therefore always finds a place, and a new client always gets a response.
//!
//! A connection is a reader's until its first request with write access. On a full port, it must give way to a writer.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::driver::sync::lock;
use crate::security::Access;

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
    provisional: Evictable,
    readers: Evictable,
    writers: usize,
}

#[derive(Debug, Default)]
struct Evictable {
    count: usize,
    /// The connections by address and arrival, with the signal that closes each. No inner map is empty.
    by_address: HashMap<IpAddr, BTreeMap<u64, Arc<Notify>>>,
}

/// One connection's place, which is free again when this is dropped.
pub(super) struct Place {
    admission: Arc<Admission>,
    address: IpAddr,
    arrival: u64,
    is_admitted: AtomicBool,
    is_writer: AtomicBool,
    /// Notified when the connection must close at once.
    pub(super) abort: Arc<Notify>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Admitted,
    /// It was admitted in place of a reader from this address.
    Replaced(IpAddr),
    Refused,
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
        let arrival = table.arrivals;
        table.provisional.insert(address, arrival, abort.clone());
        Place { admission: self.clone(), address, arrival, is_admitted: false.into(), is_writer: false.into(), abort }
    }

    pub(super) fn is_over_limit(&self) -> bool {
        let table = lock(&self.table);
        table.admitted() + table.provisional.count > self.connections_max
    }

    /// Closes a provisional connection, and returns its address.
    pub(super) fn evict(&self) -> Option<IpAddr> {
        lock(&self.table).provisional.evict()
    }

    pub(super) fn has_admitted(&self) -> bool {
        lock(&self.table).admitted() > 0
    }

    pub(super) fn counts(&self) -> [(&'static str, usize); 2] {
        let table = lock(&self.table);
        [("admitted", table.admitted()), ("provisional", table.provisional.count)]
    }
}

impl Table {
    fn admitted(&self) -> usize {
        self.readers.count + self.writers
    }
}

impl Evictable {
    fn insert(&mut self, address: IpAddr, arrival: u64, abort: Arc<Notify>) {
        self.by_address.entry(address).or_default().insert(arrival, abort);
        self.count += 1;
    }

    fn contains(&self, address: IpAddr, arrival: u64) -> bool {
        self.by_address.get(&address).is_some_and(|all| all.contains_key(&arrival))
    }

    fn remove(&mut self, address: IpAddr, arrival: u64) -> Option<Arc<Notify>> {
        let all = self.by_address.get_mut(&address)?;
        let abort = all.remove(&arrival)?;
        if all.is_empty() {
            self.by_address.remove(&address);
        }
        self.count -= 1;
        Some(abort)
    }

    /// Closes the oldest connection of the address that has the most, and returns that address.
    fn evict(&mut self) -> Option<IpAddr> {
        let oldest = self.by_address.iter().filter_map(|(address, all)| Some((all.len(), all.keys().next()?, address)));
        let (_, &arrival, &address) = oldest.max_by_key(|(count, arrival, _)| (*count, Reverse(**arrival)))?;
        self.remove(address, arrival)?.notify_one();
        Some(address)
    }
}

impl Place {
    pub(super) fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::Relaxed)
    }

    pub(super) fn is_writer(&self) -> bool {
        self.is_writer.load(Ordering::Relaxed)
    }

    /// Admits the connection for a request with this access. An evicted one is refused, so eviction interrupts no write.
    pub(super) fn admit(&self, access: Access) -> Verdict {
        let may_write = access == Access::ReadWrite;
        let mut table = lock(&self.admission.table);
        let is_reader = table.readers.contains(self.address, self.arrival);
        if self.is_writer() || (is_reader && !may_write) {
            return Verdict::Admitted;
        }
        if !is_reader && !table.provisional.contains(self.address, self.arrival) {
            return Verdict::Refused;
        }
        let mut verdict = Verdict::Admitted;
        if !is_reader && table.admitted() >= self.admission.admitted_max {
            let evicted = if may_write { table.readers.evict() } else { None };
            let Some(address) = evicted else { return Verdict::Refused };
            verdict = Verdict::Replaced(address);
        }
        table.provisional.remove(self.address, self.arrival);
        if may_write {
            table.readers.remove(self.address, self.arrival);
            table.writers += 1;
        } else {
            table.readers.insert(self.address, self.arrival, self.abort.clone());
        }
        self.is_writer.store(may_write, Ordering::Relaxed);
        self.is_admitted.store(true, Ordering::Relaxed);
        verdict
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut table = lock(&self.admission.table);
        if self.is_writer() {
            table.writers -= 1;
        }
        table.readers.remove(self.address, self.arrival);
        table.provisional.remove(self.address, self.arrival);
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
        let admit = |place: &Place| place.admit(Access::ReadWrite) == Verdict::Admitted;
        assert!(admit(&admitted));
        assert_eq!(admission.evict(), Some(busy));
        assert_eq!([&oldest, &newest, &monitor].map(admit), [false, true, true]);
        assert_eq!(admission.evict(), None);
        drop((monitor, admitted, oldest, newest));
        assert_eq!(admission.counts(), [("admitted", 0), ("provisional", 0)]);
    }

    #[test]
    fn a_reader_gives_way_to_a_writer_unless_it_has_become_one() {
        let admission = Arc::new(Admission::new(10));
        let host = IpAddr::from([127, 0, 0, 1]);
        let [promoted, reader, late_reader, writer, late_writer] = [(); 5].map(|()| admission.enter(host));
        assert_eq!(promoted.admit(Access::ReadOnly), Verdict::Admitted);
        assert_eq!(reader.admit(Access::ReadOnly), Verdict::Admitted);
        assert_eq!(promoted.admit(Access::ReadWrite), Verdict::Admitted);
        assert_eq!(late_reader.admit(Access::ReadOnly), Verdict::Refused);
        assert_eq!(writer.admit(Access::ReadWrite), Verdict::Replaced(host));
        assert_eq!(reader.admit(Access::ReadWrite), Verdict::Refused);
        assert_eq!(late_writer.admit(Access::ReadWrite), Verdict::Refused);
        drop((promoted, reader, late_reader, writer, late_writer));
        assert_eq!(admission.counts(), [("admitted", 0), ("provisional", 0)]);
    }
}
