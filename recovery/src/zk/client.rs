//! The [`Keeper`] for a real ZooKeeper ensemble, built on `zookeeper-client`.
//!
//! Every submitted request gets exactly one outcome, even if the session, the library or the runtime fails. A request
//! is reported as refused only if a server refused this attempt or it was never sent. Retries are left to the caller.
//!
//! The client chooses a server, and replaces its session if that server fails. It connects through a relay in the same
//! process, so the host needs a loopback interface. The relay adds TLS and SASL, as configured in [`Security`].
//!
//! `zookeeper-client` does not set `TCP_NODELAY`, so a small request may wait for the reply to the previous one.

// A request passes through these modules:
// 1. `ticket` admits it and guarantees its single outcome.
// 2. `connection` queues it until a session has room. It replaces a session that cannot reconnect promptly, because the
//    library's own backoff grows without bound. `search`, `watchdog`, `survey` and `reconfig` choose the server.
// 3. `session` tracks it while in flight, and `request` translates it for the library.
// 4. `relay` sends its creates as plain `Create`, which every server version applies.

pub mod acl;
mod config;
mod connect;
mod connection;
mod credentials;
mod diagnostics;
mod kerberos;
mod learned;
mod log_limit;
mod names;
mod new_acl;
mod reconfig;
mod refusals;
mod relay;
mod request;
mod search;
mod secure;
mod security;
mod session;
mod siblings;
mod survey;
mod ticket;
mod transport;
mod watchdog;
mod watches;

use crate::zk::keeper::{Keeper, KeeperEvent, Request, RequestId, Urgency};
use connection::Connection;
use std::future::Future;
use std::sync::Arc;
use ticket::{Dispatcher, Submission};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

pub use config::Config;
pub use credentials::Identities;
pub use kerberos::KerberosError;
pub use relay::accepts_request;
pub use request::{FRAME_BYTES_MAX, frame_bytes};
pub use secure::{SecureError, Secured, secure};
pub use security::{Security, uses_sasl_password};
pub use transport::four_letter_word;

/// A client of a ZooKeeper ensemble. Send requests with [`Keeper::submit`].
///
/// Dropping the client ends its session. Requests that are still in flight then have an unknown outcome.
#[derive(Debug)]
pub struct ZooKeeper {
    dispatcher: Arc<Dispatcher>,
    submissions: mpsc::UnboundedSender<Submission>,
    // Carries no message. The channel closes when the session has ended.
    ended: oneshot::Receiver<()>,
}

impl ZooKeeper {
    /// Starts a client on `runtime`. It connects in the background, and keeps reconnecting until it is dropped.
    ///
    /// `sink` receives every event, one at a time, on a thread of the runtime. It must not block. The events of one
    /// session arrive in order. Outcomes arrive in the order in which their requests were sent, except for requests
    /// that time out.
    pub fn start(config: Config, sink: impl Fn(KeeperEvent) + Send + Sync + 'static, runtime: &Handle) -> Self {
        let (keeper, work) = Self::new(config, sink);
        runtime.spawn(work);
        keeper
    }

    /// Like [`ZooKeeper::start`], but returns the client's background task as a future for your own executor.
    ///
    /// The client makes progress only while that future is polled, and calls `sink` on the polling thread. That thread
    /// must have entered a tokio runtime, which provides the timers, and a `spawns_core` scope, in which
    /// `zookeeper-client` spawns its own task.
    pub fn new(
        config: Config,
        sink: impl Fn(KeeperEvent) + Send + Sync + 'static,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let dispatcher = Arc::new(Dispatcher::new(&config, sink));
        let (submissions, inbox) = mpsc::unbounded_channel();
        let (end, ended) = oneshot::channel();
        let shared = Arc::clone(&dispatcher);
        let work = async move {
            Box::pin(Connection::new(config, shared, inbox).run()).await;
            drop(end);
        };
        (Self { dispatcher, submissions, ended }, work)
    }

    /// Closes the session, so that ZooKeeper deletes its ephemeral znodes without waiting for it to expire.
    ///
    /// Returns when the server has been notified, or after a timeout.
    pub async fn close(self) {
        let Self { submissions, ended, .. } = self;
        drop(submissions);
        // The channel closes when the background task finishes or is dropped.
        let _ = ended.await;
    }
}

impl Keeper for ZooKeeper {
    fn unwatch(&self, path: String) {
        self.dispatcher.unwatched().push(path);
    }

    fn submit(&self, id: RequestId, urgency: Urgency, request: Request) {
        let submission = self.dispatcher.accept(id, urgency, request);
        if let Err(error) = self.submissions.send(submission) {
            // The runtime has shut down. Dropping the ticket reports an unknown outcome. Another thread does that,
            // because `sink` must never run inside the caller's own call.
            std::thread::spawn(move || drop(error));
        }
    }
}
