//! A client of etcd's JSON gateway. It shares no code with the server.

use std::net::SocketAddr;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bequest_security::ClientCredentials;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use crate::HttpClient;
use crate::client::RequestError;
use crate::http::Lines;

/// The errors which promise that a request had no effect.
const REFUSALS: [&str; 3] =
    ["etcdserver: no leader", "etcdserver: too many requests", "there is no connection available"];

/// Sends each request once. Paths are relative to `/v3/`.
#[derive(Clone, Debug)]
pub struct Gateway {
    http: HttpClient,
}

/// The messages of a streaming call.
#[derive(Debug)]
pub struct Messages(Lines);

impl Gateway {
    /// A client that waits at most `timeout` for each response, or for the start of a stream.
    pub fn new(timeout: Duration) -> Self {
        Self { http: HttpClient::new(timeout) }
    }

    /// See [`HttpClient::with_credentials`].
    pub fn with_credentials(timeout: Duration, credentials: &ClientCredentials) -> Self {
        Self { http: HttpClient::with_credentials(timeout, credentials) }
    }

    /// Also sends the timeout to the server, as the deadline of every call and stream.
    #[must_use]
    pub fn with_deadlines(self) -> Self {
        Self { http: self.http.sending_timeout() }
    }

    /// Makes a unary call.
    ///
    /// # Errors
    /// [`RequestError`], which says whether the call may have taken effect.
    pub async fn call(&self, node: SocketAddr, path: &str, request: &Value) -> Result<Value, RequestError> {
        let response = self.http.exchange(Method::POST, node, &format!("/v3/{path}"), request.to_string()).await?;
        let body = parse(&response.body)?;
        if response.status == StatusCode::OK { Ok(body) } else { Err(from_status(&body)) }
    }

    /// Starts a streaming call with one request.
    ///
    /// # Errors
    /// If there is no response.
    pub async fn stream(&self, node: SocketAddr, path: &str, request: &Value) -> Result<Messages, RequestError> {
        let lines = self.http.stream(node, &format!("/v3/{path}"), request.to_string()).await;
        Ok(Messages(lines?))
    }
}

impl Messages {
    /// Waits for the next message, without a timeout. Cancel safe.
    ///
    /// # Errors
    /// The stream's error. Its end counts as [`RequestError::Unavailable`].
    pub async fn next(&mut self) -> Result<Value, RequestError> {
        let mut message = parse(&self.0.next().await?.ok_or(RequestError::Unavailable)?)?;
        match message.get_mut("result") {
            Some(result) => Ok(result.take()),
            None => Err(from_status(message.get("error").filter(|error| error.is_object()).unwrap_or(&message))),
        }
    }
}

/// Encodes a key or a value.
pub fn bytes(text: &str) -> Value {
    BASE64_STANDARD.encode(text).into()
}

/// Decodes a key or a value. An omitted field is empty, and an invalid one is returned as it is.
pub fn text(field: &Value) -> String {
    let field = field.as_str().unwrap_or_default();
    BASE64_STANDARD
        .decode(field)
        .map_or_else(|_| field.to_owned(), |bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// Decodes a 64-bit number. An omitted field is 0.
pub fn number(field: &Value) -> i64 {
    field.as_str().and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// Returns the elements of a repeated field, which is omitted if there are none.
pub fn list(field: &Value) -> &[Value] {
    field.as_array().map_or(&[], Vec::as_slice)
}

/// Returns `key` and `range_end` for the keys that start with an ASCII `prefix`.
pub fn prefix(prefix: &str) -> Value {
    let mut end = prefix.to_owned();
    match end.pop() {
        Some(last) => {
            json!({ "key": bytes(prefix), "range_end": bytes(&format!("{end}{}", char::from(last as u8 + 1))) })
        }
        None => json!({ "key": bytes("\0"), "range_end": bytes("\0") }),
    }
}

fn parse(body: &[u8]) -> Result<Value, RequestError> {
    // A closing port that stays open for load balancers refuses every call in plain text, before any handler runs.
    if body.trim_ascii_end() == b"shutting_down" {
        return Err(RequestError::Unavailable);
    }
    serde_json::from_slice(body).map_err(|_| RequestError::Unexpected(String::from_utf8_lossy(body).into_owned()))
}

fn from_status(status: &Value) -> RequestError {
    const DEADLINE_EXCEEDED: u64 = 4;
    const UNAVAILABLE: u64 = 14;
    match (status["code"].as_u64(), status["message"].as_str()) {
        (_, Some(message)) if REFUSALS.contains(&message) => RequestError::Unavailable,
        (Some(DEADLINE_EXCEEDED | UNAVAILABLE), Some(message)) => RequestError::Unknown(message.to_owned()),
        (Some(_), Some(message)) => RequestError::Rejected(message.to_owned()),
        _ => RequestError::Unexpected(status.to_string()),
    }
}
