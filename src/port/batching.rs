//! Lets the responses of one connection share socket writes.
//!
//! Each HTTP/2 stream is a task, whose response wakes the connection. Tokio runs a woken task next, so every response
//! would get a write of its own.

use std::future::{poll_fn, Future};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::Arc;
use std::task::Poll;

use futures::FutureExt;
use hyper::rt::Executor;

/// Runs the streams of one connection, and counts the open ones.
#[derive(Clone, Default)]
pub(super) struct Streams(Arc<AtomicUsize>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, stream: F) {
        let open = self.0.clone();
        open.fetch_add(1, Relaxed);
        tokio::spawn(stream.map(move |()| open.fetch_sub(1, Relaxed)));
    }
}

impl Streams {
    /// Runs `connection`. While it has several streams, the worker's other ready tasks go first each time it is woken.
    ///
    /// A yield usually wakes another worker, which a lone request should not pay for.
    pub(super) async fn batch(self, mut connection: impl Future<Output = ()> + Unpin) {
        loop {
            let mut is_polled = false;
            let until_woken = poll_fn(|context| match std::mem::replace(&mut is_polled, true) {
                false => connection.poll_unpin(context).map(Some),
                true => Poll::Ready(None),
            });
            match until_woken.await {
                Some(()) => return,
                None if self.0.load(Relaxed) > 1 => tokio::task::yield_now().await,
                None => {}
            }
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
            let (streams, (sender, mut responses)) = (Streams::default(), mpsc::unbounded_channel());
            for sender in vec![sender; 32] {
                streams.execute(async move { sender.send(()).expect("the connection is open") });
            }
            let mut writes = Vec::new();
            let write = async {
                while let count @ 1.. = responses.recv_many(&mut Vec::new(), usize::MAX).await {
                    writes.push(count);
                }
            };
            streams.clone().batch(Box::pin(write)).await;
            (writes, streams.0.load(Relaxed))
        });
        let (writes, open) = connection.await.expect("no panic");
        // The worker's periodic poll for I/O may split them once.
        assert!(writes.len() <= 2, "{writes:?}");
        assert_eq!((writes.iter().sum::<usize>(), open), (32, 0));
    }
}
