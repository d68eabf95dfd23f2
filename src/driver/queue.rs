//! Queues between the node's threads, whose receivers sleep as soon as the queue is empty.
//!
//! crossbeam's blocking calls yield the processor a dozen times before they sleep. With several threads that exchange
//! small jobs, on a few cores that they share with ZooKeeper, that costs more than the jobs themselves.

use std::sync::atomic::{
    AtomicUsize,
    Ordering::{Relaxed, SeqCst},
    fence,
};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use crossbeam_channel::{RecvError, SendError, TryRecvError};

/// Creates an unbounded queue. Its senders must limit what they have in flight.
pub(crate) fn queue<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = crossbeam_channel::unbounded();
    let sleepers = Arc::<Sleepers>::default();
    (Sender { queue: sender, end: End(sleepers.clone()) }, Receiver { queue: receiver, sleepers })
}

/// The sending end of a queue. Clones share the queue.
pub(crate) struct Sender<T> {
    // The drop order matters: a receiver that `end` wakes must find the channel disconnected.
    queue: crossbeam_channel::Sender<T>,
    end: End,
}

/// The receiving end of a queue. Clones share the queue, and each item goes to one of them.
pub(crate) struct Receiver<T> {
    queue: crossbeam_channel::Receiver<T>,
    sleepers: Arc<Sleepers>,
}

/// Wakes all receivers when its sender is dropped.
struct End(Arc<Sleepers>);

/// The receivers that wait on an empty queue.
#[derive(Default)]
struct Sleepers {
    /// The number of such receivers.
    count: Mutex<usize>,
    /// An upper bound on those that have not been notified since they last checked the queue. Written only under the
    /// lock.
    unnotified: AtomicUsize,
    wakeup: Condvar,
}

impl<T> Sender<T> {
    /// Sends an item, or returns it if no receiver is left.
    pub(crate) fn send(&self, item: T) -> Result<(), SendError<T>> {
        self.queue.send(item)?;
        self.end.0.wake_one();
        Ok(())
    }
}

impl<T> Receiver<T> {
    /// Takes an item without blocking.
    pub(crate) fn try_recv(&self) -> Result<T, TryRecvError> {
        self.queue.try_recv()
    }

    /// Blocks until an item arrives, or no sender is left.
    pub(crate) fn recv(&self) -> Result<T, RecvError> {
        if let Ok(item) = self.try_recv() {
            return Ok(item);
        }
        let sleepers = &self.sleepers;
        let mut count = sleepers.lock();
        *count += 1;
        let result = loop {
            sleepers.unnotified.store((sleepers.unnotified.load(Relaxed) + 1).min(*count), Relaxed);
            // Either the sender sees this store, or the `try_recv` below sees its item.
            fence(SeqCst);
            match self.queue.try_recv() {
                Ok(item) => break Ok(item),
                Err(TryRecvError::Disconnected) => break Err(RecvError),
                Err(TryRecvError::Empty) => {}
            }
            count = sleepers.wakeup.wait(count).unwrap_or_else(PoisonError::into_inner);
        };
        *count -= 1;
        sleepers.unnotified.store(sleepers.unnotified.load(Relaxed).min(*count), Relaxed);
        result
    }
}

impl Sleepers {
    fn lock(&self) -> MutexGuard<'_, usize> {
        self.count.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes one receiver, unless all have already been notified.
    fn wake_one(&self) {
        fence(SeqCst);
        if self.unnotified.load(Relaxed) == 0 {
            return;
        }
        // A receiver holds the lock until it sleeps, so it cannot miss this notification.
        let count = self.lock();
        let unnotified = self.unnotified.load(Relaxed);
        if unnotified > 0 {
            self.unnotified.store(unnotified - 1, Relaxed);
            // Unlock first, or the receiver would wake only to wait for the lock.
            drop(count);
            self.wakeup.notify_one();
        }
    }
}

impl Drop for End {
    fn drop(&mut self) {
        // If this was the last sender, the receivers must notice the disconnection.
        let _count = self.0.lock();
        self.0.wakeup.notify_all();
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { queue: self.queue.clone(), end: End(self.end.0.clone()) }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { queue: self.queue.clone(), sleepers: self.sleepers.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_item_is_received_once_with_several_receivers() {
        const EACH: u64 = 20_000;
        let (sender, receiver) = queue();
        let takers: Vec<_> = (0..3)
            .map(|_| {
                let receiver = receiver.clone();
                std::thread::spawn(move || std::iter::from_fn(|| receiver.recv().ok()).sum::<u64>())
            })
            .collect();
        let givers: Vec<_> = (0..2)
            .map(|_| {
                let sender = sender.clone();
                std::thread::spawn(move || (1..=EACH).for_each(|number| sender.send(number).expect("they take")))
            })
            .collect();
        for giver in givers {
            giver.join().expect("no panic");
        }
        drop(sender);
        let taken: u64 = takers.into_iter().map(|taker| taker.join().expect("no panic")).sum();
        assert_eq!(taken, EACH * (EACH + 1));
    }

    #[test]
    fn a_single_item_always_wakes_its_receiver() {
        let (ask, asked) = queue();
        let (answer, answered) = queue();
        let other = std::thread::spawn(move || {
            while let Ok(number) = asked.recv() {
                answer.send(number).expect("it waits");
            }
        });
        for number in 0..20_000 {
            ask.send(number).expect("it takes");
            assert_eq!(answered.recv(), Ok(number));
        }
        drop(ask);
        other.join().expect("no panic");
        assert_eq!(answered.recv(), Err(RecvError));
    }

    #[test]
    fn a_wait_ends_with_the_last_sender() {
        let (sender, receiver) = queue::<()>();
        let waits = std::thread::spawn(move || receiver.recv());
        drop(sender.clone());
        drop(sender);
        assert_eq!(waits.join().expect("no panic"), Err(RecvError));
    }
}
