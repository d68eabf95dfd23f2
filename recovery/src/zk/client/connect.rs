//! Opens a session. Every client is created here, so every request passes through a [`Relay`].

use std::fmt;
use std::future::{poll_fn, Future};
use std::io;
use std::pin::pin;
use std::sync::{mpsc, Once};

use futures::future::join_all;
use spawns_core::{Spawn, Task};
use tracing::instrument::WithSubscriber;
use tracing::{Dispatch, Level};
use zookeeper_client::{Client, Error, SessionState};

use super::config::Config;
use super::diagnostics::Diagnostics;
use super::kerberos::DEFAULT_SERVICE;
use super::relay::{Relay, Upstream};
use super::security::{Changes, Security};
use super::transport::Target;

/// Why no session was opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error("cannot listen on a loopback port: {0}")]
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
}

impl Opened {
    pub(super) fn is_connected(&self) -> bool {
        self.client.state() == SessionState::SyncConnected
    }
}

/// Tries `server` once. If it demands authentication and none is configured, tries the process's Kerberos ticket.
///
/// New znodes stay open in that case. The ticket may be an operator's own, and its ACL would lock the nodes out.
pub(super) async fn connect(config: &Config, security: &Security, server: Target) -> Result<Opened, Failure> {
    static WARNED: Once = Once::new();
    let refused = match attempt(config, security, server.clone()).await {
        Err(failure) if failure.is_unauthenticated() && !security.has_credentials(&config.address) => failure,
        result => return result,
    };
    let Ok(security) = security.clone().with_kerberos(DEFAULT_SERVICE) else { return Err(refused) };
    let opened =
        attempt(config, &security, server).await.map_err(|failure| Failure { error: refused.error, ..failure })?;
    WARNED.call_once(|| {
        tracing::warn!(
            "ZooKeeper requires authentication, so this process uses its Kerberos ticket; new znodes are open to \
             ZooKeeper's other clients unless you pass --zk-kerberos {DEFAULT_SERVICE}"
        );
    });
    Ok(opened)
}

async fn attempt(config: &Config, security: &Security, server: Target) -> Result<Opened, Failure> {
    let diagnostics = Diagnostics::new(&server.address, config.session_timeout);
    let credentials = security.changes();
    match new_client(config, security, server.clone(), diagnostics.clone()).await {
        Ok(client) => Ok(Opened { client, server, diagnostics, credentials }),
        Err(error) => Err(Failure { error, diagnostics }),
    }
}

async fn new_client(
    config: &Config,
    security: &Security,
    server: Target,
    diagnostics: Diagnostics,
) -> Result<Client, ConnectError> {
    let identities = security.identities(&config.address);
    let mut relay = Relay::bind(server, Upstream::new(security, identities.sasl), diagnostics)?;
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
    spawns_core::spawn(async move { relay.serve(quiet(session)).await });
    Ok(client.chroot(config.address.chroot.as_str()).map_err(|_| Error::BadArguments(&"chroot"))?)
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
