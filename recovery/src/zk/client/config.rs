//! Settings of the ZooKeeper client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::security::Security;
use crate::zk::address::Address;

/// Settings of a [`ZooKeeper`](super::ZooKeeper). [`Config::new`] has the defaults.
#[derive(Clone, Debug)]
pub struct Config {
    /// The ensemble's address.
    pub address: Address,
    /// The session timeout to request; 6 s by default. The servers clamp it to between 2 and 20 of their ticks.
    pub session_timeout: Duration,
    /// The maximum number of requests in flight; 128 by default. A server throttles at 1,000 for all its clients
    /// together.
    pub window: usize,
    /// The maximum number of bundles of [`Shared`](crate::keeper::Urgency::Shared) requests in flight; 8 by default.
    /// Further such requests wait and form the next bundle. They count as waiting until they are answered.
    pub window_shared: usize,
    /// The time from a request's submission until it is reported as unknown; 1.5 session timeouts by default.
    pub deadline: Duration,
    /// How long a session that lost its connection may try to reconnect before it is given up for a new one; 50 ms by
    /// default. A session stays on its server. If another server answers first, it is replaced sooner.
    pub search: Duration,
    /// Like `deadline`, but while there is no session; 500 ms by default. It is long enough that a caller that retries
    /// does not spin.
    pub session_wait: Duration,
    /// The maximum number of queued requests; 4,096 by default. Further requests are reported as unknown at once.
    pub queue_requests_max: usize,
    /// The maximum size of all queued and in-flight requests; 64 MiB by default. Further requests are reported as
    /// unknown at once.
    pub queue_bytes_max: usize,
    /// TLS and credentials; none by default.
    pub security: Security,
    /// The client sets this once a server has demanded authentication, and has accepted the process's Kerberos ticket.
    pub uses_ticket: Arc<AtomicBool>,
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
            security: Security::new(),
            uses_ticket: Arc::default(),
            address,
            session_timeout,
            window: 128,
            window_shared: 8,
            deadline: session_timeout * 3 / 2,
            search: Duration::from_millis(50),
            session_wait: Duration::from_millis(500),
            queue_requests_max: 4096,
            queue_bytes_max: 64 * 1024 * 1024,
            prefers_fastest: false,
            own_transactions: Arc::default(),
            cluster_path: None,
        }
    }

    /// Returns whether the sessions have an identity of any kind. A ticket shows only once there has been a session.
    fn has_identity(&self) -> bool {
        let is_configured = self.security.has_credentials(&self.address) || self.security.has_certificate();
        is_configured || self.uses_ticket.load(Ordering::Relaxed)
    }

    /// Returns whether the sessions have no identity, although other hosts can reach ZooKeeper. Strangers could then
    /// change whatever they create.
    pub fn is_anonymous_on_network(&self) -> bool {
        !self.has_identity() && !self.address.is_loopback()
    }

    /// Returns whether the identity is to make a new cluster's znodes private.
    ///
    /// A dedicated ensemble needs no ACLs. Without them, its secret can be replaced, and no new ACL can keep a server
    /// from starting (ZOOKEEPER-4689).
    pub fn needs_acls(&self) -> bool {
        self.security.has_credentials(&self.address)
            || (self.has_identity() && !self.security.is_for_dedicated_ensemble())
    }

    /// Sets the session timeout, and the deadline to 1.5 times that.
    #[must_use]
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.session_timeout = timeout;
        self.deadline = timeout * 3 / 2;
        self
    }
}
