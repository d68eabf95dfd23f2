//! A gRPC client for etcd's v3 API, with failover between endpoints.
//!
//! ```no_run
//! use bequest_etcd::client::Client;
//! use bequest_etcd::proto::{PutRequest, RangeRequest};
//!
//! # async fn example() -> Result<(), bequest_etcd::client::Error> {
//! let client = Client::new(["node1:2379", "node2:2379"])?;
//! client.call(PutRequest { key: "color".into(), value: "blue".into(), ..Default::default() }).await?;
//! let found = client.call(RangeRequest { key: "color".into(), ..Default::default() }).await?;
//! assert_eq!(found.kvs[0].value, "blue");
//! # Ok(()) }
//! ```

mod call;
mod endpoint;
mod error;
mod rotation;
mod token;
mod watch;

use std::fmt;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, Stream, TryFutureExt};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};

pub use call::Call;
pub use endpoint::parse_endpoint;
pub use error::Error;
pub use tonic::{Code, Streaming};
pub use watch::Watch;

use crate::proto::WatchCreateRequest;
use endpoint::{Dialer, Transport};
use rotation::{Retry, Rotation, Timeouts};
use token::Token;

/// A client of one group, or of an etcd cluster. Clones share their connections.
///
/// It uses one endpoint until that fails, and then the next. It connects on first use, within a Tokio runtime.
#[derive(Clone, Debug)]
pub struct Client {
    rotation: Arc<Rotation>,
    timeouts: Timeouts,
}

impl Client {
    /// Creates a client without TLS. An endpoint is `HOST:PORT`, optionally after `http://`.
    ///
    /// # Errors
    /// [`Error::Invalid`] if there is no endpoint, or one is malformed.
    pub fn new(endpoints: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, Error> {
        Self::builder().build(endpoints)
    }

    /// Starts to configure a client.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Returns a clone whose calls give up after `total`, which is 10 s by default. It tries the next endpoint after
    /// `attempt`, 2 s by default, and doubles that time after trying them all.
    #[must_use]
    pub fn with_timeouts(&self, total: Duration, attempt: Duration) -> Self {
        Self { rotation: self.rotation.clone(), timeouts: Timeouts { total, attempt } }
    }

    /// Replaces the endpoints of this client and its clones. Connections to those that remain are kept.
    ///
    /// # Errors
    /// As for [`new`](Self::new). The endpoints are then unchanged.
    pub fn set_endpoints(&self, endpoints: impl IntoIterator<Item = impl AsRef<str>>) -> Result<(), Error> {
        self.rotation.replace(endpoints)
    }

    /// Makes a call. Reads and lease renewals are retried until the timeout; other calls only while no server can have begun them.
    ///
    /// # Errors
    /// After [`Error::Unknown`], or if the future is dropped, a write may still take effect.
    pub async fn call<C: Call>(&self, request: C) -> Result<C::Response, Error> {
        self.unary(request, if C::IS_REPEATABLE { Retry::Read } else { Retry::Unprocessed }).await
    }

    /// Makes a call that is harmless if it takes effect twice, and retries it until the timeout. An earlier attempt
    /// can take effect after this returns.
    ///
    /// # Errors
    /// As for [`call`](Self::call).
    pub async fn call_idempotent<C: Call>(&self, request: C) -> Result<C::Response, Error> {
        self.unary(request, Retry::Write).await
    }

    /// Creates a watch that resumes on another endpoint without missing or repeating an event.
    ///
    /// # Errors
    /// If no endpoint creates it within the timeout.
    pub async fn watch(&self, request: WatchCreateRequest) -> Result<Watch, Error> {
        Watch::create(self.rotation.clone(), self.timeouts, request).await
    }

    /// Opens a stream at one of [`proto::path`](crate::proto::path), which is not resumed if it breaks.
    ///
    /// A server may not answer before the first request, so `requests` must yield that without waiting for this call.
    ///
    /// # Errors
    /// As for [`call`](Self::call).
    pub async fn stream<Q: Message + 'static, R: Message + Default + 'static>(
        &self,
        path: &'static str,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<Streaming<R>, Error> {
        let mut requests = Some(tonic::Request::new(requests));
        let open = |connection: endpoint::Connection| connection.stream(path, requests.take().expect("one attempt"));
        self.rotation.run(self.timeouts, Retry::Never, open).await
    }

    async fn unary<C: Call>(&self, request: C, retry: Retry) -> Result<C::Response, Error> {
        self.rotation.run(self.timeouts, retry, |connection| connection.unary(C::PATH, request.clone())).await
    }
}

/// The connection settings of a [`Client`].
#[derive(Default)]
#[must_use]
pub struct Builder {
    connector: Option<endpoint::Connector>,
    token: Option<Token>,
}

impl Builder {
    /// Opens connections with `connect`, which gets `HOST:PORT`. For TLS, it must offer the ALPN protocol `h2`.
    /// Endpoints may then start with `https://`.
    pub fn connector<F, T>(mut self, connect: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<T>> + Send + 'static,
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let boxed = |stream| Box::new(stream) as Box<dyn Transport>;
        self.connector = Some(Box::new(move |address| connect(address).map_ok(boxed).boxed()));
        self
    }

    /// Sends a bearer token with every call.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(Token::Fixed(token.into()));
        self
    }

    /// Sends the bearer token that `current` returns, which it asks for every call.
    ///
    /// Once a call has succeeded, a refused token counts as a failure of that endpoint, and is retried: during a
    /// rotation, the nodes and the client do not get the new token at the same moment.
    pub fn token_source(mut self, current: impl Fn() -> String + Send + Sync + 'static) -> Self {
        self.token = Some(Token::Rotating(Box::new(current)));
        self
    }

    /// Creates the client.
    ///
    /// # Errors
    /// [`Error::Invalid`] if there is no endpoint, one is malformed, or the token does not fit in a header.
    pub fn build(self, endpoints: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Client, Error> {
        let rotation = Rotation::new(Dialer::new(self.connector, self.token)?, endpoints)?;
        let timeouts = Timeouts { total: Duration::from_secs(10), attempt: Duration::from_secs(2) };
        Ok(Client { rotation: Arc::new(rotation), timeouts })
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Builder").finish_non_exhaustive()
    }
}

/// Returns the `range_end` that selects all keys with a prefix.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let Some(last) = prefix.iter().rposition(|byte| *byte < u8::MAX) else { return Bytes::from_static(&[0]) };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_at_its_successor() {
        for (prefix, end) in [(&b"a/"[..], &b"a0"[..]), (b"a\xff", b"b"), (b"\xff", b"\0"), (b"", b"\0")] {
            assert_eq!(prefix_end(prefix), end);
        }
    }

    #[test]
    fn a_token_is_never_shown() {
        let builder = Client::builder().token("hunter2");
        assert!(!format!("{builder:?}").contains("hunter2"));
        assert!(!format!("{:?}", builder.build(["a:1"]).expect("valid")).contains("hunter2"));
        let error = Client::builder().token("hunter2\n").build(["a:1"]).expect_err("a line break").to_string();
        assert!(error.contains("token") && !error.contains("hunter2"), "{error}");
    }
}
