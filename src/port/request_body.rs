//! Reads and discards the rest of a request's body after an early response, such as a refusal.
//!
//! If a body stays unread, hyper resets the HTTP/2 stream or closes the HTTP/1.1 connection, and a client that is still
//! sending reports that instead of the response.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::http::{Request, Version, header};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::runtime::Handle;

use super::heads::{InBody, Meter};
use super::unread::{STREAM_BYTES, Unread};

/// How long a client may continue to send after its response.
pub(super) const DISCARD_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) struct RequestBody {
    /// `None` after its end.
    body: Option<Incoming>,
    /// The client waits for `100 Continue`, which the first read sends.
    is_withheld: bool,
    /// Only with HTTP/1.1.
    in_body: Option<InBody>,
    unread: Arc<Unread>,
}

impl RequestBody {
    /// Call this before the connection reads again.
    pub(super) fn wrap(request: Request<Incoming>, unread: Arc<Unread>, meter: &Arc<Meter>) -> Request<Self> {
        let expect = request.headers().get(header::EXPECT);
        let expects_continue = expect.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        let is_withheld = expects_continue && request.version() == Version::HTTP_11;
        let is_http2 = request.version() == Version::HTTP_2;
        let in_body = if is_http2 { None } else { meter.end_head(!request.body().is_end_stream()) };
        request.map(|body| Self { body: Some(body), is_withheld, in_body, unread })
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        self.is_withheld = false;
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(context));
        if !matches!(frame, Some(Ok(_))) {
            self.body = None;
            self.in_body = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let Some(mut body) = self.body.take() else { return };
        if self.is_withheld || body.is_end_stream() {
            return;
        }
        let Ok(runtime) = Handle::try_current() else { return };
        let charge = self.unread.charge(STREAM_BYTES);
        let in_body = self.in_body.take();
        runtime.spawn(async move {
            let discard = async { while let Some(Ok(_)) = body.frame().await {} };
            let _ = tokio::time::timeout(DISCARD_TIME_MAX, discard).await;
            drop((charge, in_body));
        });
    }
}
