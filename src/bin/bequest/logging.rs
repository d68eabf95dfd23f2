//! Everything that the program writes to stderr: log lines, panic messages and the final error.
//!
//! A write to stderr blocks for as long as its reader hangs. Only one dedicated thread writes there, so that neither a
//! failover nor an exit depends on the reader.

mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::atomic::AtomicU64;
use std::sync::Arc;
use std::time::Duration;

use tracing_subscriber::EnvFilter;

use crate::options::LogFormat;
use queue::Queue;

/// The capacity of the queue, which is several thousand lines.
const QUEUE_BYTES: usize = 1 << 20;
/// How long an exit waits for queued lines. It is short enough that a graceful shutdown takes at most seven seconds.
const EXIT_TIMEOUT: Duration = Duration::from_millis(400);
/// How long an exit after a failure waits for queued lines. The reason for the failure is worth a longer wait.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(2);
const PANIC_TIMEOUT: Duration = Duration::from_millis(100);

/// The process's log. Dropping it waits briefly for queued lines.
pub(crate) struct Log(Arc<Queue>);

impl Log {
    /// Starts the writer thread and routes panic messages to it.
    pub(crate) fn start() -> io::Result<Self> {
        let queue = Queue::start(io::stderr(), QUEUE_BYTES)?;
        let panics = Arc::clone(&queue);
        std::panic::set_hook(Box::new(move |panic| log_panic(&panics, panic)));
        Ok(Self(queue))
    }

    /// Routes `tracing` events to this log.
    pub(crate) fn subscribe(&self, filter: EnvFilter, format: LogFormat) {
        // Turn the subscriber's own errors off, because it would print them directly to stderr.
        let subscriber = tracing_subscriber::fmt().log_internal_errors(false);
        let subscriber = subscriber.with_env_filter(filter).with_writer(Arc::clone(&self.0));
        match format {
            LogFormat::Human => subscriber.with_ansi(io::stderr().is_terminal()).init(),
            LogFormat::Json => subscriber.json().init(),
        }
    }

    /// Returns the counter of lines that were not written.
    pub(crate) fn dropped_lines(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.0.dropped)
    }

    /// Writes the reason why the process is about to exit, regardless of the filter.
    pub(crate) fn fail(self, message: &str) {
        self.0.push_last(format!("{}\n", message.trim_end()).as_bytes());
        self.0.drain(FAILURE_TIMEOUT);
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.0.drain(EXIT_TIMEOUT);
    }
}

/// Prints a result to stdout. Unlike `println!`, it does not panic if the reader has left, as `head` does.
pub(crate) fn print(text: &str) {
    let _ = writeln!(io::stdout(), "{text}");
}

/// Like [`print()`], to stderr.
pub(crate) fn print_progress(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

fn log_panic(queue: &Queue, panic: &PanicHookInfo<'_>) {
    let mut message = format!("thread '{}' {panic}\n", std::thread::current().name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        message += &backtrace.to_string();
    }
    // The process may abort next, so wait for the message, unless the writer is already behind.
    let was_drained = queue.is_drained();
    queue.push(message.as_bytes());
    if was_drained {
        queue.drain(PANIC_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use super::*;

    /// The test runs itself as a child process, which panics with a message of this many bytes.
    const PANIC_BYTES: &str = "LOG_TEST_PANIC_BYTES";

    #[tokio::test]
    async fn a_panic_is_logged_and_does_not_wait_for_a_blocked_stderr() {
        if let Ok(bytes) = std::env::var(PANIC_BYTES) {
            let _log = Log::start().expect("a thread");
            panic!("{}", "x".repeat(bytes.parse().expect("a number")));
        }
        // Nobody reads the pipe before the exit, and the second message does not fit in it.
        for bytes in [10, QUEUE_BYTES / 2] {
            let mut command = tokio::process::Command::new(std::env::current_exe().expect("the test's path"));
            command.args(["a_panic_is_logged", "--nocapture"]).env(PANIC_BYTES, bytes.to_string());
            let mut child =
                command.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn().expect("a child");
            let status = tokio::time::timeout(Duration::from_secs(60), child.wait()).await.expect("the child exits");
            assert_eq!(status.expect("an exit status").code(), Some(101));
            let stderr = child.wait_with_output().await.expect("the output").stderr;
            let stderr = String::from_utf8_lossy(&stderr);
            assert!(stderr.contains("panicked at") && stderr.contains("xxxxxxxxxx"), "{stderr:.200}");
        }
    }
}
