//! A bounded queue of log lines, and the thread that writes them.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Lines waiting for an output that may block. No lock is held during a write, so producers never wait for one.
pub(super) struct Queue {
    pending: Mutex<Pending>,
    capacity_bytes: usize,
    filled: Condvar,
    drained: Condvar,
    /// Lines that did not fit, or whose write failed.
    pub(super) dropped: Arc<AtomicU64>,
}

#[derive(Default)]
struct Pending {
    lines: VecDeque<Vec<u8>>,
    /// Includes the line that is being written.
    bytes: usize,
}

impl Queue {
    /// Starts the writer thread, which runs until the process exits.
    pub(super) fn start(output: impl Write + Send + 'static, capacity_bytes: usize) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self {
            pending: Mutex::default(),
            capacity_bytes,
            filled: Condvar::new(),
            drained: Condvar::new(),
            dropped: Arc::default(),
        });
        let writer = Arc::clone(&queue);
        std::thread::Builder::new().name("log".to_owned()).spawn(move || writer.write_to(output))?;
        Ok(queue)
    }

    /// Queues a line, or drops and counts it if the queue is full.
    pub(super) fn push(&self, line: &[u8]) {
        self.push_within(line, self.capacity_bytes);
    }

    /// Queues the last line of the process, even if the queue is full.
    pub(super) fn push_last(&self, line: &[u8]) {
        self.push_within(line, usize::MAX);
    }

    pub(super) fn is_drained(&self) -> bool {
        self.lock().bytes == 0
    }

    /// Waits until every line is written, or until the timeout.
    pub(super) fn drain(&self, timeout: Duration) {
        drop(self.drained.wait_timeout_while(self.lock(), timeout, |pending| pending.bytes > 0));
    }

    fn push_within(&self, line: &[u8], capacity_bytes: usize) {
        let mut pending = self.lock();
        if pending.bytes + line.len() > capacity_bytes {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        pending.bytes += line.len();
        pending.lines.push_back(line.to_vec());
        self.filled.notify_one();
    }

    fn write_to(&self, mut output: impl Write) {
        let mut reported = 0;
        loop {
            let line = self.pop();
            if output.write_all(&line).is_err() {
                self.dropped.fetch_add(1, Ordering::Relaxed);
            } else if self.lock().lines.is_empty() {
                // The output works and has caught up, so the notice will not be dropped itself.
                let total = self.dropped.load(Ordering::Relaxed);
                if total > reported {
                    tracing::warn!(count = total - reported, total, "dropped log lines: stderr was blocked or failing");
                    reported = total;
                }
            }
            let mut pending = self.lock();
            pending.bytes -= line.len();
            if pending.bytes == 0 {
                self.drained.notify_all();
            }
        }
    }

    fn pop(&self) -> Vec<u8> {
        let pending = self.filled.wait_while(self.lock(), |pending| pending.lines.is_empty());
        pending.unwrap_or_else(PoisonError::into_inner).lines.pop_front().unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{SyncSender, sync_channel};

    use super::*;

    /// Blocks each write until the test receives it.
    struct Rendezvous(SyncSender<Vec<u8>>);

    impl Write for Rendezvous {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.0.send(line.to_vec()).map(|()| line.len()).map_err(io::Error::other)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_blocked_output_drops_whole_lines_and_keeps_the_last_one() {
        let (sender, written) = sync_channel(0);
        let queue = Queue::start(Rendezvous(sender), 6).expect("a thread");
        for line in ["one", "two", "three", "4"] {
            queue.push(line.as_bytes());
        }
        queue.push_last(b"exit");
        queue.drain(Duration::from_millis(10));
        assert!(!queue.is_drained());
        assert_eq!(written.iter().take(3).collect::<Vec<_>>().concat(), b"onetwoexit");

        queue.drain(Duration::from_secs(60));
        queue.push(b"again");
        assert_eq!(written.recv().expect("a line"), b"again");
        assert_eq!(queue.dropped.load(Ordering::Relaxed), 2);
    }
}
