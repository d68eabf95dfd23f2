//! The transport for the nodes' public HTTP API. It does not interpret requests or responses.

use std::net::SocketAddr;
use std::time::Duration;

use bequest_security::ClientCredentials;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, AUTHORIZATION, HeaderMap, HeaderValue, LOCATION};
use hyper::{Method, StatusCode, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};

use crate::connector::Connector;

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HttpFailure {
    /// The request is invalid. Nothing was sent.
    Invalid(String),
    /// No connection could be made. Nothing was sent.
    NotConnected,
    /// The request was sent, at least in part. It may have taken effect, or may do so later.
    Unknown(String),
}

/// A node's response.
#[derive(Clone, Debug)]
pub struct HttpAnswer {
    /// The status.
    pub status: StatusCode,
    /// The node that a redirect points to.
    pub leader: Option<SocketAddr>,
    /// The complete body.
    pub body: Bytes,
}

/// A client of the HTTP API. It never retries, so that the caller decides what is safe to repeat.
#[derive(Clone, Debug)]
pub struct HttpClient {
    client: Client<Connector, Full<Bytes>>,
    timeout: Duration,
    headers: HeaderMap,
}

impl HttpClient {
    /// A client that waits at most `timeout` for an answer.
    #[must_use]
    pub fn new(timeout: Duration) -> Self {
        Self::with_tls(timeout, ClientCredentials::default())
    }

    /// Like [`new`](Self::new), with the TLS settings of `credentials`. It sends no token.
    #[must_use]
    pub fn with_tls(timeout: Duration, credentials: ClientCredentials) -> Self {
        let connector = Connector { credentials, timeout };
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .retry_canceled_requests(false)
            .build(connector);
        Self { client, timeout, headers: HeaderMap::new() }
    }

    /// Like [`with_tls`](Self::with_tls), but it also sends the current token of `credentials`.
    ///
    /// # Panics
    /// If a header cannot hold the token.
    #[must_use]
    pub fn with_credentials(timeout: Duration, credentials: &ClientCredentials) -> Self {
        let mut client = Self::with_tls(timeout, credentials.clone());
        if let Some(token) = credentials.current_token() {
            let mut value = HeaderValue::try_from(format!("Bearer {token}")).expect("a token is printable");
            value.set_sensitive(true);
            client.headers.insert(AUTHORIZATION, value);
        }
        client
    }

    /// Asks for JSON in every request.
    pub(crate) fn accepting_json(mut self) -> Self {
        self.headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
        self
    }

    /// Sends the timeout as `grpc-timeout` in every request.
    pub(crate) fn sending_timeout(mut self) -> Self {
        // The header allows eight digits.
        let timeout = format!("{}m", self.timeout.as_millis().min(99_999_999));
        self.headers.insert("grpc-timeout", timeout.parse().expect("digits and a letter are valid"));
        self
    }

    /// Sends one request to a node. If the future is dropped, the request may still take effect.
    ///
    /// # Errors
    /// [`HttpFailure`], which shows whether the request may take effect.
    pub async fn exchange(
        &self,
        method: Method,
        node: SocketAddr,
        path: &str,
        body: String,
    ) -> Result<HttpAnswer, HttpFailure> {
        self.exchange_bytes(method, node, path, body.into()).await
    }

    /// Like [`exchange`](Self::exchange), with a binary body.
    pub(crate) async fn exchange_bytes(
        &self,
        method: Method,
        node: SocketAddr,
        path: &str,
        body: Bytes,
    ) -> Result<HttpAnswer, HttpFailure> {
        let answer = async {
            let response = self.send(method, node, path, body).await?;
            let status = response.status();
            let leader = response.headers().get(LOCATION).and_then(|location| address(location.to_str().ok()?));
            let body = response.into_body().collect().await.map_err(|error| HttpFailure::Unknown(error.to_string()))?;
            Ok(HttpAnswer { status, leader, body: body.to_bytes() })
        };
        tokio::time::timeout(self.timeout, answer).await.unwrap_or_else(|_| Err(timed_out()))
    }

    /// Posts a request, and returns the response's body as it arrives.
    pub(crate) async fn stream(&self, node: SocketAddr, path: &str, body: String) -> Result<Lines, HttpFailure> {
        let response = tokio::time::timeout(self.timeout, self.send(Method::POST, node, path, body.into())).await;
        Ok(Lines { body: response.map_err(|_| timed_out())??.into_body(), buffer: Vec::new() })
    }

    async fn send(
        &self,
        method: Method,
        node: SocketAddr,
        path: &str,
        body: Bytes,
    ) -> Result<hyper::Response<Incoming>, HttpFailure> {
        let mut request = hyper::Request::builder()
            .method(method)
            .uri(format!("http://{node}{path}"))
            .body(Full::from(body))
            .map_err(|error| HttpFailure::Invalid(format!("invalid request path {path}: {error}")))?;
        request.headers_mut().extend(self.headers.clone());
        self.client.request(request).await.map_err(|error| {
            if error.is_connect() { HttpFailure::NotConnected } else { HttpFailure::Unknown(error.to_string()) }
        })
    }
}

/// The lines of a response's body.
#[derive(Debug)]
pub(crate) struct Lines {
    body: Incoming,
    buffer: Vec<u8>,
}

impl Lines {
    /// Returns the next line, or `None` at the end. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<u8>>, HttpFailure> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                return Ok(Some(self.buffer.drain(..=end).collect()));
            }
            let Some(frame) = self.body.frame().await else {
                return Ok(Some(std::mem::take(&mut self.buffer)).filter(|rest| !rest.is_empty()));
            };
            let frame = frame.map_err(|error| HttpFailure::Unknown(error.to_string()))?;
            self.buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
    }
}

fn timed_out() -> HttpFailure {
    HttpFailure::Unknown("timed out".to_owned())
}

/// The address in a redirect.
fn address(location: &str) -> Option<SocketAddr> {
    location.parse::<Uri>().ok()?.authority()?.as_str().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_names_the_leader() {
        let node = "127.0.0.1:8101".parse().ok();
        assert_eq!(address("http://127.0.0.1:8101/kv/r/1?expect=2"), node);
        assert_eq!(address("http://127.0.0.1:8101"), node);
        assert_eq!(address("/kv/r"), None);
    }
}
