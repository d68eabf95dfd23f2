//! The JSON gateway's framing: a sequence of objects in each direction.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::Response;
use bytes::{Buf, Bytes, BytesMut};
use futures::{StreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use hyper::body::{Frame, SizeHint};
use serde_json::json;
use tonic::{Code, Status};

use super::{Message, Replies};
use crate::server::config::REQUEST_BYTES_MAX;
use crate::server::errors;
use crate::server::memory::{Pieces, Reply};
use crate::store::NESTING_MAX;

/// Leaves room for base64 and field names.
const TEXT_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX;

/// A nested transaction takes three levels, and the innermost operation a few more.
const DEPTH_MAX: usize = 3 * NESTING_MAX + 8;

/// Bounds the memory for parsing, which is far larger than the text for small values.
const VALUES_MAX: usize = 65_536;

/// Finds the end of a JSON object that arrives in pieces, and refuses one that is costly to parse.
#[derive(Default)]
pub(super) struct Scanner {
    /// The blanks before the object, which are dropped, but count towards its text.
    blanks: usize,
    scanned: usize,
    depth: usize,
    values: usize,
    in_string: bool,
    escaped: bool,
}

impl Scanner {
    /// Removes the first object from `buffer`, if it is complete. Between calls, `buffer` may only grow.
    pub(super) fn split(&mut self, buffer: &mut BytesMut) -> Result<Option<Bytes>, Status> {
        if self.scanned == 0 {
            let blanks = buffer.len() - buffer.trim_ascii_start().len();
            buffer.advance(blanks);
            self.blanks += blanks;
            if self.blanks > TEXT_BYTES_MAX {
                return Err(errors::too_large());
            }
            if buffer.first().is_some_and(|first| *first != b'{') {
                return Err(Status::invalid_argument("request must be a JSON object"));
            }
        }
        while let Some(&byte) = buffer.get(self.scanned) {
            self.scan(byte)?;
            if self.depth == 0 {
                return Ok(Some(buffer.split_to(std::mem::take(self).scanned).freeze()));
            }
        }
        Ok(None)
    }

    fn scan(&mut self, byte: u8) -> Result<(), Status> {
        self.scanned += 1;
        match byte {
            _ if self.escaped => self.escaped = false,
            b'"' => self.in_string = !self.in_string,
            _ if self.in_string => self.escaped = byte == b'\\',
            b'{' | b'[' => {
                self.depth += 1;
                self.values += 1;
            }
            b'}' | b']' => self.depth -= 1,
            b',' => self.values += 1,
            _ => {}
        }
        if self.blanks + self.scanned > TEXT_BYTES_MAX || self.values > VALUES_MAX {
            return Err(errors::too_large());
        }
        if self.depth > DEPTH_MAX {
            let text = format!("request is nested too deeply: limit={NESTING_MAX} transactions; flatten or split it");
            return Err(Status::invalid_argument(text));
        }
        Ok(())
    }
}

pub(super) fn decode<Q: Message>(text: &[u8]) -> Result<Q, Status> {
    let malformed = |error| Status::invalid_argument(format!("request is not valid JSON: {error}"));
    Q::read(serde_json::from_slice(text).map_err(malformed)?)
        .map_err(|error| Status::invalid_argument(error.to_string()))
}

pub(super) fn encode(message: &impl Message, capacity: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(capacity);
    message.write(&mut out);
    out
}

pub(super) fn success(encoded: Pieces) -> Response {
    respond(StatusCode::OK, Body::new(SizedBody(encoded)))
}

/// Unlike a stream of the pieces, it has a `Content-Length`.
struct SizedBody(Pieces);

impl hyper::body::Body for SizedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.next().map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.remaining_bytes() == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.remaining_bytes() as u64)
    }
}

pub(super) fn failure(status: &Status) -> Response {
    // Older clients read `error`, and newer ones `message`.
    let body = json!({ "error": status.message(), "code": status.code() as i32, "message": status.message() });
    let mut response = respond(http_status(status), body.to_string().into());
    response.headers_mut().extend(status.metadata().clone().into_headers());
    response
}

/// Sends each message as one line in its own HTTP chunk. etcd3gw parses chunks, and other clients lines.
pub(super) fn stream<R: Message>(responses: Replies<R>) -> Response {
    let lines = stream::unfold(Some(responses), |responses| async move {
        let mut responses = responses?;
        Some(match responses.next().await? {
            Ok(Reply { message, memory }) => (memory.fill_whole(result_line(&message)), Some(responses)),
            Err(status) => (error_line(&status).into(), None),
        })
    });
    respond(StatusCode::OK, Body::from_stream(lines.map(Ok::<_, Infallible>)))
}

fn result_line(message: &impl Message) -> Vec<u8> {
    let mut line = br#"{"result":"#.to_vec();
    message.write(&mut line);
    line.extend_from_slice(b"}\n");
    line
}

fn error_line(status: &Status) -> Vec<u8> {
    let code = status.code() as i32;
    let http_code = http_status(status).as_u16();
    let error = json!({ "code": code, "grpc_code": code, "http_code": http_code, "message": status.message() });
    format!("{}\n", json!({ "error": error })).into_bytes()
}

fn respond(status: StatusCode, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn http_status(status: &Status) -> StatusCode {
    match status.code() {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        // HTTP clients repeat a request after a 429.
        Code::ResourceExhausted if errors::exceeds_own_limit(status) => StatusCode::BAD_REQUEST,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
