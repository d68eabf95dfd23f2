//! The event loop's timer.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::{sleep_until, Sleep};

/// Wakes the thread in time, by the clock of the node's own runtime: whoever else in the process uses the reactor that ZooKeeper's
/// client shares with them must not hold up a beat.
#[derive(Default)]
pub(super) struct Alarm {
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Alarm {
    /// Returns when this much time has passed, or earlier. The clock is set again only where it would be late: the core names
    /// another moment in nearly every turn, mostly a later one, and never hears of most of them.
    pub(super) async fn after(&mut self, wait: Duration) {
        if wait.is_zero() {
            return;
        }
        let end = tokio::time::Instant::now() + wait;
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(sleep_until(end)));
        if end < sleep.deadline() {
            sleep.as_mut().reset(end);
        }
        sleep.await;
        self.sleep = None;
    }
}
