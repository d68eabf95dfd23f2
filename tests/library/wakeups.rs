//! Writes must not wake the callers that wait for something else, because a service may have thousands of them.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Wake, Waker};

use bequest::Typed;
use bequest::testkit::Cluster;
use futures::FutureExt;
use tokio::time::timeout;

use crate::TestResult;
use crate::sum::Sum;
use crate::wait::{TIMEOUT, eventually, require};

#[derive(Default)]
struct Wakeups(AtomicUsize);

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, SeqCst);
    }
}

struct Waiter<'a> {
    future: Pin<Box<dyn Future<Output = ()> + 'a>>,
    wakeups: Arc<Wakeups>,
}

impl<'a> Waiter<'a> {
    fn new(future: impl Future + 'a) -> Self {
        Self { future: Box::pin(future.map(drop)), wakeups: Arc::default() }
    }

    /// Polls the future, and returns how often it has been woken.
    fn poll(&mut self) -> usize {
        let waker = Waker::from(self.wakeups.clone());
        assert!(self.future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        self.wakeups.0.load(SeqCst)
    }
}

#[tokio::test]
async fn writes_do_not_wake_callers_that_wait_for_an_end_or_a_leadership() -> TestResult {
    const WRITES: usize = 10;
    let mut cluster = Cluster::builder(|_, _| Typed::new(Sum::default())).start().await?;
    let leader = cluster.leader().await?;
    let writer = cluster.typed_client(leader)?;
    let leadership = writer.client().election().leadership().await?;
    let standby = cluster.client(3 - leader)?.election();
    let mut waiters = [Waiter::new(writer.ended()), Waiter::new(leadership.lost()), Waiter::new(standby.leadership())];

    for _ in 0..WRITES {
        for waiter in &mut waiters {
            waiter.poll();
        }
        let index = writer.propose(1).await?.index;
        eventually("the status", async || require(writer.status().applied_index, |applied| *applied >= index)).await;
    }
    // The news of the election may still have been under way.
    let wakeups = waiters.each_mut().map(Waiter::poll);
    assert!(wakeups.iter().all(|count| *count <= 2), "{wakeups:?} for {WRITES} writes");

    cluster.kill(leader).await;
    for (waiter, before) in waiters.into_iter().zip(wakeups) {
        eventually("a wake-up", async || require(waiter.wakeups.0.load(SeqCst), |count| *count > before)).await;
        timeout(TIMEOUT, waiter.future).await?;
    }
    Ok(())
}
