//! Requests to the operator's routes of a group's nodes.

use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use bequest::admin::MemberInfo;
use bequest::security::ClientCredentials;
use bequest::unstable::{NO_ROUTES_REMEDY, transfer_obstacle};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Why nothing that serves the operator's routes was found at a node's client address.
#[derive(Debug, thiserror::Error)]
#[error("{0}; {NO_ROUTES_REMEDY}")]
pub(crate) struct NoRoutes(pub(crate) String);

/// A node's response that is not a success.
#[derive(Debug, thiserror::Error)]
#[error("{status}: {reason}")]
pub(crate) struct Refused {
    pub(crate) status: StatusCode,
    reason: String,
}

/// Parses a successful response, which may come from a service's own route of the same path.
pub(crate) fn parse<T: DeserializeOwned>(response: &[u8]) -> Result<T> {
    Ok(serde_json::from_slice(response).map_err(|error| NoRoutes(format!("unexpected response: {error}")))?)
}

/// Checks whether the member `node` could take over at once, according to `status`, which may come from any node.
///
/// # Errors
/// Why it could not. The text continues a sentence that begins with the member, as in "node 2 has stopped".
pub(crate) fn can_take_over(status: &Value, node: u64) -> Result<(), String> {
    let mut members = status["members"].as_array().into_iter().flatten();
    let member = members.find(|member| member["node"] == node).ok_or("has not reported its condition")?;
    if let Some(cause) = member["stopped"].as_str() {
        return Err(format!("has stopped: {cause}"));
    }
    if member["connected"] != true {
        return Err("has no link to the leader".to_owned());
    }
    if let Some(cause) = member["unready"].as_str() {
        return Err(cause.to_owned());
    }
    let takeover_time = Duration::from_micros(member["takeover_us"].as_u64().unwrap_or(0));
    match transfer_obstacle(takeover_time) {
        Some(obstacle) => Err(obstacle),
        None => Ok(()),
    }
}

/// The client ports of a group's nodes.
pub(crate) struct Nodes<'a> {
    pub(crate) group: &'a str,
    pub(crate) credentials: ClientCredentials,
}

impl Nodes<'_> {
    /// Returns a member's `/status` for the group.
    pub(crate) async fn status(&self, member: &MemberInfo) -> Result<Value> {
        self.status_with(member, "").await
    }

    /// Like [`Self::status`], with further parameters, such as `&disk`.
    pub(crate) async fn status_with(&self, member: &MemberInfo, parameters: &str) -> Result<Value> {
        ensure!(member.is_live, "it is not running");
        let path = format!("/status?group={}{parameters}", self.group);
        let status: Value = parse(&self.send(member, Method::GET, &path, Bytes::new(), STATUS_TIMEOUT).await?)?;
        ensure!(
            status["node"].is_u64() && status["group"].is_string(),
            NoRoutes("unexpected response to /status".to_owned())
        );
        ensure!(status["group"] == self.group && status["node"] == member.node, "its address serves another node");
        Ok(status)
    }

    /// Succeeds if a member passes a health check, such as `/health`, for the group.
    pub(crate) async fn probe(&self, member: &MemberInfo, route: &str) -> Result<()> {
        let path = format!("{route}?group={}", self.group);
        self.send(member, Method::GET, &path, Bytes::new(), PROBE_TIMEOUT).await.map(drop)
    }

    /// Returns the body of a successful response.
    pub(crate) async fn send(
        &self,
        node: &MemberInfo,
        method: Method,
        path: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes> {
        let address =
            node.addresses.as_ref().map(|addresses| addresses.client.as_str()).filter(|text| !text.is_empty());
        let address = address.ok_or_else(|| NoRoutes("it has no client address".to_owned()))?;
        self.send_to(address, method, path, body, limit).await
    }

    /// Like [`Self::send`], but to any address.
    pub(crate) async fn send_to(
        &self,
        address: &str,
        method: Method,
        path: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes> {
        let host = address.split_once("://").map_or(address, |(_, host)| host);
        let mut request = Request::builder().method(method).uri(path).header(HOST, host);
        if let Some(token) = self.credentials.current_token() {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.header(CONTENT_TYPE, "application/json").body(Full::new(body));
        let exchange = async { tokio::time::timeout(limit, self.exchange(address, request?)).await? };
        let (status, body) =
            exchange.await.map_err(|error| NoRoutes(format!("no response from {address:?}: {error:#}")))?;
        if matches!(status, StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED) {
            bail!(NoRoutes(format!("{address:?} does not serve {path}")));
        }
        if !status.is_success() {
            let refusal: Value = serde_json::from_slice(&body).unwrap_or_default();
            let reason = refusal["reason"].as_str().or(refusal["error"].as_str()).unwrap_or_default();
            bail!(Refused { status, reason: reason.to_owned() });
        }
        Ok(body)
    }

    async fn exchange(&self, address: &str, request: Request<Full<Bytes>>) -> Result<(StatusCode, Bytes)> {
        let stream = self.credentials.connect(address, b"http/1.1").await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        // The connection's task ends when the sender is dropped, and the sender reports its errors.
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(|error| anyhow!(error))?;
        Ok((head.status, body.to_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_linked_member_that_keeps_up_can_take_over() {
        for (field, value, expected) in [
            ("takeover_us", json!(999_000), None),
            ("takeover_us", json!(2_000_000), Some("needs 2 s or more")),
            ("connected", json!(false), Some("has no link")),
            ("stopped", json!("disk full"), Some("has stopped: disk full")),
            ("unready", json!("is still recovering"), Some("is still recovering")),
            ("node", json!(3), Some("has not reported")),
        ] {
            let mut status = json!({ "members": [{ "node": 2, "connected": true }] });
            status["members"][0][field] = value;
            let cause = can_take_over(&status, 2).err();
            assert_eq!(cause.is_some(), expected.is_some(), "{field}: {cause:?}");
            assert!(cause.unwrap_or_default().starts_with(expected.unwrap_or_default()), "{field}");
        }
    }
}
