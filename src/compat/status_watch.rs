//! Waiting for changes of a group's status.

use tokio::sync::watch;

use crate::client::health::Health;
use crate::driver::monitor::health::Observations;
use crate::replica::status::GroupStatus;

/// Superseded by [`Client::wait_for_status`](crate::Client::wait_for_status).
#[derive(Clone, Debug)]
pub struct StatusWatch {
    pub(super) status: watch::Receiver<Observations>,
}

impl StatusWatch {
    /// The newest status.
    pub fn get(&mut self) -> GroupStatus {
        Health::new(self.status.borrow_and_update().status()).status
    }

    /// Waits for a new status. Returns `None` once the node has stopped. Cancel safe.
    pub async fn changed(&mut self) -> Option<GroupStatus> {
        self.status.changed().await.ok()?;
        Some(self.get())
    }

    /// Waits for a status that satisfies `wanted`. Returns `None` once the node has stopped.
    ///
    /// [`Role::Stopped`](crate::Role::Stopped) is final for this handle, so `wanted` should accept it too.
    pub async fn wait_for(&mut self, mut wanted: impl FnMut(&GroupStatus) -> bool) -> Option<GroupStatus> {
        // `wanted` may block, so it must not run under the lock that the Raft thread takes to publish.
        let mut status = self.get();
        while !wanted(&status) {
            status = self.changed().await?;
        }
        Some(status)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::driver::monitor::publisher::Publisher;
    use crate::replica::status::ReasonCode;

    #[test]
    fn a_waiter_can_read_the_status_while_the_node_publishes_the_next_one() {
        let node = Publisher::new("orders", crate::Uuid([7; 16]), 1);
        let mut waiting = StatusWatch { status: node.subscribe() };
        let (done, is_done) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let found = async_io::block_on(waiting.wait_for(|seen| {
                // This would deadlock if the predicate ran under the lock.
                node.set_status(GroupStatus { term: seen.term + 1, ..GroupStatus::unknown() }, ReasonCode::Ok);
                seen.term == 3
            }));
            let _ = done.send(found.map(|status| status.term));
        });
        assert_eq!(is_done.recv_timeout(Duration::from_secs(60)), Ok(Some(3)));
    }
}
