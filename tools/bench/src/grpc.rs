//! A gRPC connection to etcd's v3 API, and the messages that the benchmarks use.
//!
//! tonic runs directly on a hyper connection. Its `Channel` would add a queue and a task to every request. The client
//! shares the host's cores with etcd, so that overhead would count against etcd.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use bytes::Bytes;
use http::uri::{PathAndQuery, Uri};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

/// HTTP/2 flow control windows, in bytes.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// An RPC method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    Put,
    Range,
    Compact,
    Status,
}

impl Call {
    fn path(self) -> &'static str {
        match self {
            Self::Put => "/etcdserverpb.KV/Put",
            Self::Range => "/etcdserverpb.KV/Range",
            Self::Compact => "/etcdserverpb.KV/Compact",
            Self::Status => "/etcdserverpb.Maintenance/Status",
        }
    }
}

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
            .handshake(TokioIo::new(stream))
            .await?;
        // A connection error is reported by the next request.
        tokio::spawn(connection);
        Ok(Self { sender, origin: format!("http://{member}").parse()? })
    }

    /// Makes one unary call, without retries.
    pub(crate) async fn ask<R: Message + Default + 'static>(
        &self,
        call: Call,
        request: &(impl Message + Clone + 'static),
    ) -> Result<R, String> {
        let mut sender = self.sender.clone();
        let transport = tower::service_fn(move |request| sender.send_request(request));
        let path = PathAndQuery::from_static(call.path());
        Grpc::with_origin(transport, self.origin.clone())
            .unary(tonic::Request::new(request.clone()), path, ProstCodec::default())
            .await
            .map(tonic::Response::into_inner)
            .map_err(|status| format!("status {}: {}", i32::from(status.code()), status.message()))
    }
}

/// What every answer begins with.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Header {
    #[prost(uint64, tag = "2")]
    pub(crate) member_id: u64,
    #[prost(int64, tag = "3")]
    pub(crate) revision: i64,
}

/// Sets a key.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) value: Bytes,
}

/// An answer of which the header alone matters.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Done {
    #[prost(message, optional, tag = "1")]
    pub(crate) header: Option<Header>,
}

/// Reads a key; linearizably, as `serializable` (field 7) is not set.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
}

/// What was read.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    pub(crate) pairs: Vec<Pair>,
}

/// A key and its value.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Pair {
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) value: Bytes,
}

/// Forgets what was before a revision.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CompactionRequest {
    #[prost(int64, tag = "1")]
    pub(crate) revision: i64,
    /// Answer when it is done.
    #[prost(bool, tag = "2")]
    pub(crate) physical: bool,
}

/// Asks a member about itself.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct StatusRequest {}

/// What it says.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    pub(crate) header: Option<Header>,
    #[prost(uint64, tag = "4")]
    pub(crate) leader: u64,
}
