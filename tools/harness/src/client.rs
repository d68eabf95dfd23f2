//! A typed client for the nodes' HTTP API.

mod response;

use std::net::SocketAddr;
use std::time::Duration;

use bequest_security::ClientCredentials;
use hyper::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;

use crate::{HttpAnswer, HttpClient, HttpFailure};
use response::{Conflict, StatusDetails, Written};
pub use response::{Item, Listing, Status, Succession, Wal};

/// Why a request failed, and whether it may have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Not executed. Retry at this leader.
    #[error("redirected: leader={0}")]
    Redirect(SocketAddr),
    /// Not executed. Retry at any node.
    #[error("unavailable")]
    Unavailable,
    /// Not executed, because the request is invalid or exceeds a limit.
    #[error("rejected: {0}")]
    Rejected(String),
    /// The request may have been executed, or may still be.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// The API does not allow this response. The request may have been executed.
    #[error("unexpected response: {0}")]
    Unexpected(String),
}

impl RequestError {
    /// Whether a write may have taken effect, so that retrying it could apply it twice.
    pub fn is_indeterminate(&self) -> bool {
        match self {
            Self::Redirect(_) | Self::Unavailable | Self::Rejected(_) => false,
            Self::Unknown(_) | Self::Unexpected(_) => true,
        }
    }
}

impl From<HttpFailure> for RequestError {
    fn from(failure: HttpFailure) -> Self {
        match failure {
            HttpFailure::Invalid(cause) => Self::Rejected(cause),
            HttpFailure::NotConnected => Self::Unavailable,
            HttpFailure::Unknown(cause) => Self::Unknown(cause),
        }
    }
}

/// Sends each request once, and follows no redirect. Keys and prefixes must already be URL-encoded.
///
/// # Errors
/// A failed request returns a [`RequestError`].
#[derive(Clone, Debug)]
pub struct Client {
    http: HttpClient,
}

impl Client {
    /// A client that waits at most `timeout` for each response.
    pub fn new(timeout: Duration) -> Self {
        Self { http: HttpClient::new(timeout) }
    }

    /// Like [`new`](Self::new), with the TLS settings of `credentials`. It sends no token.
    pub fn with_tls(timeout: Duration, credentials: ClientCredentials) -> Self {
        Self { http: HttpClient::with_tls(timeout, credentials) }
    }

    /// See [`HttpClient::with_credentials`].
    pub fn with_credentials(timeout: Duration, credentials: &ClientCredentials) -> Self {
        Self { http: HttpClient::with_credentials(timeout, credentials) }
    }

    /// Writes a key and returns the log index of the write.
    pub async fn put(&self, node: SocketAddr, key: &str, value: String) -> Result<u64, RequestError> {
        let response = self.send(Method::PUT, node, &format!("/kv/{key}"), value).await?;
        decode::<Written>(&response, StatusCode::OK).map(|written| written.index)
    }

    /// Deletes a key and returns the log index of the deletion.
    pub async fn delete(&self, node: SocketAddr, key: &str) -> Result<u64, RequestError> {
        let response = self.send(Method::DELETE, node, &format!("/kv/{key}"), String::new()).await?;
        decode::<Written>(&response, StatusCode::OK).map(|written| written.index)
    }

    /// Replaces `expected` with `new`, where `None` means absent. Returns the log index, or the conflicting value.
    pub async fn compare_and_swap(
        &self,
        node: SocketAddr,
        key: &str,
        expected: Option<&str>,
        new: Option<String>,
    ) -> Result<Result<u64, Option<String>>, RequestError> {
        let path = match expected {
            Some(value) => format!("/kv/{key}?expect={}", utf8_percent_encode(value, NON_ALPHANUMERIC)),
            None => format!("/kv/{key}?expect-absent=true"),
        };
        let method = if new.is_some() { Method::PUT } else { Method::DELETE };
        let response = self.send(method, node, &path, new.unwrap_or_default()).await?;
        if response.status == StatusCode::OK {
            decode::<Written>(&response, StatusCode::OK).map(|written| Ok(written.index))
        } else {
            decode::<Conflict>(&response, StatusCode::PRECONDITION_FAILED).map(|conflict| Err(conflict.current))
        }
    }

    /// Reads a key linearizably.
    pub async fn get(&self, node: SocketAddr, key: &str) -> Result<Option<String>, RequestError> {
        let response = self.send(Method::GET, node, &format!("/kv/{key}"), String::new()).await?;
        match (response.status, std::str::from_utf8(&response.body)) {
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (StatusCode::OK, Ok(value)) => Ok(Some(value.to_owned())),
            _ => Err(RequestError::Unexpected(describe(&response))),
        }
    }

    /// Lists up to `limit` keys with `prefix` that sort after `after`. With `stale`, reads the node's local state.
    pub async fn list(
        &self,
        node: SocketAddr,
        prefix: &str,
        after: &str,
        limit: usize,
        stale: bool,
    ) -> Result<Listing, RequestError> {
        self.get_json(node, &format!("/kv?prefix={prefix}&after={after}&limit={limit}&stale={stale}")).await
    }

    /// Reads the node's status.
    pub async fn status(&self, node: SocketAddr) -> Result<Status, RequestError> {
        self.get_json(node, "/status").await
    }

