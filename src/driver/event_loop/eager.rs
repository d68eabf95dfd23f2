//! Re-polls a future that was woken during its own poll, skipping the reactor's system calls.
//!
//! On the core's thread, one event causes the next: a response from ZooKeeper causes a turn of the core, and that
//! causes a request. Between them the executor would check all sockets and timers, with five system calls that mostly
//! find nothing.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering::SeqCst};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

/// The maximum number of consecutive polls. Under constant load, the second one ends a turn of the core (`raft.rs`).
const POLLS_MAX: usize = 2;

/// A future that is polled again at once if it was woken during its poll.
pub(crate) struct Eager<F> {
    future: Pin<Box<F>>,
    inner: Arc<InnerWaker>,
    waker: Waker,
}

/// The waker of the inner future, which records wake-ups.
#[derive(Default)]
struct InnerWaker {
    state: AtomicU8,
    /// The executor's waker.
    outer: Mutex<Option<Waker>>,
}

/// No poll is running, so a wake-up must be passed on to the executor.
const IDLE: u8 = 0;
const POLLING: u8 = 1;
/// Woken, and not polled since.
const WOKEN: u8 = 2;

impl<F: Future> Eager<F> {
    pub(crate) fn new(future: F) -> Self {
        let inner = Arc::<InnerWaker>::default();
        let waker = inner.clone().into();
        Self { future: Box::pin(future), inner, waker }
    }
}

impl<F: Future> Future for Eager<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { future, inner, waker } = &mut *self;
        inner.set_outer(cx.waker());
        for _ in 0..POLLS_MAX {
            inner.state.swap(POLLING, SeqCst);
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(waker)) {
                return Poll::Ready(output);
            }
            if inner.state.compare_exchange(POLLING, IDLE, SeqCst, SeqCst).is_ok() {
                return Poll::Pending;
            }
        }
        // The state stays at woken, so further wake-ups do not disturb the executor before its next poll.
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl InnerWaker {
    fn set_outer(&self, waker: &Waker) {
        let mut outer = self.outer.lock().unwrap_or_else(PoisonError::into_inner);
        if !outer.as_ref().is_some_and(|outer| outer.will_wake(waker)) {
            *outer = Some(waker.clone());
        }
    }
}

impl Wake for InnerWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, SeqCst) == IDLE
            && let Some(outer) = &*self.outer.lock().unwrap_or_else(PoisonError::into_inner)
        {
            outer.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Calls(AtomicUsize);

    impl Wake for Calls {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, SeqCst);
        }
    }

    /// Polls a future that wakes itself this many times. Returns the numbers of its polls and of the executor's
    /// wake-ups.
    fn polled(self_wakes: usize) -> (usize, usize) {
        let mut polls = 0;
        let calls = Arc::<Calls>::default();
        let future = std::future::poll_fn(|cx| {
            polls += 1;
            if polls <= self_wakes {
                cx.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        });
        let mut eager = Eager::new(future);
        assert!(Pin::new(&mut eager).poll(&mut Context::from_waker(&calls.clone().into())).is_pending());
        drop(eager);
        (polls, calls.0.load(SeqCst))
    }

    #[test]
    fn a_future_that_wakes_itself_is_polled_again_up_to_a_limit() {
        assert_eq!(polled(0), (1, 0));
        assert_eq!(polled(1), (2, 0));
        assert_eq!(polled(9), (POLLS_MAX, 1));
    }

    #[test]
    fn no_wake_up_from_another_thread_is_lost() {
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        let other =
            std::thread::spawn(move || (0..100_000).for_each(|number| sender.send(number).expect("it is read")));
        let sum = async_io::block_on(Eager::new(async {
            let mut sum = 0_u64;
            while let Some(number) = receiver.recv().await {
                sum += number;
            }
            sum
        }));
        other.join().expect("no panic");
        assert_eq!(sum, 4_999_950_000);
    }
}
