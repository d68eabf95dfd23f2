//! The server's settings and limits.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// etcd's default limit on an encoded request.
pub(super) const REQUEST_BYTES_MAX: usize = 1536 * 1024;

type Login = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// The settings of a [`Server`](crate::Server). Limits apply to one node.
#[derive(Clone)]
pub struct ServerConfig {
    pub(super) watches_max: usize,
    pub(super) streams_max: usize,
    pub(super) response_bytes_max: usize,
    pub(super) request_memory_bytes_max: usize,
    pub(super) response_memory_bytes_max: usize,
    pub(super) request_timeout: Duration,
    pub(super) progress_interval: Duration,
    pub(super) login: Option<Login>,
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            watches_max: 50_000,
            streams_max: 50_000,
            response_bytes_max: 128 << 20,
            request_memory_bytes_max: 128 << 20,
            response_memory_bytes_max: 256 << 20,
            request_timeout: Duration::from_secs(7),
            progress_interval: Duration::from_secs(600),
            login: None,
        }
    }
}

impl ServerConfig {
    /// Limits the watches of all read-only clients, and those of all others. The default is 50,000.
    #[must_use]
    pub fn watches_max(self, watches_max: usize) -> Self {
        Self { watches_max, ..self }
    }

    /// Limits the open streams and waiting Lock and Campaign calls together. The default is 50,000.
    ///
    /// Read-only clients have a limit of this size to themselves.
    #[must_use]
    pub fn streams_max(self, streams_max: usize) -> Self {
        Self { streams_max, ..self }
    }

    /// Limits the response to a read, and one message of a watch. The default is 128 MiB, the maximum 1 GiB.
    ///
    /// A range with a limit that exceeds it gets fewer keys and `more`. Other reads are refused.
    #[must_use]
    pub fn response_bytes_max(self, response_bytes_max: usize) -> Self {
        Self { response_bytes_max: response_bytes_max.min(1 << 30), ..self }
    }

    /// Limits the total size of the large requests in progress. The default is 128 MiB.
    ///
    /// Read-only clients have a limit of this size to themselves.
    #[must_use]
    pub fn request_memory_bytes_max(self, request_memory_bytes_max: usize) -> Self {
        Self { request_memory_bytes_max, ..self }
    }

    /// Limits the responses that clients have not yet received. The default is 256 MiB, the minimum 1 MiB.
    ///
    /// Writes that can return keys may take this much. Reads and watches may take three quarters of it, queued events a
    /// half, and other responses a quarter. [`Connection`](crate::Connection)s share each limit.
    ///
    /// With the default, the limits are:
    ///
    /// | Memory for | Per node | For a connection alone |
    /// |---|---|---|
    /// | Responses to reads, at their real size | 192 MiB | 21 MiB |
    /// | Responses of watches and other streams | 64 MiB | 32 MiB |
    /// | Writes that can return keys: 1.5 MiB for each key until they commit, and at most 16 MiB | 256 MiB | 128 MiB, or 85 Kubernetes updates in flight |
    /// | Other responses | 64 MiB | 32 MiB |
    /// | Events queued for watches | 128 MiB | 7 MiB, once half of the limit is in use |
    ///
    /// The last column applies to each of nine size classes. A class can exceed the node's limit by 1/32 and one
    /// response.
    #[must_use]
    pub fn response_memory_bytes_max(self, response_memory_bytes_max: usize) -> Self {
        Self { response_memory_bytes_max: response_memory_bytes_max.max(1 << 20), ..self }
    }

    /// Limits how long a call waits for the group, for example during a failover. The default is 7 s.
    #[must_use]
    pub fn request_timeout(self, request_timeout: Duration) -> Self {
        Self { request_timeout, ..self }
    }

    /// Returns the [request timeout](Self::request_timeout).
    pub fn timeout(&self) -> Duration {
        self.request_timeout
    }

    /// Sets how often watches with `progress_notify` get the revision. The default is 10 minutes, the minimum 100 ms.
    #[must_use]
    pub fn progress_interval(self, interval: Duration) -> Self {
        Self { progress_interval: interval.max(Duration::from_millis(100)), ..self }
    }

    /// Enables Authenticate, which returns a password that `accepts` approves as the token and ignores the user name.
    ///
    /// The server does not check tokens. A layer around the router must do that, and set [`Access`](crate::Access).
    #[must_use]
    pub fn login(self, accepts: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self { login: Some(Arc::new(accepts)), ..self }
    }
}

impl fmt::Debug for ServerConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerConfig")
            .field("watches_max", &self.watches_max)
            .field("streams_max", &self.streams_max)
            .field("response_bytes_max", &self.response_bytes_max)
            .field("request_memory_bytes_max", &self.request_memory_bytes_max)
            .field("response_memory_bytes_max", &self.response_memory_bytes_max)
            .field("request_timeout", &self.request_timeout)
            .field("progress_interval", &self.progress_interval)
            .field("login", &self.login.is_some())
            .finish()
    }
}
