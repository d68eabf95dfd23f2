//! The two protocols in which calls arrive: gRPC, and JSON over HTTP as etcd's gateway speaks it.
//!
//! gRPC messages are framed here and not by tonic, because requests must be charged to a budget as they arrive and
//! inspected before they are decoded, and large responses must be encoded off the async workers.

mod gateway;
mod grpc;

use std::any::Any;
use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use http_body_util::BodyExt;
use tonic::Status;

use super::budget::{Budget, Charge};
use super::config::REQUEST_BYTES_MAX;
use super::errors;
use super::memory::{Account, BLOCK_BYTES, Pieces, Purpose, Reply};
use crate::proto::RangeResponse;
use crate::proto::json::Json;

/// Requests up to this size are not charged, so that large writes cannot crowd out reads and lease renewals.
const UNCHARGED_BYTES_MAX: usize = 16 << 10;

/// How much of a refused HTTP/1 request is read and discarded. A client that cannot finish sending sees no response.
const DISCARD_BYTES_MAX: usize = 32 << 20;

pub(super) trait Message: prost::Message + Json + Default + 'static {}

impl<T: prost::Message + Json + Default + 'static> Message for T {}

/// A stream of messages. Consumers stop at the first error.
pub(super) type Messages<T> = BoxStream<'static, Result<T, Status>>;

/// Messages that have their memory.
pub(super) type Replies<T> = Messages<Reply<T>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wire {
    Grpc,
    Json,
}

impl Wire {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        match headers.get(CONTENT_TYPE) {
            Some(kind) if kind.as_bytes().starts_with(b"application/grpc") => Self::Grpc,
            _ => Self::Json,
        }
    }

    /// About how much a message takes that has `size` in protobuf.
    pub(super) fn encoded_bytes(self, size: usize) -> usize {
        match self {
            Self::Grpc => size,
            Self::Json => size + size / 2 + 256,
        }
    }

    /// Encodes the response of a unary call. `size` is its size in protobuf.
    pub(super) fn encode(self, Reply { mut message, memory }: Reply<impl Message>, size: usize) -> Pieces {
        let list = (&mut message as &mut dyn Any).downcast_mut::<RangeResponse>();
        let encoded = match (self, list) {
            (Self::Grpc, Some(list)) if size > BLOCK_BYTES => {
                return memory.fill_blocks(grpc::encode_list(std::mem::take(list), size));
            }
            (Self::Grpc, _) => grpc::encode(&message, size),
            (Self::Json, _) => gateway::encode(&message, self.encoded_bytes(size)),
        };
        drop(message);
        memory.fill(encoded)
    }

    pub(super) fn success(self, encoded: Pieces) -> Response {
        match self {
            Self::Grpc => grpc::success(encoded),
            Self::Json => gateway::success(encoded),
        }
    }

    pub(super) fn failure(self, status: &Status) -> Response {
        match self {
            Self::Grpc => status.clone().into_http(),
            Self::Json => gateway::failure(status),
        }
    }

    pub(super) async fn stream<R: Message>(self, responses: Replies<R>, framing: Framing) -> Result<Response, Status> {
        match self {
            Self::Grpc => Ok(grpc::stream(responses, framing)),
            Self::Json => {
                // An empty stream is polled again after its end.
                let mut responses = responses.fuse();
                // An early error needs an HTTP status: Patroni takes a 200 without a TTL for a lost lease.
                let first = responses.next().await.transpose()?;
                Ok(gateway::stream(stream::iter(first.map(Ok)).chain(responses).boxed()))
            }
        }
    }
}

/// How the messages of a gRPC stream are put into frames.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Framing {
    Separate,
    /// Small messages share a frame. Some HTTP/2 clients close a connection that sends thousands of small ones.
    ///
    /// The stream is then polled ahead and may be left pending, so it must not wait for a lane.
    Coalesced,
}

