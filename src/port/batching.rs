//! Schedules one connection: its responses share socket writes, and it takes turns with the other connections.
//!
//! Each HTTP/2 stream is a task, whose response wakes the connection. Tokio runs a woken task next, so every response
//! would get a write of its own.
//!
//! A connection can also spawn tasks faster than they run, and every other task would wait behind them. It therefore
//! reads a bounded amount per turn, and nothing while its tasks have yet to start. TCP holds the rest at the client.
//!
//! Refusing calls would not relieve the CPU, because a refusal costs about as much as a small call.

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::task::AtomicWaker;
use hyper::rt::Executor;

/// The bytes that a connection may read per turn: a few hundred small requests.
const TURN_BYTES: usize = 16 << 10;
/// The bytes per turn for a connection whose requests are large.
const BULK_TURN_BYTES: usize = 128 << 10;
const UNSTARTED_MAX: usize = 32;

/// Runs the streams of one connection.
#[derive(Clone, Default)]
pub(super) struct Streams(Arc<Counts>);

#[derive(Default)]
struct Counts {
    open: AtomicUsize,
    unstarted: AtomicUsize,
    /// The streams that were opened in this turn.
    opened: AtomicUsize,
    /// The bytes that the connection may still read in this turn.
    allowance: AtomicUsize,
    reader: AtomicWaker,
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, stream: F) {
        let starting = self.0.clone();
        let ending = self.0.clone();
        for count in [&self.0.open, &self.0.unstarted, &self.0.opened] {
            count.fetch_add(1, SeqCst);
        }
        let start = futures::future::lazy(move |_| {
            if starting.unstarted.fetch_sub(1, SeqCst) == 1 {
                starting.reader.wake();
            }
            stream
        });
        tokio::spawn(start.flatten().map(move |()| ending.open.fetch_sub(1, SeqCst)));
    }
}

impl Streams {
    /// Ready if the connection may read now.
    pub(super) fn poll_turn(&self, context: &mut Context<'_>) -> Poll<()> {
        let is_behind = || self.0.unstarted.load(SeqCst) > UNSTARTED_MAX;
        if is_behind() {
            self.0.reader.register(context.waker());
            if is_behind() {
                return Poll::Pending;
            }
        }
        if self.0.allowance.load(SeqCst) == 0 {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    pub(super) fn record_read(&self, bytes: usize) {
        self.0.allowance.store(self.0.allowance.load(SeqCst).saturating_sub(bytes), SeqCst);
    }

    /// Runs `connection`. While it has several streams, the worker's other ready tasks go first each time it is woken.
    ///
    /// A yield usually wakes another worker, which a lone request should not pay for.
    pub(super) async fn batch(self, mut connection: impl Future<Output = ()> + Unpin) {
        loop {
            let is_bulk = self.0.opened.swap(0, SeqCst) < UNSTARTED_MAX && self.0.allowance.load(SeqCst) == 0;
            self.0.allowance.store(if is_bulk { BULK_TURN_BYTES } else { TURN_BYTES }, SeqCst);
            let mut is_polled = false;
            // Poll the connection once. Its next wake-up ends the turn with `None`.
            let until_woken = poll_fn(|context| {
                if is_polled {
                    return Poll::Ready(None);
                }
                is_polled = true;
                connection.poll_unpin(context).map(Some)
            });
            match until_woken.await {
                Some(()) => return,
                None if self.0.open.load(SeqCst) > 1 => tokio::task::yield_now().await,
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn a_connection_reads_nothing_until_its_streams_have_started() {
        let streams = Streams::default();
        let mut most = 0;
        let flood = async {
            for _ in 0..100 {
                poll_fn(|context| streams.poll_turn(context)).await;
                streams.record_read(1_000);
                for _ in 0..20 {
                    streams.execute(std::future::pending());
                }
                most = most.max(streams.0.unstarted.load(SeqCst));
            }
        };
        streams.clone().batch(Box::pin(flood)).await;
        assert!(most <= UNSTARTED_MAX + 20, "{most}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn responses_that_are_ready_together_share_a_write() {
        let connection = tokio::spawn(async {
            let streams = Streams::default();
            let (sender, mut responses) = mpsc::unbounded_channel();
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
            (writes, streams.0.open.load(SeqCst))
        });
        let (writes, open) = connection.await.expect("no panic");
        // The worker's periodic poll for I/O may split them once.
        assert!(writes.len() <= 2, "{writes:?}");
        assert_eq!((writes.iter().sum::<usize>(), open), (32, 0));
    }
}
