//! The errors of the `/kv` routes, and their HTTP responses.
//!
//! Every error is a JSON object with the field `error`. Unless that is `unknown`, the request had no effect and is safe
//! to retry.
//!
//! | Status | `error` | |
//! |---|---|---|
//! | 307 | `not_leader` | only with `--redirect`; with `Location` and `leader`: retry there |
//! | 400 | `bad_request` | with `reason` |
//! | 400, 415, 417, 501 | `unsupported_header` | with `header` and `reason` |
//! | 404 | `not_found` | the key is absent |
//! | 404, 405 | `no_such_path`, `wrong_method` | the request matches no route in `http` |
//! | 408 | `too_slow` | the body did not arrive within `limit_seconds` |
//! | 412 | `conflict` | the value is not as expected; `current` has it |
//! | 413 | `too_large` | with `size` (if known) and `limit` |
//! | 503 | `no_leader`, `busy`, `starting`, `stopped`, `unreadable`, `shutting_down` | try again; `Retry-After` where waiting helps |
//! | 504 | `unknown` | the write may have been applied, or may be later |
//! | 507 | `state_full` | the state is at its limit; deletes still work |

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bequest::limits::BusyCause;
use bequest::unstable::apply::without_panic_text;
use bequest::{Leader, ProposeError, ReadError};
use serde_json::{Value, json};