/// Passes on each message once there is memory for its encoding.
pub(super) fn pace<R: Message>(account: Arc<Account>, purpose: Purpose, responses: Messages<R>) -> Replies<R> {
    Box::pin(responses.and_then(move |message| {
        account.clone().reserve(purpose, message.encoded_len()).map(|memory| Ok(Reply { message, memory }))
    }))
}

/// Splits a request body into messages and decodes them.
pub(super) struct Inbound {
    wire: Wire,
    body: Body,
    buffer: BytesMut,
    scanner: gateway::Scanner,
    memory: Arc<Budget>,
    charge: Option<Charge>,
}

impl Inbound {
    pub(super) fn new(wire: Wire, body: Body, memory: Arc<Budget>) -> Self {
        Self { wire, body, buffer: BytesMut::new(), scanner: gateway::Scanner::default(), memory, charge: None }
    }

    /// The only message of the body, and the charge for its memory.
    pub(super) async fn single<Q: Message>(mut self) -> Result<(Q, Option<Charge>), Status> {
        match self.only().await {
            Ok(message) => Ok((message, self.charge)),
            Err(status) => {
                if self.wire == Wire::Json {
                    self.discard().await;
                }
                Err(status)
            }
        }
    }

    pub(super) fn into_stream<Q: Message>(self) -> Messages<Q> {
        Box::pin(stream::try_unfold(self, |mut inbound| async move {
            let message = inbound.next().await?;
            if inbound.buffer.is_empty() {
                // An idle stream keeps neither the memory of its last message nor the charge for it.
                inbound.buffer = BytesMut::new();
                inbound.charge = None;
            }
            Ok(message.map(|message| (message, inbound)))
        }))
    }

    async fn only<Q: Message>(&mut self) -> Result<Q, Status> {
        match (self.next().await?, self.wire) {
            (None, Wire::Json) => Ok(Q::default()),
            (None, Wire::Grpc) => Err(Status::invalid_argument("the call has no request message")),
            (Some(message), _) => match self.next_encoded().await? {
                None => Ok(message),
                Some(_) => Err(Status::invalid_argument("the call has more than one request message")),
            },
        }
    }

    async fn next<Q: Message>(&mut self) -> Result<Option<Q>, Status> {
        let Some(encoded) = self.next_encoded().await? else { return Ok(None) };
        match self.wire {
            Wire::Grpc => grpc::decode(encoded).map(Some),
            Wire::Json => match gateway::decode::<Q>(&encoded)? {
                message if message.encoded_len() > REQUEST_BYTES_MAX => Err(errors::too_large()),
                message => Ok(Some(message)),
            },
        }
    }

    async fn next_encoded(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            let message = match self.wire {
                Wire::Grpc => grpc::split(&mut self.buffer)?,
                Wire::Json => self.scanner.split(&mut self.buffer)?,
            };
            if message.is_some() {
                return Ok(message);
            }
            match self.body.frame().await {
                Some(Ok(frame)) => self.append(frame.data_ref().map_or(&[], |data| data))?,
                Some(Err(error)) => return Err(Status::cancelled(format!("cannot read the request: {error}"))),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(Status::invalid_argument("the request ends within a message")),
            }
        }
    }

    fn append(&mut self, data: &[u8]) -> Result<(), Status> {
        let size = self.buffer.len() + data.len();
        if size > UNCHARGED_BYTES_MAX && !self.charge.get_or_insert_with(|| self.memory.overdraw(0)).raise_to(size) {
            return Err(errors::busy());
        }
        self.buffer.extend_from_slice(data);
        Ok(())
    }

    async fn discard(mut self) {
        self.buffer = BytesMut::new();
        self.charge = None;
        let mut discarded = 0;
        while discarded < DISCARD_BYTES_MAX {
            let Some(Ok(frame)) = self.body.frame().await else { return };
            discarded += frame.data_ref().map_or(0, Bytes::len);
        }
    }
}
