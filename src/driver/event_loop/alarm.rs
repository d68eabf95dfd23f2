//! The event loop's timer.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Sleep, sleep_until};

/// A timer on the node's own runtime. The ZooKeeper client's reactor is process-wide, so other users of it could delay
/// heartbeats.
#[derive(Default)]
pub(super) struct Alarm {
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Alarm {
    /// Returns after at most `wait`. The timer is reset only if it would fire late, because the core moves its deadline
    /// back in nearly every turn.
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
