//! Settings of the ZooKeeper client.

use std::sync::atomic::AtomicU64;
use std::sync::Arc;
use std::time::Duration;

use super::security::Security;
use crate::zk::address::Address;

/// Settings of a [`ZooKeeper`](super::ZooKeeper). [`Config::new`] has the defaults.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where ZooKeeper is.
    pub address: Address,
    /// Session timeout to ask for; the servers clamp it to 2 to 20 of their ticks. 6 s by default.
    pub session_timeout: Duration,
    /// How many requests are outstanding at once. Servers throttle at 1,000 for all their clients; 128 by default.
    pub window: usize,
    /// How many transactions of [`Shared`](crate::keeper::Urgency::Shared) requests are among them at most; 8 by default. What waits for one
    /// goes together, and counts as waiting until it is answered.
    pub window_shared: usize,
    /// How long after its submission a request is given up as unknown; 1.5 session timeouts by default.
    pub deadline: Duration,
    /// How long a session that lost its connection may try to reconnect before it is given up for a new one; 50 ms by
    /// default. A session stays on its server. If another server answers first, it is replaced sooner.
    pub search: Duration,
    /// How long after its submission a request is given up as unknown while there is no session; 500 ms by default.
    /// Long enough that a caller who submits again does not spin.
    pub session_wait: Duration,
    /// How many requests may wait for the window; what is more is unknown at once. 4,096 by default.
    pub queue_requests_max: usize,
    /// How many bytes of requests may wait or be outstanding; what is more is unknown at once. 64 MiB by default.
    pub queue_bytes_max: usize,
}

/// The settings that the exhaustive [`Config`] cannot hold.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// TLS and credentials. Without them, the [registered](Security::register) ones apply.
    pub security: Option<Security>,
    /// Whether to keep measuring the servers, and to move to the fastest. That pays off only for a client that writes.
    pub prefers_fastest: bool,
    /// The client adds the transactions of its sessions and measurements to this.
    pub own_transactions: Arc<AtomicU64>,
    /// The cluster's path below the chroot, if it is not the chroot itself.
    pub cluster_path: Option<String>,
}

impl Config {
    /// The defaults, for this address.
    pub fn new(address: Address) -> Self {
        let session_timeout = Duration::from_secs(6);
        Self {
            address,
            session_timeout,
            window: 128,
            window_shared: 8,
            deadline: session_timeout * 3 / 2,
            search: Duration::from_millis(50),
            session_wait: Duration::from_millis(500),
            queue_requests_max: 4096,
            queue_bytes_max: 64 * 1024 * 1024,
        }
    }

    /// Asks for another session timeout and sets the deadline that belongs to it.
    #[must_use]
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.session_timeout = timeout;
        self.deadline = timeout * 3 / 2;
        self
    }
}
