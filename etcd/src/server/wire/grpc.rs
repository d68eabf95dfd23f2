//! gRPC's framing: a compression flag and a length before each message, and the status in the trailers.

use std::any::TypeId;
use std::convert::Infallible;
use std::pin::Pin;

use axum::body::Body;
use axum::response::Response;
use bytes::{Buf, Bytes, BytesMut};
use futures::{FutureExt, Stream, StreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, message, skip_field};
use tonic::Status;

use super::{Framing, Message, Replies};
use crate::proto::{RangeResponse, TxnRequest};
use crate::server::config::REQUEST_BYTES_MAX;
use crate::server::errors;
use crate::server::memory::{BLOCK_BYTES, Pieces, Reply};
use crate::store::{NESTED_OPERATIONS_MAX, NESTING_MAX, StoreError};

const PREFIX_BYTES: usize = 5;

/// A frame of this size takes no further message.
const COALESCED_BYTES_MAX: usize = 8 << 10;

/// Removes the first message from `buffer`, if it is complete.
pub(super) fn split(buffer: &mut BytesMut) -> Result<Option<Bytes>, Status> {
    let Some(mut prefix) = buffer.get(..PREFIX_BYTES) else { return Ok(None) };
    if prefix.get_u8() != 0 {
        return Err(Status::unimplemented("compressed requests are not supported; turn off the client's compression"));
    }
    let size = prefix.get_u32() as usize;
    if size > REQUEST_BYTES_MAX {
        return Err(errors::too_large());
    }
    if buffer.len() < PREFIX_BYTES + size {
        return Ok(None);
    }
    buffer.advance(PREFIX_BYTES);
    Ok(Some(buffer.split_to(size).freeze()))
}

pub(super) fn decode<Q: Message>(encoded: Bytes) -> Result<Q, Status> {
    if TypeId::of::<Q>() == TypeId::of::<TxnRequest>() {
        check_txn(&encoded, 1, &mut 0)?;
    }
    Q::decode(encoded).map_err(malformed)
}

fn malformed(error: DecodeError) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Bounds the stack and the memory for decoding a transaction, where an operation of 2 bytes takes 200.
fn check_txn(encoded: &[u8], depth: usize, elements: &mut usize) -> Result<(), Status> {
    if depth > NESTING_MAX {
        let text = format!("transaction is nested too deeply: limit={NESTING_MAX}; flatten or split it");
        return Err(Status::invalid_argument(text));
    }
    for_each_message(encoded, &mut |tag, element| {
        *elements += 1;
        if *elements > NESTED_OPERATIONS_MAX {
            return Err(errors::of_store(StoreError::TooManyOperations));
        }
        // Fields 2 and 3 are the branches, and field 4 of an operation is a nested transaction.
        match tag {
            2 | 3 => for_each_message(element, &mut |tag, nested| match tag {
                4 => check_txn(nested, depth + 1, elements),
                _ => Ok(()),
            }),
            _ => Ok(()),
        }
    })
}

type Visit<'a> = &'a mut dyn FnMut(u32, &[u8]) -> Result<(), Status>;

/// Visits the length-delimited fields of an encoded message.
fn for_each_message(mut encoded: &[u8], visit: Visit<'_>) -> Result<(), Status> {
    while !encoded.is_empty() {
        let (tag, kind) = decode_key(&mut encoded).map_err(malformed)?;
        let mut field = encoded;
        skip_field(kind, tag, &mut encoded, DecodeContext::default()).map_err(malformed)?;
        if kind == WireType::LengthDelimited {
            decode_varint(&mut field).map_err(malformed)?;
            visit(tag, &field[..field.len() - encoded.len()])?;
        }
    }
    Ok(())
}

pub(super) fn encode(message: &impl Message, size: usize) -> Vec<u8> {
    let mut out = Vec::new();
    append(&mut out, message, size);
    out
}

/// Encodes a large response in blocks. It frees each value on the way, so the two together hardly exceed `size`.
pub(super) fn encode_list(mut list: RangeResponse, size: usize) -> Vec<Vec<u8>> {
    const KVS_TAG: u32 = 2;
    let kvs = std::mem::take(&mut list.kvs);
    let mut blocks = Vec::new();
    let mut encoded = Vec::from(prefix(size));
    // Protobuf's fields may come in any order.
    prost::Message::encode_raw(&list, &mut encoded);
    for kv in kvs {
        message::encode(KVS_TAG, &kv, &mut encoded);
        while let Some(block) = encoded.get(..BLOCK_BYTES) {
            blocks.push(block.to_vec());
            encoded.drain(..BLOCK_BYTES);
        }
    }
    blocks.extend(encoded.chunks(BLOCK_BYTES).map(<[u8]>::to_vec));
    blocks
}

fn append(out: &mut Vec<u8>, message: &impl Message, size: usize) {
    out.reserve(PREFIX_BYTES + size);
    out.extend(prefix(size));
    message.encode_raw(out);
}

fn prefix(size: usize) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = u32::try_from(size).expect("responses are limited to less than 4 GiB").to_be_bytes();
    [0, a, b, c, d]
}

pub(super) fn success(encoded: Pieces) -> Response {
    respond(stream::iter(encoded.map(Frame::data).chain([trailers(None)])))
}

pub(super) fn stream<R: Message>(responses: Replies<R>, framing: Framing) -> Response {
    let frames = stream::unfold(Some(responses.peekable()), move |responses| async move {
        let mut responses = responses?;
        let (mut encoded, mut memory) = match responses.next().await {
            Some(Ok(Reply { message, memory })) => (encode(&message, message.encoded_len()), memory),
            end => {
                let last = trailers(end.and_then(Result::err).as_ref());
                return Some((stream::iter([last]).right_stream(), None));
            }
        };
        while framing == Framing::Coalesced && encoded.len() < COALESCED_BYTES_MAX {
            let Some(Some(Ok(next))) = Pin::new(&mut responses).next_if(Result::is_ok).now_or_never() else { break };
            append(&mut encoded, &next.message, next.message.encoded_len());
            memory = memory.larger(next.memory);
        }
        Some((stream::iter(memory.fill(encoded).map(Frame::data)).left_stream(), Some(responses)))
    });
    respond(frames.flatten())
}

fn trailers(error: Option<&Status>) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    match error {
        // It fails only for invalid details, which this server never sets, and has then added the code.
        Some(status) => drop(status.add_header(&mut trailers)),
        None => drop(trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"))),
    }
    Frame::trailers(trailers)
}

fn respond(frames: impl Stream<Item = Frame<Bytes>> + Send + 'static) -> Response {
    let mut response = Response::new(Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>))));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
