//! A gRPC client of etcd's v3 API, for both etcd and bequest.
//!
//! tonic runs directly on a hyper connection. Its `Channel` would add a queue and a task to every request. The client
//! shares the host's cores with etcd, so that overhead would count against etcd.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bequest::etcd::client::Call;
use bequest::etcd::proto::{
    CompactionRequest, MoveLeaderRequest, PutRequest, RangeRequest, RangeResponse, StatusRequest, StatusResponse,
};
use bequest::security::ClientCredentials;
use bequest_harness::Node;
use http::uri::{PathAndQuery, Uri};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::body::Body;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use super::values::{SMALL_BYTES, Values};
use super::{Target, lock};
use crate::wait::{SETTLE_TIMEOUT, poll};

const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// HTTP/2 flow control windows, in bytes.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// A client port, and the credentials for it. An address converts into one without any.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) credentials: ClientCredentials,
}

impl From<SocketAddr> for Server {
    fn from(address: SocketAddr) -> Self {
        Self { address, credentials: ClientCredentials::default() }
    }
}

impl From<&Node> for Server {
    fn from(node: &Node) -> Self {
        Self { address: node.http, credentials: node.credentials.clone() }
    }
}

impl Server {
    /// Opens a stream for HTTP/2, with TLS if the credentials have it.
    pub(crate) async fn dial(&self) -> Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>> {
        self.credentials.connect(&self.address.to_string(), b"h2").await.context("cannot connect")
    }
}

/// One connection. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    sender: SendRequest<Body>,
    origin: Uri,
    authorization: Option<AsciiMetadataValue>,
}

impl Connection {
    pub(crate) async fn open(server: impl Into<Server>) -> Result<Self> {
        let server = server.into();
        Self::over(server.dial().await?, &server).await
    }

    pub(crate) async fn over(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        Server { address, credentials }: &Server,
    ) -> Result<Self> {
        let authorization = credentials.current_token().map(|token| format!("Bearer {token}").parse()).transpose()?;
        let (sender, connection) = Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            // Late responses to cancelled calls must not close the connection.
            .max_local_error_reset_streams(None)
            .handshake(TokioIo::new(stream))
            .await?;
        // A connection error is reported by the next request.
        tokio::spawn(connection);
        Ok(Self { sender, origin: format!("http://{address}").parse()?, authorization })
    }

    /// Makes one unary call, without retries.
    pub(crate) async fn ask<C: Call>(&self, request: &C) -> Result<C::Response> {
        let response = self.call(Request::new(request.clone())).await;
        response.map_err(|status| anyhow!("status {}: {}", i32::from(status.code()), status.message()))
    }

    /// Makes one unary call with a `grpc-timeout`, and cancels it after that time.
    pub(crate) async fn ask_within<C: Call>(&self, request: C, timeout: Duration) -> Result<C::Response, Status> {
        let mut request = Request::new(request);
        request.set_timeout(timeout);
        tokio::time::timeout(timeout, self.call(request)).await.map_err(|_| Status::deadline_exceeded("timed out"))?
    }

    async fn call<C: Call>(&self, mut request: Request<C>) -> Result<C::Response, Status> {
        if let Some(value) = &self.authorization {
            request.metadata_mut().insert("authorization", value.clone());
        }
        let mut sender = self.sender.clone();
        let transport = tower::service_fn(move |request| sender.send_request(request));
        let path = PathAndQuery::from_static(C::PATH);
        tonic::client::Grpc::with_origin(transport, self.origin.clone())
            .unary(request, path, ProstCodec::default())
            .await
            .map(tonic::Response::into_inner)
    }
}

/// Puts and ranges, with one connection per route. A route connects on first use, and again after a disconnection.
#[derive(Debug)]
pub(crate) struct Grpc {
    routes: Vec<(Server, Mutex<Option<Connection>>)>,
    values: Values,
}

