//! Opens a session. Every client is created here, so every request passes through a [`Relay`].

use std::fmt;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::task::Poll;
use std::time::Instant;

use futures::future::join_all;
use spawns_core::{Spawn, Task};
use tokio::sync::watch;
use tracing::instrument::WithSubscriber;
use tracing::{Dispatch, Level};
use zookeeper_client::{Client, Error, SessionState, StateWatcher};

use super::config::Config;
use super::diagnostics::Diagnostics;
use super::kerberos::DEFAULT_SERVICE;
use super::relay::{Relay, Upstream};
use super::security::{Changes, Security};
use super::transport::Target;

/// Why no session was opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error("cannot listen on a loopback port: {0}; check the free ephemeral ports and the open file limit")]
    Relay(#[from] io::Error),
    #[error(transparent)]
    Client(#[from] Error),
}

/// A failed attempt on one server.
pub(super) struct Failure {
    pub(super) error: ConnectError,
    pub(super) diagnostics: Diagnostics,
}

impl Failure {
    /// Whether the failure needs an operator, whereas an outage may end at any moment.
    pub(super) fn is_rejection(&self) -> bool {
        self.is_unauthenticated() || self.diagnostics.is_rejected()
    }

    fn is_unauthenticated(&self) -> bool {
        matches!(self.error, ConnectError::Client(Error::AuthFailed))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.error {
            ConnectError::Relay(_) => self.error.fmt(f),
            ConnectError::Client(_) => f.write_str(&self.diagnostics.connect_failure()),
        }
    }
}

/// An open session. It stays on its server, and dropping it closes it.
pub(super) struct Opened {
    pub(super) client: Client,
    pub(super) server: Target,
    pub(super) diagnostics: Diagnostics,
    /// Changes of the credentials since the session began to connect.
    pub(super) credentials: Changes,
    pub(super) expiry: Expiry,
}

/// Reports that [`run_session`] has stopped the library. It must be dropped after the client's watchers.
pub(super) struct Expiry(watch::Receiver<bool>);

impl Expiry {
    /// Waits until the session has expired. Never returns if the library ends the session itself. Cancel safe.
    pub(super) async fn reached(&mut self) {
        if self.0.wait_for(|is_expired| *is_expired).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl Opened {
    pub(super) fn is_connected(&self) -> bool {
        self.client.state() == SessionState::SyncConnected && !*self.expiry.0.borrow()
    }
}

/// Tries `server` once. If it demands authentication and none is configured, tries the process's Kerberos ticket.
pub(super) async fn connect(config: &Config, security: &Security, server: Target) -> Result<Opened, Failure> {
    let refused = match attempt(config, security, server.clone()).await {
        Err(failure) if failure.is_unauthenticated() && !security.has_credentials(&config.address) => failure,
        result => return result,
    };
    let Ok(security) = security.clone().with_kerberos(DEFAULT_SERVICE) else { return Err(refused) };
    let opened =
        attempt(config, &security, server).await.map_err(|failure| Failure { error: refused.error, ..failure })?;
    config.uses_ticket.store(true, Ordering::Relaxed);
    Ok(opened)
}

async fn attempt(config: &Config, security: &Security, server: Target) -> Result<Opened, Failure> {
    let diagnostics = Diagnostics::new(&server.address, config.session_timeout);
    let credentials = security.changes();
    match new_client(config, security, server.clone(), diagnostics.clone()).await {
        Ok((client, expiry)) => Ok(Opened { client, server, diagnostics, credentials, expiry }),
        Err(error) => Err(Failure { error, diagnostics }),
    }
}

async fn new_client(
    config: &Config,
    security: &Security,
    server: Target,
    diagnostics: Diagnostics,
) -> Result<(Client, Expiry), ConnectError> {
    let identities = security.identities(&config.address);
    let mut relay = Relay::bind(server, Upstream::new(security, identities.sasl), diagnostics.clone())?;
    // Failing eagerly leaves the backoff to the caller. The library's own grows without bound.
    let mut connector = Client::connector()
        .with_session_timeout(config.session_timeout)
        .with_fail_eagerly()
        .with_auth("bequest-relay", relay.token());
    for credentials in &identities.digests {
        let secret = format!("{}:{}", credentials.user, credentials.password);
        connector = connector.with_auth("digest", secret.as_bytes());
    }
    let endpoint = relay.endpoint();
    let (client, tasks) = relay.serve(quiet(capture_tasks(Box::pin(connector.connect(&endpoint))))).await;
    let client = client?;
    // The library's task outlives the `Client` and may reconnect to close its session. The port must stay bound for
    // that long, or another process could take it and receive the credentials.
    let session = join_all(tasks.into_iter().map(|task| Box::into_pin(task.future)));
    let (expired, expiry) = watch::channel(false);
    spawns_core::spawn(run_session(quiet(session), relay, client.state_watcher(), diagnostics, expired));
    let client = client.chroot(config.address.chroot.as_str()).map_err(|_| Error::BadArguments(&"chroot"))?;
    Ok((client, Expiry(expiry)))
}

/// Runs the library's task until it ends, or has been without a connection for nearly the session timeout.
///
/// The library must not be polled after its own deadline for reconnecting. If `connect` then fails immediately, as it
/// does without a free port or descriptor, the library retries forever and never yields. That deadline is 1.4 timeouts
/// after the last reply, and the library keeps a silent connection for at most 0.45 timeouts.
async fn run_session(
    task: impl Future,
    mut relay: Relay,
    state: StateWatcher,
    diagnostics: Diagnostics,
    expired: watch::Sender<bool>,
) {
    let mut task = pin!(task);
    let mut connected_at = Instant::now();
    let is_expired = poll_fn(|context| {
        let now = Instant::now();
        if now - connected_at >= diagnostics.session_timeout() * 9 / 10 {
            return Poll::Ready(true);
        }
        let polled = relay.poll(context, task.as_mut());
        // Either side can be the first to notice a lost connection.
        if relay.is_linked() && state.peek_state() == SessionState::SyncConnected {
            connected_at = now;
        }
        polled.map(|_| false)
    });
    if is_expired.await {
        drop(relay);
        expired.send_replace(true);
        // The library's watchers panic if its task is dropped before them.
        expired.closed().await;
    }
}

/// Runs `future` and returns the tasks that it spawned, not yet started.
async fn capture_tasks<T>(future: impl Future<Output = T>) -> (T, Vec<Task>) {
    struct Capture(mpsc::Sender<Task>);

    impl Spawn for Capture {
        fn spawn(&self, task: Task) {
            // The receiver outlives every poll.
            let _ = self.0.send(task);
        }
    }

    let (sender, tasks) = mpsc::channel();
    let capture = Capture(sender);
    let mut future = pin!(future);
    let output = poll_fn(|context| {
        let _scope = spawns_core::enter(&capture);
        future.as_mut().poll(context)
    })
    .await;
    (output, tasks.try_iter().collect())
}

/// Suppresses the library's log unless it is enabled at debug level. It warns at every failed attempt, and names the
/// relay's port instead of the server.
async fn quiet<T>(library: impl Future<Output = T>) -> T {
    const TARGET: &str = "zookeeper_client::session";
    if tracing::enabled!(target: TARGET, Level::WARN) && !tracing::enabled!(target: TARGET, Level::DEBUG) {
        library.with_subscriber(Dispatch::none()).await
    } else {
        library.await
    }
}
