//! A gRPC connection to etcd's v3 API.
//!
//! tonic runs directly on a hyper connection. Its `Channel` would add a queue and a task to every request. The client
//! shares the host's cores with etcd, so that overhead would count against etcd.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use bequest::etcd::client::Call;
use http::uri::{PathAndQuery, Uri};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

/// HTTP/2 flow control windows, in bytes.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// One connection. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    sender: SendRequest<Body>,
    origin: Uri,
}

impl Connection {
    /// Connects to a member.
    pub(crate) async fn open(member: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(member).await.context("no connection to etcd")?;
        stream.set_nodelay(true)?;
        let (sender, connection) = Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            // Late responses to cancelled calls must not close the connection.
            .max_local_error_reset_streams(None)
            .handshake(TokioIo::new(stream))
            .await?;
        // A connection error is reported by the next request.
        tokio::spawn(connection);
        Ok(Self { sender, origin: format!("http://{member}").parse()? })
    }

    /// Makes one unary call, without retries.
    pub(crate) async fn ask<C: Call>(&self, request: &C) -> Result<C::Response, String> {
        let response = self.call(Request::new(request.clone())).await;
        response.map_err(|status| format!("status {}: {}", i32::from(status.code()), status.message()))
    }

    /// Makes one unary call with a `grpc-timeout`, and cancels it after that time.
    pub(crate) async fn ask_within<C: Call>(&self, request: C, timeout: Duration) -> Result<C::Response, Status> {
        let mut request = Request::new(request);
        request.set_timeout(timeout);
        tokio::time::timeout(timeout, self.call(request)).await.map_err(|_| Status::deadline_exceeded("timed out"))?
    }

    async fn call<C: Call>(&self, request: Request<C>) -> Result<C::Response, Status> {
        let mut sender = self.sender.clone();
        let transport = tower::service_fn(move |request| sender.send_request(request));
        let path = PathAndQuery::from_static(C::PATH);
        Grpc::with_origin(transport, self.origin.clone())
            .unary(request, path, ProstCodec::default())
            .await
            .map(tonic::Response::into_inner)
    }
}