impl Grpc {
    /// One route to each server.
    pub(crate) fn new(servers: &[impl Clone + Into<Server>], values: &Values) -> Arc<Self> {
        let routes = servers.iter().map(|server| (server.clone().into(), Mutex::default())).collect();
        Arc::new(Self { routes, values: values.clone() })
    }

    /// Several routes to one server. They connect now, so that concurrent requests share them from the start.
    pub(crate) async fn connect(server: impl Into<Server>, connections: usize, values: &Values) -> Result<Arc<Self>> {
        let client = Self::new(&vec![server.into(); connections], values);
        for route in 0..connections {
            client.connection(route).await?;
        }
        Ok(client)
    }

    async fn connection(&self, route: usize) -> Result<Connection> {
        let (server, slot) = &self.routes[route % self.routes.len()];
        let open = lock(slot).clone().filter(|connection| !connection.sender.is_closed());
        if let Some(connection) = open {
            return Ok(connection);
        }
        let connection = Connection::open(server.clone()).await?;
        *lock(slot) = Some(connection.clone());
        Ok(connection)
    }
}

impl Target for Grpc {
    async fn write(&self, route: usize, number: u64, bytes: usize) -> Result<()> {
        self.connection(route).await?.ask(&put(&self.values, number, bytes)).await.map(drop)
    }

    async fn read(&self, route: usize, number: u64) -> Result<()> {
        check_range(&self.connection(route).await?.ask(&range(number)).await?)
    }
}

pub(crate) fn put(values: &Values, number: u64, bytes: usize) -> PutRequest {
    PutRequest { key: Values::key(number, bytes), value: values.value(number, bytes), ..Default::default() }
}

pub(crate) fn range(number: u64) -> RangeRequest {
    RangeRequest { key: Values::key(number, SMALL_BYTES), ..Default::default() }
}

pub(crate) fn check_range(response: &RangeResponse) -> Result<()> {
    ensure!(response.kvs.first().is_some_and(|pair| pair.value.len() == SMALL_BYTES), "not found");
    Ok(())
}

pub(crate) async fn status(server: impl Into<Server>) -> Result<StatusResponse> {
    let server = server.into();
    let address = server.address;
    let status = Connection::open(server).await?.ask_within(StatusRequest {}, STATUS_TIMEOUT).await;
    status.with_context(|| format!("no status from {address}"))
}

/// Waits until all servers name the same leader, and returns its position. One that was paused may be out of date.
pub(crate) async fn leader(servers: &[impl Clone + Into<Server>]) -> Result<usize> {
    let agreed = async || {
        let mut statuses = Vec::new();
        for server in servers {
            let Ok(status) = status(server.clone()).await else { return Ok(None) };
            statuses.push((status.header.unwrap_or_default().member_id, status.leader));
        }
        Ok(statuses.iter().position(|(id, _)| statuses.iter().all(|(_, leader)| leader == id)))
    };
    poll("a leader that all servers know", SETTLE_TIMEOUT, agreed).await
}

/// Returns once `successor` leads.
pub(crate) async fn move_leader(leader: SocketAddr, successor: SocketAddr) -> Result<()> {
    let request = MoveLeaderRequest { target_id: status(successor).await?.header.unwrap_or_default().member_id };
    let moved = Connection::open(leader).await?.ask_within(request, SETTLE_TIMEOUT).await;
    moved.map(drop).context("cannot move the leadership")
}

/// Discards the history up to the current revision. With `physical`, it also waits for the deletion.
pub(crate) async fn compact(server: impl Into<Server>, physical: bool) -> Result<()> {
    let server = server.into();
    let revision = status(server.clone()).await?.header.unwrap_or_default().revision;
    let request = CompactionRequest { revision, physical };
    match Connection::open(server).await?.ask_within(request, SETTLE_TIMEOUT).await {
        // Nothing was written since the last compaction.
        Err(status) if status.code() == tonic::Code::OutOfRange => Ok(()),
        result => result.map(drop).context("cannot compact"),
    }
}
