//! The [`Keeper`] for a real ZooKeeper ensemble, built on `zookeeper-client`.
//!
//! Every submitted request gets exactly one outcome, even if the session, the library or the runtime fails. A request
//! is reported as refused only if a server refused this attempt or it was never sent. Retries are left to the caller.
//!
//! A request passes through these private modules:
//!
//! 1. `ticket` admits it and guarantees its single outcome.
//! 2. `connection` queues it until a session has room. It replaces a session that cannot reconnect promptly, because
//!    the library's own backoff grows without bound. `search` opens the new session. `watchdog` finds one when the
//!    server is silent, and `survey` when another server is faster. `reconfig` learns of new servers.
//! 3. `session` tracks it while in flight, and `request` translates it for the library. `refusals` logs lasting failures.
//! 4. `relay` sends its creates as plain `Create`, which every server version applies. This needs a loopback interface.
//!    It also adds TLS and SASL, as registered in [`Security`].
//!
//! The library does not set `TCP_NODELAY`, so a small request may wait for the reply to the previous one.

#[doc(hidden)]
pub mod acl;
mod config;
mod connect;
mod connection;
mod credentials;
mod diagnostics;
mod fault;
mod kerberos;
mod learned;
mod log_limit;
mod names;
mod reconfig;
mod refusals;
pub(crate) mod relay;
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
use ticket::{Desk, Submission};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

pub use config::Config;
#[doc(hidden)]
pub use config::Options;
#[doc(hidden)]
pub use credentials::Identities;
#[doc(hidden)]
pub use fault::Fault;
pub use kerberos::KerberosError;
pub use request::{frame_bytes, FRAME_BYTES_MAX};
pub use secure::{secure, secure_with, SecureError, Secured};
pub use security::Security;
pub use transport::{four_letter_word, four_letter_word_with};

/// Carries requests to a real ZooKeeper ensemble. Dropping it ends its session; what is outstanding is unknown then.
#[derive(Debug)]
pub struct ZooKeeper {
    desk: Arc<Desk>,
    submissions: mpsc::UnboundedSender<Submission>,
    // Nothing is ever sent: it is closed when the session was ended.
    ended: oneshot::Receiver<()>,
}

impl ZooKeeper {
    /// Starts to connect, and goes on until this is dropped.
    ///
    /// `sink` is told everything, one event at a time, on a thread of the runtime; it must not block. Events of one
    /// session are in order, and its outcomes in the order in which their requests were sent, unless they pass their
    /// deadline.
    pub fn start(config: Config, sink: impl Fn(KeeperEvent) + Send + Sync + 'static, runtime: &Handle) -> Self {
        let (keeper, work) = Self::new(config, sink);
        runtime.spawn(work);
        keeper
    }

    /// As [`ZooKeeper::start`], for whoever runs the work without a task of tokio: nothing happens but where the future is
    /// polled, and `sink` is called there. That thread must have entered a runtime of tokio, whose clock is used, and a scope
    /// of `spawns_core`, in which the client library finds who runs its own task.
    pub fn new(
        config: Config,
        sink: impl Fn(KeeperEvent) + Send + Sync + 'static,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        Self::with_options(config, Options::default(), sink)
    }

    /// As [`ZooKeeper::new`], with more settings.
    #[doc(hidden)]
    pub fn with_options(
        config: Config,
        options: Options,
        sink: impl Fn(KeeperEvent) + Send + Sync + 'static,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let desk = Arc::new(Desk::new(&config, sink));
        let (submissions, inbox) = mpsc::unbounded_channel();
        let (end, ended) = oneshot::channel();
        let security = options.security.clone().unwrap_or_else(|| Security::of(&config.address.servers));
        let shared = Arc::clone(&desk);
        let work = async move {
            Box::pin(Connection::new(config, security, options, shared, inbox).run()).await;
            drop(end);
        };
        (Self { desk, submissions, ended }, work)
    }

    /// Ends the session and waits until the servers were told, so that its ephemeral znodes go at once, or until that
    /// takes too long.
    pub async fn close(self) {
        let Self { submissions, ended, .. } = self;
        drop(submissions);
        // Closed unsent: by the end of its work, or of whoever ran it.
        let _ = ended.await;
    }
}

impl Keeper for ZooKeeper {
    fn unwatch(&self, path: String) {
        self.desk.unwatched().push(path);
    }

    fn submit(&self, id: RequestId, urgency: Urgency, request: Request) {
        let submission = self.desk.accept(id, urgency, request);
        if let Err(error) = self.submissions.send(submission) {
            // The runtime is gone. The outcome, unknown, is reported as the ticket is dropped: elsewhere, because a
            // caller must never be called back from within its own call.
            std::thread::spawn(move || drop(error));
        }
    }
}