use super::preconditions::etag;

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// Another node leads, and serves HTTP at this address.
    NotLeader { node: u64, http: String, path: String },
    /// No leader is known.
    NoLeader,
    /// A limit was reached.
    Busy { reason: &'static str, cause: Option<BusyCause> },
    /// The group is not joined yet.
    Starting,
    /// The group has stopped on this node.
    Stopped { reason: String },
    /// The node cannot read its own state.
    Unreadable { reason: String },
    /// The node is shutting down.
    ShuttingDown,
    /// The write may or may not take effect.
    Unknown,
    /// The body did not arrive in time.
    TooSlow { limit: Duration },
    /// The request exceeds the size limit of a proposal.
    TooLarge { size: Option<usize>, limit: usize },
    /// The current and the new value of a conditional write do not fit in one proposal.
    TooLargeToCompare { size: Option<usize>, limit: usize },
    /// A header would change the meaning of the write, and is not implemented.
    UnsupportedHeader { status: StatusCode, name: HeaderName, remedy: &'static str },
    /// The request is invalid.
    BadRequest { reason: String },
    /// The key is absent.
    NotFound,
    /// Nothing is served at this path.
    NoSuchPath,
    /// Nothing is served at this path, and the group has etcd's API.
    NoSuchEtcdPath,
    /// This path does not support the method.
    WrongMethod,
    /// The value is not as expected.
    Conflict { current: Option<Bytes> },
    /// The state has reached its size limit.
    StateFull { bytes: u64, limit: u64 },
}

impl Refusal {
    /// Converts the error of a proposal that this `node` made for the request to `path`.
    pub(crate) fn of_proposal(error: ProposeError, node: u64, path: &str) -> Self {
        match error {
            ProposeError::NotLeader { leader } => Self::not_leader(leader, node, path),
            ProposeError::Busy { reason } => Self::Busy { reason, cause: error.busy_cause() },
            ProposeError::ProposalTooLarge { size, limit } => Self::TooLarge { size: Some(size), limit },
            ProposeError::Stopped(error) => Self::Stopped { reason: error.to_string() },
            ProposeError::ShuttingDown => Self::ShuttingDown,
            // I7: an unrecognized error may have left the write applied, so its outcome is unknown.
            _ => Self::Unknown,
        }
    }

    /// Converts the error of a read that this `node` made for the request to `path`.
    pub(crate) fn of_read(error: ReadError, node: u64, path: &str) -> Self {
        match error {
            ReadError::NotLeader { leader } => Self::not_leader(leader, node, path),
            ReadError::Busy { reason } => Self::Busy { reason, cause: error.busy_cause() },
            ReadError::Query { message } => match without_panic_text(&message) {
                Some(reason) => Self::Unreadable { reason: reason.to_owned() },
                None => Self::BadRequest { reason: message },
            },
            ReadError::Unreadable { message } => Self::Unreadable { reason: message },
            ReadError::Stopped(error) => Self::Stopped { reason: error.to_string() },
            ReadError::ShuttingDown => Self::ShuttingDown,
            // A read has no effect, so it is safe to retry after any other error.
            _ => Self::NoLeader,
        }
    }

    fn not_leader(leader: Option<Leader>, node: u64, path: &str) -> Self {
        match leader {
            // A node that names itself is gaining or losing the leadership. Redirecting to it would only make a loop.
            Some(leader) if leader.node.0 != node && !leader.addresses.client.is_empty() => {
                Self::NotLeader { node: leader.node.0, http: leader.addresses.client, path: path.to_owned() }
            }
            _ => Self::NoLeader,
        }
    }

    fn status(&self) -> StatusCode {
        match self {
            Self::NotLeader { .. } => StatusCode::TEMPORARY_REDIRECT,
            Self::NoLeader
            | Self::Busy { .. }
            | Self::Starting
            | Self::Stopped { .. }
            | Self::Unreadable { .. }
            | Self::ShuttingDown => StatusCode::SERVICE_UNAVAILABLE,
            Self::Unknown => StatusCode::GATEWAY_TIMEOUT,
            Self::TooSlow { .. } => StatusCode::REQUEST_TIMEOUT,
            Self::TooLarge { .. } | Self::TooLargeToCompare { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::UnsupportedHeader { status, .. } => *status,
            Self::BadRequest { .. } => StatusCode::BAD_REQUEST,
            Self::NotFound | Self::NoSuchPath | Self::NoSuchEtcdPath => StatusCode::NOT_FOUND,
            Self::WrongMethod => StatusCode::METHOD_NOT_ALLOWED,
            Self::Conflict { .. } => StatusCode::PRECONDITION_FAILED,
            Self::StateFull { .. } => StatusCode::INSUFFICIENT_STORAGE,
        }
    }

    fn body(&self) -> Value {
        match self {
            Self::NotLeader { node, http, .. } => {
                json!({ "error": "not_leader", "leader": { "node": node, "http": http } })
            }
            Self::NoLeader => json!({ "error": "no_leader" }),
            Self::Busy { reason, cause } => {
                json!({ "error": "busy", "reason": reason, "cause": cause.map(BusyCause::as_str) })
            }
            Self::Starting => json!({ "error": "starting" }),
            Self::Stopped { reason } => json!({ "error": "stopped", "reason": reason }),
            Self::Unreadable { reason } => json!({ "error": "unreadable", "reason": reason }),
            Self::ShuttingDown => json!({ "error": "shutting_down" }),
            Self::Unknown => json!({ "error": "unknown" }),
            Self::TooSlow { limit } => json!({ "error": "too_slow", "limit_seconds": limit.as_secs_f64() }),
            Self::TooLarge { size, limit } => json!({ "error": "too_large", "size": size, "limit": limit }),
            Self::TooLargeToCompare { size, limit } => {
                let reason = "the limit of a conditional write covers the current and the new value together; \
                    store large values under new keys, and update a small key that names the current one";
                json!({ "error": "too_large", "size": size, "limit": limit, "reason": reason })
            }
            Self::UnsupportedHeader { name, remedy, .. } => {
                json!({ "error": "unsupported_header", "header": name.as_str(), "reason": remedy })
            }
            Self::BadRequest { reason } => json!({ "error": "bad_request", "reason": reason }),
            Self::NotFound => json!({ "error": "not_found" }),
            Self::NoSuchPath => {
                json!({ "error": "no_such_path", "paths": ["/kv/KEY", "/kv", "/status", "/health", "/leader", "/metrics", "/ui"] })
            }
            Self::NoSuchEtcdPath => json!({
                "error": "no_such_path",
                "reason": "this group serves etcd's API: use an etcd client, or the JSON gateway",
                "paths": ["/v3/...", "/version", "/status", "/health", "/leader"],
            }),
            Self::WrongMethod => json!({ "error": "wrong_method" }),
            Self::Conflict { current } => {
                let mut body = json!({ "error": "conflict", "current": null });
                if let Some(current) = current {
                    put_bytes(&mut body, "current", current);
                }
                body
            }
            Self::StateFull { bytes, limit } => json!({ "error": "state_full", "bytes": bytes, "limit": limit }),
        }
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let mut response = (self.status(), Json(self.body())).into_response();
        let headers = response.headers_mut();
        match &self {
            Self::NotLeader { http, path, .. } => {
                // An address that is not a valid header value still appears in the body.
                let scheme = if http.starts_with("https://") { "" } else { "http://" };
                if let Ok(location) = HeaderValue::try_from(format!("{scheme}{http}{path}")) {
                    headers.insert(header::LOCATION, location);
                }
            }
            Self::Busy { .. } | Self::Starting => {
                headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
            }
            Self::Conflict { current: Some(current) } => {
                headers.insert(header::ETAG, etag(current));
            }
            Self::UnsupportedHeader { name, .. } if name == header::CONTENT_ENCODING => {
                headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
            }
            _ => {}
        }
        response
    }
}

/// Adds bytes to a JSON object: as text under `name` if they are UTF-8, or else in hexadecimal under `name_hex`.
pub(crate) fn put_bytes(object: &mut Value, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_hex")] = hex::encode(bytes).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bequest::Addresses;
    use bequest::unstable::replica::NodeId;

    fn leader(node: u64, client: &str) -> Option<Leader> {
        let addresses = Addresses { peer: "h:1".to_owned(), client: client.to_owned() };
        Some(Leader { node: NodeId(node), addresses })
    }

    #[test]
    fn a_follower_points_to_the_leaders_own_address() {
        let error = ProposeError::NotLeader { leader: leader(2, "10.0.0.2:80") };
        let response = Refusal::of_proposal(error, 1, "/kv/a?expect=b").into_response();
        assert_eq!(response.status(), StatusCode::TEMPORARY_REDIRECT);
        assert_eq!(response.headers()[header::LOCATION], "http://10.0.0.2:80/kv/a?expect=b");
    }

    #[test]
    fn no_redirect_goes_to_an_unknown_leader_or_to_this_node() {
        for leader in [None, leader(1, "10.0.0.1:80"), leader(2, "")] {
            let refusal = Refusal::of_read(ReadError::NotLeader { leader }, 1, "/kv/a");
            assert_eq!(refusal, Refusal::NoLeader);
        }
    }

    #[test]
    fn only_an_unknown_outcome_is_reported_as_unknown() {
        let status = |error| Refusal::of_proposal(error, 1, "/").into_response().status();
        assert_eq!(status(ProposeError::Unknown), StatusCode::GATEWAY_TIMEOUT);
        assert_eq!(status(ProposeError::Busy { reason: "wal" }), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(status(ProposeError::ProposalTooLarge { size: 2, limit: 1 }), StatusCode::PAYLOAD_TOO_LARGE);
        assert_eq!(status(ProposeError::ShuttingDown), StatusCode::SERVICE_UNAVAILABLE);
    }

    #[test]
    fn binary_values_are_reported_in_hexadecimal() {
        let body = Refusal::Conflict { current: Some(vec![0xff, 0x0a].into()) }.body();
        assert_eq!(body["current_hex"], "ff0a");
        assert_eq!(Refusal::Conflict { current: None }.body()["current"], Value::Null);
    }
}
