//! Everything that the program writes to stderr: log lines, panic messages and the final error.
//!
//! A write to stderr blocks for as long as its reader hangs. Only one dedicated thread writes there, so that neither a
//! failover nor an exit depends on the reader.
//!
//! Results go to stdout through [`print()`]. Every line on either stream passes [`line()`], so no caller has to clean
//! the text that it quotes.

mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bequest::monitor::Printable;
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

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
        let subscriber = subscriber.with_env_filter(filter).with_ansi(false);
        let events = |has_colors| Events { queue: Arc::clone(&self.0), has_colors };
        match format {
            LogFormat::Human => subscriber.with_writer(events(io::stderr().is_terminal())).init(),
            LogFormat::Json => subscriber.with_writer(events(false)).json().init(),
        }
    }

    /// Returns the counter of lines that were not written.
    pub(crate) fn dropped_lines(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.0.dropped)
    }

    /// Writes the reason why the process is about to exit, regardless of the filter.
    pub(crate) fn fail<'a>(self, lines: impl IntoIterator<Item = &'a str>) {
        self.0.push_last(String::from_iter(lines.into_iter().map(line)).as_bytes());
        self.0.drain(FAILURE_TIMEOUT);
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.0.drain(EXIT_TIMEOUT);
    }
}

/// The subscriber's output.
struct Events {
    queue: Arc<Queue>,
    has_colors: bool,
}

impl<'a> MakeWriter<'a> for Events {
    type Writer = Event<'a>;

    fn make_writer(&'a self) -> Event<'a> {
        Event { queue: &self.queue, colored: None }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> Event<'a> {
        Event { queue: &self.queue, colored: self.has_colors.then_some(*metadata.level()) }
    }
}

/// Takes one event in one call, so that it is kept or dropped whole.
struct Event<'a> {
    queue: &'a Queue,
    /// The level is colored here, because the subscriber's own escape sequences would look like those of a user.
    colored: Option<Level>,
}

impl Write for Event<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut text = line(&String::from_utf8_lossy(bytes.strip_suffix(b"\n").unwrap_or(bytes)));
        if let Some(level) = self.colored {
            let color = match level {
                Level::ERROR => 31,
                Level::WARN => 33,
                Level::INFO => 32,
                _ => 34,
            };
            text = text.replacen(level.as_str(), &format!("\x1b[{color}m{level}\x1b[0m"), 1);
        }
        self.queue.push(text.as_bytes());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns `text` as exactly one line.
fn line(text: &str) -> String {
    format!("{}\n", Printable(text))
}

/// Writes `text` as one line. It takes a single write, so that no log line lands inside it.
pub(crate) fn write_line(mut output: impl Write, text: &str) -> io::Result<()> {
    output.write_all(line(text).as_bytes())
}

/// Prints one line of a result to stdout. Unlike `println!`, it does not panic if the reader has left, as `head` does.
pub(crate) fn print(text: &str) {
    let _ = write_line(io::stdout(), text);
}

/// Like [`print()`], to stderr.
pub(crate) fn print_to_stderr(text: &str) {
    let _ = write_line(io::stderr(), text);
}

fn log_panic(queue: &Queue, panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    // The standard text has a line break between the location and the message.
    let panic = panic.to_string().replacen('\n', " ", 1);
    let mut message = line(&format!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>")));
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

    #[test]
    fn an_event_is_one_line_whose_only_escape_sequences_color_its_level() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let queue = Queue::start(file.reopen().expect("a file"), QUEUE_BYTES).expect("a thread");
        let subscriber = |has_colors| {
            tracing_subscriber::fmt().with_ansi(false).with_writer(Events { queue: Arc::clone(&queue), has_colors })
        };
        let text = "a\x1b[2J\nWARN b\u{9b}\u{202e}";
        let log = || tracing::info_span!("span", name = %text).in_scope(|| tracing::warn!(error = %text, "failed"));
        tracing::subscriber::with_default(subscriber(true).finish(), log);
        tracing::subscriber::with_default(subscriber(false).json().finish(), log);
        queue.drain(Duration::from_secs(60));

        let written = std::fs::read_to_string(file.path()).expect("the log");
        let [human, json] = Vec::from_iter(written.lines())[..] else { panic!("not two lines: {written:?}") };
        let (_, rest) = human.split_once("\x1b[33mWARN\x1b[0m").expect("a colored level");
        assert_eq!(rest.matches(r"a\u001b[2J\nWARN b\u009b\u202e").count(), 2, "{human:?}");
        assert!(json.is_ascii(), "{json:?}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(json).expect("JSON")["fields"]["error"], text);
    }

    #[tokio::test]
    async fn a_panic_is_logged_and_does_not_wait_for_a_blocked_stderr() {
        if let Ok(bytes) = std::env::var(PANIC_BYTES) {
            let _log = Log::start().expect("a thread");
            panic!("a\nb\x1b{}", "x".repeat(bytes.parse().expect("a number")));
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
            assert!(stderr.contains("panicked at") && stderr.contains(r": a\nb\u001bxxxxxxxxxx"), "{stderr:.200}");
        }
    }
}