    /// The error with which the node stopped its group, if it did.
    pub async fn stop_reason(&self, node: SocketAddr) -> Result<Option<String>, RequestError> {
        self.get_json::<StatusDetails>(node, "/status").await.map(|details| details.stopped)
    }

    /// The leader's position, if the other node follows it in the same term and both are in mode `full`.
    ///
    /// # Errors
    /// A description of both nodes' statuses.
    pub async fn settled_leader(&self, nodes: [SocketAddr; 2]) -> Result<usize, String> {
        let details = |node| self.get_json::<StatusDetails>(node, "/status");
        let both = [details(nodes[0]).await, details(nodes[1]).await];
        if let [Ok(first), Ok(second)] = &both {
            let agree = first.leader == second.leader && first.status.term == second.status.term;
            let settled = agree && first.status.mode == "full" && second.status.mode == "full";
            match (first.status.role.as_str(), second.status.role.as_str()) {
                ("leader", "follower") if settled => return Ok(0),
                ("follower", "leader") if settled => return Ok(1),
                _ => {}
            }
        }
        Err(both.map(|one| one.map_or_else(|error| error.to_string(), |one| one.status.to_string())).join("; "))
    }

    async fn get_json<T: DeserializeOwned>(&self, node: SocketAddr, path: &str) -> Result<T, RequestError> {
        decode(&self.send(Method::GET, node, path, String::new()).await?, StatusCode::OK)
    }

    async fn send(
        &self,
        method: Method,
        node: SocketAddr,
        path: &str,
        body: String,
    ) -> Result<HttpAnswer, RequestError> {
        classify(self.http.exchange(method, node, path, body).await)
    }
}

/// Separates out the failures that mean the same for every request.
fn classify(result: Result<HttpAnswer, HttpFailure>) -> Result<HttpAnswer, RequestError> {
    let response = result?;
    Err(match response.status {
        StatusCode::TEMPORARY_REDIRECT => response.leader.map_or(RequestError::Unavailable, RequestError::Redirect),
        StatusCode::SERVICE_UNAVAILABLE => RequestError::Unavailable,
        StatusCode::INSUFFICIENT_STORAGE | StatusCode::PAYLOAD_TOO_LARGE => RequestError::Rejected(describe(&response)),
        StatusCode::GATEWAY_TIMEOUT => RequestError::Unknown(describe(&response)),
        _ => return Ok(response),
    })
}

fn decode<T: DeserializeOwned>(response: &HttpAnswer, expected: StatusCode) -> Result<T, RequestError> {
    if response.status != expected {
        return Err(RequestError::Unexpected(describe(response)));
    }
    serde_json::from_slice(&response.body).map_err(|error| RequestError::Unexpected(format!("invalid JSON: {error}")))
}

fn describe(response: &HttpAnswer) -> String {
    format!("status {}: {:.200}", response.status, String::from_utf8_lossy(&response.body))
}

/// Chooses the node for a client's next attempt.
#[derive(Clone, Debug)]
pub struct Router {
    nodes: Vec<SocketAddr>,
    current: usize,
    redirects: u32,
}

impl Router {
    /// During a failover, two nodes may redirect to each other.
    const REDIRECTS_MAX: u32 = 2;

    /// Starts at position `first`, modulo the number of `nodes`.
    ///
    /// # Panics
    /// If `nodes` is empty.
    pub fn new(nodes: &[SocketAddr], first: usize) -> Self {
        Self { nodes: nodes.to_vec(), current: first % nodes.len(), redirects: 0 }
    }

    /// The node to try.
    pub fn node(&self) -> SocketAddr {
        self.nodes[self.current]
    }

    /// Starts a new request, which may follow redirects without backing off.
    pub fn begin_request(&mut self) {
        self.redirects = 0;
    }

    /// Follows a redirect to a known node, or moves on to the next node. Returns whether to back off first.
    pub fn reroute(&mut self, error: &RequestError) -> bool {
        let leader = self.nodes.iter().position(|node| *error == RequestError::Redirect(*node));
        self.current = leader.unwrap_or((self.current + 1) % self.nodes.len());
        let back_off = leader.is_none() || self.redirects == Self::REDIRECTS_MAX;
        self.redirects = if back_off { 0 } else { self.redirects + 1 };
        back_off
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_write_is_indeterminate_unless_the_status_rules_out_execution() {
        for code in 200..600 {
            let status = StatusCode::from_u16(code).expect("a valid code");
            let response = classify(Ok(HttpAnswer { status, leader: None, body: "not JSON".into() }));
            let error =
                response.and_then(|response| decode::<Written>(&response, StatusCode::OK)).expect_err("no index");
            assert_eq!(error.is_indeterminate(), ![307, 413, 503, 507].contains(&code), "{code}: {error}");
        }
    }

    #[test]
    fn router_backs_off_from_redirect_loops_and_ignores_unknown_leaders() {
        let [first, second, unknown] = [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let mut router = Router::new(&[first, second], 0);
        let steps = [second, first, second, unknown]
            .map(|leader| (router.reroute(&RequestError::Redirect(leader)), router.node()));
        assert_eq!(steps, [(false, second), (false, first), (true, second), (true, first)]);
    }
}
