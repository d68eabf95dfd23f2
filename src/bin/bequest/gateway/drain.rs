//! Ends the clients' connections when the gateway stops.
//!
//! Only a node knows where a response ends, so the gateway asks the nodes to end its connections. For an idle
//! connection, an older node or a service's own port, it falls back on silence.

use std::time::Duration;

use futures::future::join_all;
use tokio::sync::{watch, RwLock, RwLockReadGuard};
use tokio::time::{sleep_until, timeout, timeout_at, Instant};

use super::poll::Poller;

/// During a restart, new connections wait for this long at most.
const TIME_MAX: Duration = Duration::from_secs(2);
/// A connection that has been answered counts as idle after this silence.
const IDLE_SILENCE: Duration = Duration::from_millis(500);
/// How long the request to the nodes waits for the connections that are being dialled.
const DIAL_WAIT: Duration = Duration::from_millis(100);
/// Time for the connections to be reset after [`TIME_MAX`].
const RESET_TIME: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Drain {
    /// When the drain began. Each connection holds a receiver.
    began: watch::Sender<Option<Instant>>,
    /// Each connection holds a read lock until it has reached a node.
    dials: RwLock<()>,
}

/// The drain waits until this is dropped.
pub(super) struct Open(watch::Receiver<Option<Instant>>);

/// The last traffic of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Traffic {
    /// One side does not take its bytes yet.
    Copying,
    FromClient(Instant),
    FromNode(Instant),
}

impl Drain {
    pub(super) fn open(&self) -> Open {
        Open(self.began.subscribe())
    }

    pub(super) async fn dialling(&self) -> RwLockReadGuard<'_, ()> {
        self.dials.read().await
    }

    /// Returns when all connections have ended.
    pub(super) async fn run(&self, nodes: Vec<Poller>) {
        let began = Instant::now();
        self.began.send_replace(Some(began));
        let ask = async {
            drop(timeout(DIAL_WAIT, self.dials.write()).await);
            join_all(nodes.into_iter().map(Poller::ask_to_reconnect)).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            _ = timeout_at(began + TIME_MAX + RESET_TIME, self.began.closed()) => {}
            () = ask => {}
        }
    }
}

impl Open {
    /// Waits until the drain must close the connection. Returns whether that is idle, or else has run out of time.
    pub(super) async fn closing(&mut self, traffic: impl Fn() -> Traffic) -> bool {
        let began = self.0.wait_for(Option::is_some).await.ok().and_then(|began| *began);
        let deadline = began.unwrap_or_else(Instant::now) + TIME_MAX;
        loop {
            let now = Instant::now();
            let idle_at = traffic().idle_at(now);
            if idle_at <= now || deadline <= now {
                return idle_at <= now;
            }
            sleep_until(idle_at.min(deadline).min(now + IDLE_SILENCE)).await;
        }
    }
}

impl Traffic {
    /// When the connection counts as idle, if nothing else passes.
    fn idle_at(self, now: Instant) -> Instant {
        match self {
            Self::Copying => now + IDLE_SILENCE,
            // In some protocols the client sends the last bytes of an exchange.
            Self::FromClient(at) => at + TIME_MAX * 2,
            Self::FromNode(at) => at + IDLE_SILENCE,
        }
    }
}
