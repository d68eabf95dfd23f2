//! Lets the responses of one connection share socket writes.
//!
//! Each HTTP/2 stream is a task, whose response wakes the connection. Tokio runs a woken task next, so every response
//! would get a write of its own.

use std::future::{poll_fn, Future};
use std::pin::Pin;
use std::task::Poll;

/// Runs `connection`. Each time that it is woken, the worker's other ready tasks run first. No timer is involved.
pub(super) async fn after_ready_tasks(mut connection: impl Future<Output = ()> + Unpin) {
    loop {
        let mut is_polled = false;
        let until_woken = poll_fn(|context| match std::mem::replace(&mut is_polled, true) {
            false => Pin::new(&mut connection).poll(context).map(Some),
            true => Poll::Ready(None),
        });
        match until_woken.await {
            Some(()) => return,
            None => tokio::task::yield_now().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn responses_that_are_ready_together_share_a_write() {
        let connection = tokio::spawn(async {
            let ((sender, mut responses), mut writes) = (mpsc::unbounded_channel(), Vec::new());
            for sender in vec![sender; 32] {
                tokio::spawn(async move { sender.send(()) });
            }
            after_ready_tasks(Box::pin(async {
                while let count @ 1.. = responses.recv_many(&mut Vec::new(), usize::MAX).await {
                    writes.push(count);
                }
            }))
            .await;
            writes
        });
        let writes = connection.await.expect("no panic");
        // The worker's periodic poll for I/O may split them once.
        assert!(writes.len() <= 2 && writes.iter().sum::<usize>() == 32, "{writes:?}");
    }
}
