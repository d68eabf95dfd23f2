//! Measures the node's ZooKeeper requests and follows its connection.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bequest_recovery::compression::plain_len;
use bequest_recovery::keeper::{KeeperEvent, Op, Outcome, Request, RequestId, SessionNumber};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;

use super::latency::latency_histogram;
use crate::replica::Now;

#[derive(Debug)]
pub(crate) struct ZooKeeperStatistics {
    pub(crate) write_latency: Histogram,
    pub(crate) read_latency: Histogram,
    pub(crate) unanswered: Counter,
    pub(crate) disconnects: Counter,
    /// The data of the znodes that the node has asked ZooKeeper to create, before and after compression.
    pub(crate) plain_bytes: Counter,
    pub(crate) stored_bytes: Counter,
    /// The negotiated session timeout, or zero without a connection.
    pub(crate) session_timeout_ms: AtomicU64,
    /// A moving average over about eight writes, or zero before the first. It restarts with each connection.
    pub(crate) recent_write_us: AtomicU64,
    /// For how long the caps on bytes and on transactions have delayed requests.
    pub(crate) capped_us: [AtomicU64; 2],
    /// The client's own transactions, until they are reported to the core.
    pub(crate) client_transactions: Arc<AtomicU64>,
}

impl Default for ZooKeeperStatistics {
    fn default() -> Self {
        let write_latency = latency_histogram();
        let read_latency = latency_histogram();
        Self {
            write_latency,
            read_latency,
            unanswered: Default::default(),
            disconnects: Default::default(),
            plain_bytes: Counter::default(),
            stored_bytes: Counter::default(),
            session_timeout_ms: Default::default(),
            recent_write_us: Default::default(),
            capped_us: Default::default(),
            client_transactions: Default::default(),
        }
    }
}

/// The event loop's side of [`ZooKeeperStatistics`].
pub(crate) struct ZooKeeperMeter {
    statistics: Arc<ZooKeeperStatistics>,
    /// When each request was submitted, and whether it is a transaction. Every request gets exactly one outcome.
    in_flight: HashMap<RequestId, (Now, bool), ahash::RandomState>,
    session: Option<SessionNumber>,
    connected_at: Now,
    /// The average includes a write on the current connection.
    is_average_current: bool,
}

impl ZooKeeperMeter {
    pub(crate) fn new(statistics: Arc<ZooKeeperStatistics>) -> Self {
        Self {
            statistics,
            in_flight: Default::default(),
            session: Default::default(),
            connected_at: Default::default(),
            is_average_current: Default::default(),
        }
    }

    pub(crate) fn take_client_transactions(&self) -> u64 {
        self.statistics.client_transactions.swap(0, Ordering::Relaxed)
    }

    pub(crate) fn set_cap_delays(&self, delays: [Duration; 2]) {
        for (total, delay) in self.statistics.capped_us.iter().zip(delays) {
            total.store(delay.as_micros() as u64, Ordering::Relaxed);
        }
    }

    pub(crate) fn submitted(&mut self, now: Now, id: RequestId, request: &Request) {
        self.in_flight.insert(id, (now, matches!(request, Request::Multi(_))));
        let Request::Multi(ops) = request else { return };
        for op in ops {
            if let Op::Create { data, .. } = op {
                self.statistics.plain_bytes.inc_by(plain_len(data) as u64);
                self.statistics.stored_bytes.inc_by(data.len() as u64);
            }
        }
    }

    pub(crate) fn event(&mut self, now: Now, event: &KeeperEvent) {
        let statistics = &self.statistics;
        match *event {
            KeeperEvent::Outcome { id, ref outcome, .. } => self.answered(now, id, outcome),
            // An older session's event may arrive late.
            KeeperEvent::Connected { session, timeout_ms } if self.session <= Some(session) => {
                self.session = Some(session);
                self.connected_at = now;
                self.is_average_current = false;
                statistics.session_timeout_ms.store(timeout_ms.max(1), Ordering::Relaxed);
            }
            KeeperEvent::Disconnected { session } | KeeperEvent::Expired { session }
                if self.session == Some(session) =>
            {
                let was_connected = statistics.session_timeout_ms.swap(0, Ordering::Relaxed) != 0;
                if was_connected {
                    statistics.disconnects.inc();
                }
            }
            _ => {}
        }
    }

    fn answered(&mut self, now: Now, id: RequestId, outcome: &Outcome) {
        let Some((sent, is_write)) = self.in_flight.remove(&id) else { return };
        let statistics = &self.statistics;
        let latency = now.since(sent);
        if matches!(outcome, Outcome::Unknown(_)) {
            statistics.unanswered.inc();
        } else if is_write {
            statistics.write_latency.observe(latency.as_secs_f64());
            // A request from before this connection has also waited for it, so the average leaves that request out.
            if sent >= self.connected_at {
                let old = statistics.recent_write_us.load(Ordering::Relaxed);
                let new = latency.as_micros() as u64;
                let average = if self.is_average_current { (old * 7 + new) / 8 } else { new };
                statistics.recent_write_us.store(average, Ordering::Relaxed);
                self.is_average_current = true;
            }
        } else {
            statistics.read_latency.observe(latency.as_secs_f64());
        }
    }
}

impl Drop for ZooKeeperMeter {
    fn drop(&mut self) {
        self.statistics.session_timeout_ms.store(0, Ordering::Relaxed);
    }
}
