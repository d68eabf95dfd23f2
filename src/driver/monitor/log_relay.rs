//! Keeps a blocking `tracing` subscriber from blocking the node's threads, and users' text from acting on its output.
//!
//! A subscriber runs on the thread that logs, so a full stderr pipe would stop Raft. The node's threads therefore get a
//! thread-local subscriber that copies events, including those of dependencies, to a bounded queue. One thread per
//! process passes them to the global subscriber. Events that do not fit are dropped and counted. Spans are not relayed.
//!
//! Every text in a copy is [`Printable`], because the subscriber may write it as it is.

use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender};
use tracing::field::{Field, Value, Visit, display};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::{Interest, NoSubscriber};
use tracing::{Dispatch, Event, Metadata, Subscriber, dispatcher, span};

use crate::ops::monitor::printable::Printable;

const QUEUE_EVENTS_MAX: usize = 4096;
const FIELDS_MAX: usize = 32;
const FLUSH_TIMEOUT: Duration = Duration::from_millis(250);

static RELAY: OnceLock<Dispatch> = OnceLock::new();

/// Relays the events of the current thread for the rest of its life. Call it only on threads that the node owns.
///
/// Does nothing without a global subscriber, because any subscriber would disable the fallback of `tracing` to `log`.
pub(crate) fn install() {
    let relay = RELAY.get().or_else(|| {
        let global = Dispatch::default();
        if global.is::<NoSubscriber>() {
            return None;
        }
        let relay = Relay::start(global).ok()?;
        Some(RELAY.get_or_init(|| Dispatch::new(relay)))
    });
    if let Some(relay) = relay {
        // Dropping the guard would uninstall the relay.
        std::mem::forget(dispatcher::set_default(relay));
    }
}

/// Waits briefly for queued events to be delivered, so that a process that exits next has logged the cause.
pub(crate) fn flush() {
    if let Some(relay) = RELAY.get().and_then(Dispatch::downcast_ref::<Relay>) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let (done, flushed) = crossbeam_channel::bounded(0);
        if relay.queue.send_deadline(Message::Flush(done), deadline).is_ok() {
            let _ = flushed.recv_deadline(deadline);
        }
    }
}

enum Message {
    Event(OwnedEvent),
    /// Acknowledged by dropping the sender.
    Flush(Sender<()>),
}

struct Relay {
    target: Dispatch,
    queue: Sender<Message>,
    dropped: Arc<AtomicU64>,
}

impl Relay {
    fn start(target: Dispatch) -> std::io::Result<Self> {
        let (queue, messages) = crossbeam_channel::bounded(QUEUE_EVENTS_MAX);
        let relay = Self { target: target.clone(), queue, dropped: Arc::default() };
        let dropped = relay.dropped.clone();
        let thread = std::thread::Builder::new().name("bequest-tracing".into());
        thread.spawn(move || dispatcher::with_default(&target, || deliver(&messages, &target, &dropped)))?;
        Ok(relay)
    }
}

fn deliver(messages: &Receiver<Message>, target: &Dispatch, dropped: &AtomicU64) {
    for message in messages {
        // A subscriber that panics on one event must not end logging for every node.
        let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            match message {
                Message::Event(event) => event.dispatch(target),
                Message::Flush(done) => drop(done),
            }
            let count = dropped.swap(0, Ordering::Relaxed);
            if count > 0 {
                tracing::warn!(count, "dropped log events because the subscriber is too slow");
            }
        }));
    }
}

impl Subscriber for Relay {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        self.target.register_callsite(metadata)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        // The process-wide level is the maximum over all subscribers. This leaves it to the target.
        Some(LevelFilter::OFF)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        !metadata.is_span() && self.target.enabled(metadata)
    }

    fn event(&self, event: &Event<'_>) {
        let mut owned = OwnedEvent { metadata: event.metadata(), fields: Vec::new() };
        event.record(&mut owned);
        if self.queue.try_send(Message::Event(owned)).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

/// An event that can cross threads. Numbers, booleans and strings keep their types.
struct OwnedEvent {
    metadata: &'static Metadata<'static>,
    fields: Vec<(Field, Box<dyn Value + Send>)>,
}

impl OwnedEvent {
    fn push(&mut self, field: &Field, value: impl Value + Send + 'static) {
        self.fields.push((field.clone(), Box::new(value)));
    }

    fn dispatch(&self, target: &Dispatch) {
        let Some((first, _)) = self.fields.first() else { return };
        // A value set has a fixed length. Slots without a value are skipped.
        let mut values: [(&Field, Option<&dyn Value>); FIELDS_MAX] = [(first, None); FIELDS_MAX];
        for (slot, (field, value)) in values.iter_mut().zip(&self.fields) {
            *slot = (field, Some(value.as_ref()));
        }
        // Per-layer filters keep their decision in a thread-local, so they must run again on this thread.
        if target.enabled(self.metadata) {
            target.event(&Event::new(self.metadata, &self.metadata.fields().value_set(&values)));
        }
    }
}

impl Visit for OwnedEvent {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.push(field, display(Printable(format_args!("{value:?}")).to_string()));
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        self.push(field, Printable(value).to_string());
    }
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, value);
    }
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, value);
    }
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, value);
    }
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field, value);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    /// Blocks until the test receives each line.
    struct Lines(Sender<String>);

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            let _ = self.0.send(String::from_utf8_lossy(bytes).into_owned());
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn no_field_can_forge_a_line_or_command_a_terminal() {
        let (sender, lines) = crossbeam_channel::unbounded();
        let target = tracing_subscriber::fmt().with_ansi(false).with_writer(move || Lines(sender.clone())).finish();
        let relay = Relay::start(Dispatch::new(target)).expect("a thread");
        let text = "a\x1b[2J\nINFO b\u{9b}\u{202e}";
        let error = std::io::Error::other(text);
        let source: &dyn std::error::Error = &error;
        tracing::subscriber::with_default(relay, || tracing::info!(text, %error, source, "{text}"));
        let line = lines.recv().expect("a line");
        assert_eq!(line.matches(r"a\u001b[2J\nINFO b\u009b\u202e").count(), 3, "{line}");
        assert_eq!(Printable(line.trim_end()).to_string(), line.trim_end());
    }

    #[test]
    fn every_event_is_delivered_intact_or_counted_as_dropped() {
        const EVENTS: usize = 2 * QUEUE_EVENTS_MAX;
        let (sender, lines) = crossbeam_channel::bounded(0);
        let target = tracing_subscriber::fmt().json().with_writer(move || Lines(sender.clone())).finish();
        let relay = Relay::start(Dispatch::new(target)).expect("a thread");
        tracing::subscriber::with_default(relay, || {
            tracing::debug!("filtered out");
            for _ in 0..EVENTS {
                tracing::info!(term = 5, group = "g", ok = true, ids = ?[1], "became leader");
            }
        });
        let expected = r#"{"message":"became leader","term":5,"group":"g","ok":true,"ids":"[1]"}"#;
        let (delivered, other): (Vec<_>, Vec<_>) = lines.iter().partition(|line| line.contains(expected));
        assert_eq!(other.len(), 1, "{:?}", other.first());
        assert!(other[0].contains(&format!(r#""count":{}}}"#, EVENTS - delivered.len())), "{other:?}");
    }
}
