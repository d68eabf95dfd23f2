//! Detects an event loop that has stopped turning, and marks every group's status. It also samples overloads.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, Sender};

use super::log_relay;
use super::publisher::Publisher;
use crate::driver::sync::lock;

/// The event loop must call [`Watchdog::reset`] at least this often, even when idle.
pub(crate) const RESET_INTERVAL: Duration = Duration::from_millis(500);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Checks without a turn that mean a stall: two seconds. Counting checks instead of time avoids a false alarm after the
/// whole process was paused.
const CHECKS_MISSED_MAX: u32 = 8;

/// A handle to the watchdog thread, which exits when this is dropped.
pub(crate) struct Watchdog {
    shared: Arc<Shared>,
    _stop: Sender<()>,
}

#[derive(Default)]
struct Shared {
    checks_missed: AtomicU32,
    /// Weak, so that watches end as soon as the event loop exits.
    groups: Mutex<Vec<Weak<Publisher>>>,
}

impl Watchdog {
    pub(crate) fn start() -> std::io::Result<Self> {
        let (stop, stopped) = crossbeam_channel::bounded(0);
        let watchdog = Self { shared: Arc::default(), _stop: stop };
        let shared = watchdog.shared.clone();
        std::thread::Builder::new().name("bequest-watchdog".into()).spawn(move || {
            log_relay::install();
            let mut stalled = false;
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                stalled = shared.check(stalled);
                let groups = lock(&shared.groups).clone();
                let now = Instant::now();
                for group in groups.iter().filter_map(Weak::upgrade) {
                    group.sample_overload(now);
                }
            }
        })?;
        Ok(watchdog)
    }

    pub(crate) fn add_group(&self, group: &Arc<Publisher>) {
        let mut groups = lock(&self.shared.groups);
        groups.retain(|group| group.strong_count() > 0);
        groups.push(Arc::downgrade(group));
    }

    /// Records a turn of the event loop.
    pub(crate) fn reset(&self) {
        self.shared.checks_missed.store(0, Ordering::Relaxed);
    }
}

impl Shared {
    /// Returns whether the event loop is stalled, and publishes a change.
    fn check(&self, was_stalled: bool) -> bool {
        // The event loop may not start until the first group is joined.
        let running = !lock(&self.groups).is_empty();
        let stalled = running && self.checks_missed.fetch_add(1, Ordering::Relaxed) >= CHECKS_MISSED_MAX;
        if stalled != was_stalled {
            let groups = lock(&self.groups).clone();
            for group in groups.iter().filter_map(Weak::upgrade) {
                group.set_core_stalled(stalled);
            }
            // Logged last, in case the subscriber is what blocks the event loop.
            match stalled {
                true => tracing::error!("raft thread is not responding"),
                false => tracing::info!("raft thread is responding again"),
            }
        }
        stalled
    }
}
