//! Ends the clients' connections when the gateway stops.
//!
//! Only a node can tell a call in flight from a watch or an idle connection. The gateway therefore asks each node to end
//! its connections, and the node answers once their calls are complete. The gateway then closes what is left. It
//! names the connections by the label that it has sent on each, which needs no write access.
//!
//! A service's own port is not asked. A connection whose client has sent the last
//! bytes therefore stays open for its response in any case.

use std::time::Duration;

use futures::future::join_all;
use tokio::sync::{RwLock, RwLockReadGuard, watch};
use tokio::time::{Instant, sleep, timeout};

use super::poll::Poller;

/// The longest time that a drain takes. During a restart, new connections wait until it has ended.
const TIME_MAX: Duration = Duration::from_secs(2);
/// How long the request to the nodes waits for the connections that are being dialled.
const DIAL_WAIT: Duration = Duration::from_millis(100);
/// How long the drain waits after a node's answer. That answer has its own connection, so the last responses to clients
/// can arrive after it.
const RESPONSE_TIME: Duration = Duration::from_millis(50);
/// Time for the connections to be reset after [`TIME_MAX`].
const RESET_TIME: Duration = Duration::from_millis(100);
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Drain {
    /// The stage of each node's connections. Each connection holds a receiver.
    stages: watch::Sender<Vec<Stage>>,
    /// Each connection holds a read lock until it has reached a node.
    dials: RwLock<()>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Serving,
    /// The node has no more calls in flight, or cannot tell.
    Answered,
    OutOfTime,
}

/// A guard that each open connection holds. The drain waits until all guards are dropped.
pub(super) struct Open {
    stages: watch::Receiver<Vec<Stage>>,
}

/// The last traffic of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Traffic {
    /// One side does not take its bytes yet.
    Copying,
    FromClient(Instant),
    /// The node has sent the last bytes, or nobody has sent any.
    Answered,
}

impl Drain {
    pub(super) fn new(nodes: usize) -> Self {
        Self { stages: watch::Sender::new(vec![Stage::Serving; nodes]), dials: RwLock::default() }
    }

    pub(super) fn open(&self) -> Open {
        Open { stages: self.stages.subscribe() }
    }

    pub(super) async fn dialling(&self) -> RwLockReadGuard<'_, ()> {
        self.dials.read().await
    }

    /// Returns when all connections have ended.
    pub(super) async fn run(&self, nodes: Vec<Poller>) {
        let ask = async |(node, poller): (usize, Poller)| {
            poller.ask_to_reconnect().await;
            sleep(RESPONSE_TIME).await;
            self.stages.send_modify(|stages| stages[node] = Stage::Answered);
        };
        let ask_all = async {
            drop(timeout(DIAL_WAIT, self.dials.write()).await);
            join_all(nodes.into_iter().enumerate().map(ask)).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = self.stages.closed() => return,
            _ = timeout(TIME_MAX, ask_all) => {}
        }
        self.stages.send_modify(|stages| stages.fill(Stage::OutOfTime));
        let _ = timeout(RESET_TIME, self.stages.closed()).await;
    }
}

impl Open {
    /// Waits until the drain must close this connection to `node`. Returns true if the connection is idle, and false if
    /// the drain has run out of time.
    pub(super) async fn closing(&mut self, node: usize, traffic: impl Fn() -> Traffic) -> bool {
        drop(self.stages.wait_for(|stages| stages[node] != Stage::Serving).await);
        while self.stages.borrow()[node] == Stage::Answered {
            if !traffic().is_busy() {
                return true;
            }
            sleep(CHECK_INTERVAL).await;
        }
        false
    }
}

impl Traffic {
    fn is_busy(self) -> bool {
        match self {
            Self::Copying => true,
            // In some protocols the client sends the last bytes of an exchange.
            Self::FromClient(at) => at.elapsed() < TIME_MAX * 2,
            Self::Answered => false,
        }
    }
}
