//! Asks open connections to reconnect, so that a proxy can send their clients to another node.
//!
//! On HTTP/1.1 the request is `Connection: close` on the next response. Closing an idle connection instead could cross
//! a request, which its client could not safely repeat.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::label::Label;
use crate::driver::sync::lock;

/// Time for a busy client to send its next request, and for the calls that cross a GOAWAY to arrive.
const LEAVING_TIME: Duration = Duration::from_millis(100);
/// The longest wait for the calls in flight. It is longer than a gateway waits.
const CALLS_TIME_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The open connections of a port, by number.
#[derive(Clone, Debug, Default)]
pub(super) struct Connections(Arc<Mutex<HashMap<u64, Entry>>>);

#[derive(Debug)]
struct Entry {
    from: IpAddr,
    /// It works once, so that repeated requests hold no memory.
    label: Option<Label>,
    signal: Arc<Signal>,
}

#[derive(Debug)]
struct Signal {
    is_asked: AtomicBool,
    is_http2: AtomicBool,
    go_away: Notify,
    calls: AtomicUsize,
}

/// A call counts as in flight until this is dropped.
pub(super) struct Call<'a>(&'a Signal);

/// One connection's entry, which is removed when this is dropped.
pub(super) struct Registration {
    connections: Connections,
    number: u64,
    signal: Arc<Signal>,
}

impl Connections {
    pub(super) fn register(&self, number: u64, from: IpAddr) -> Registration {
        let signal = Arc::new(Signal {
            is_asked: false.into(),
            is_http2: false.into(),
            go_away: Notify::new(),
            calls: 0.into(),
        });
        lock(&self.0).insert(number, Entry { from, label: None, signal: signal.clone() });
        Registration { connections: self.clone(), number, signal }
    }

    /// Asks every HTTP/1.1 connection to reconnect. It leaves HTTP/2 alone, because clients that are built on hyper
    /// fail the calls that cross a GOAWAY.
    pub(super) fn ask_http1(&self) {
        for entry in lock(&self.0).values() {
            entry.signal.is_asked.store(true, Ordering::Relaxed);
        }
    }

    /// Asks the connections that have `label` or are from `host` to reconnect. That includes HTTP/2, because their proxy
    /// is about to cut them. Returns once they have no call in flight, so that only idle connections and streams are
    /// left to cut.
    pub(super) async fn ask_proxied(&self, label: Option<Label>, host: Option<IpAddr>) {
        let mut asked = Vec::new();
        for entry in lock(&self.0).values_mut() {
            let has_label = entry.label.take_if(|own| Some(*own) == label).is_some();
            if has_label || Some(entry.from) == host {
                asked.push(entry.signal.clone());
            }
        }
        for signal in &asked {
            signal.is_asked.store(true, Ordering::Relaxed);
            if signal.is_http2.load(Ordering::Relaxed) {
                signal.go_away.notify_one();
            }
        }
        let deadline = Instant::now() + CALLS_TIME_MAX;
        sleep(LEAVING_TIME).await;
        while asked.iter().any(|signal| signal.calls.load(Ordering::Relaxed) > 0) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Registration {
    pub(super) fn set_label(&self, label: Label) {
        if let Some(entry) = lock(&self.connections.0).get_mut(&self.number) {
            entry.label = Some(label);
        }
    }

    pub(super) fn record_http2(&self) {
        self.signal.is_http2.store(true, Ordering::Relaxed);
    }

    pub(super) fn begin_call(&self) -> Call<'_> {
        self.signal.calls.fetch_add(1, Ordering::Relaxed);
        Call(&self.signal)
    }

    pub(super) fn is_asked(&self) -> bool {
        self.signal.is_asked.load(Ordering::Relaxed)
    }

    /// Completes when the connection must send a GOAWAY.
    pub(super) async fn go_away(&self) {
        self.signal.go_away.notified().await;
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.0.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.connections.0).remove(&self.number);
    }
}
