//! `bequest drill`: transfers leadership to a follower and back, and reports the downtime.

use std::time::Duration;

use anyhow::{anyhow, bail, ensure, Context, Result};
use bequest::admin::{Admin, MemberInfo};
use bequest::monitor::NO_ROUTES_REMEDY;
use bequest::security::ClientCredentials;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{json, Value};

use crate::logging::print;
use crate::options::Drill;

const HEALTH_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the timeouts of a transfer's steps together, so that the node's own error arrives.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 64 << 10;

#[derive(Deserialize, Serialize)]
struct Transfer {
    from: u64,
    to: u64,
    downtime_us: u64,
    baseline_us: u64,
}

pub(crate) async fn drill(Drill { place, to, format, security }: Drill) -> Result<()> {
    let nodes = Nodes { group: &place.group, credentials: security.load()? };
    let members = Admin::connect(&place.cluster.zk).await?.members(&place.group).await?;
    let (leader, follower) = nodes.choose(&members, to).await.context("drill refused, nothing was changed")?;
    let mut transfers = Vec::new();
    for (from, to) in [(leader, follower), (follower, leader)] {
        let transfer = nodes.transfer(from, to).await.with_context(|| match transfers.len() {
            0 => format!("cannot transfer leadership from node {} to node {}", from.node, to.node),
            _ => format!("leadership moved to node {}, but did not return to node {}", from.node, to.node),
        })?;
        if !format.json {
            let [downtime, baseline] = [transfer.downtime_us, transfer.baseline_us].map(Duration::from_micros);
            let (from, to) = (transfer.from, transfer.to);
            print(&format!(
                "node {from} -> node {to}: downtime {downtime:.1?} (a write before it took {baseline:.1?})"
            ));
        }
        transfers.push(transfer);
    }
    let downtime = transfers.iter().map(|transfer| transfer.downtime_us).sum();
    print(&if format.json {
        json!({ "group": place.group, "leader": leader.node, "transfers": transfers, "downtime_us": downtime })
            .to_string()
    } else {
        format!("node {} leads again; total downtime {:.1?}", leader.node, Duration::from_micros(downtime))
    });
    Ok(())
}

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

/// The client ports of a group's nodes.
pub(crate) struct Nodes<'a> {
    pub(crate) group: &'a str,
    pub(crate) credentials: ClientCredentials,
}

impl Nodes<'_> {
    /// Returns the leader and a follower, both of which are healthy and reachable from here.
    async fn choose<'m>(&self, members: &'m [MemberInfo], to: Option<u64>) -> Result<(&'m MemberInfo, &'m MemberInfo)> {
        let leader = members.iter().find(|member| member.is_leader && member.is_running());
        let leader = leader.context("the group has no leader; start its nodes, or see `bequest status`")?;
        self.check(leader).await.with_context(|| format!("the leader, node {}, is not ready", leader.node))?;
        let mut found = Vec::new();
        for follower in members.iter().filter(|member| !member.is_leader && to.is_none_or(|to| to == member.node)) {
            match self.check(follower).await {
                Ok(()) => return Ok((leader, follower)),
                Err(error) => found.push(format!("node {}: {error:#}", follower.node)),
            }
        }
        if found.is_empty() {
            found.push(to.map_or("the group has one member".to_owned(), |to| format!("node {to} is no follower")));
        }
        bail!("no healthy follower: {}; see `bequest status`", found.join(", "))
    }

    async fn check(&self, member: &MemberInfo) -> Result<()> {
        ensure!(member.is_live, "it is not running");
        if let Some(cause) = member.stopped() {
            bail!("it has stopped: {cause}");
        }
        ensure!(member.level > Some(1), "it runs the first release, which cannot take part");
        let path = format!("/health?group={}", self.group);
        self.send(member, Method::GET, &path, Bytes::new(), HEALTH_TIMEOUT).await.map(drop)
    }

    async fn transfer(&self, from: &MemberInfo, to: &MemberInfo) -> Result<Transfer> {
        let body = json!({ "group": self.group, "to": to.node }).to_string().into();
        let response = self.send(from, Method::POST, "/leader/transfer", body, TRANSFER_TIMEOUT).await?;
        parse(&response)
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
            bail!(Refused { status, reason: reason.replace(char::is_control, " ") });
        }
        Ok(body)
    }

    async fn exchange(&self, address: &str, request: Request<Full<Bytes>>) -> Result<(StatusCode, Bytes)> {
        let stream = self.credentials.connect(address, b"http/1.1").await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        // It ends when the sender is dropped, and the sender reports its errors.
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(|error| anyhow!(error))?;
        Ok((head.status, body.to_bytes()))
    }
}
