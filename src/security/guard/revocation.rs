//! Ends what outlasts the check of its token: streamed responses, and waits for a lock or an election.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use bequest_security::{Access, Cause, ClientPort, Refusal};
use futures::FutureExt;
use futures::future::{BoxFuture, Fuse, FusedFuture};
use hyper::body::Frame;

use crate::port::waits_for_others;

/// Serves a request that has been granted `access`.
///
/// Any other call completes, because a refusal must mean that it had no effect.
///
/// # Errors
/// If the token is revoked while the request waits for others.
pub(super) async fn serve(
    port: &ClientPort,
    access: Access,
    request: Request,
    next: Next,
) -> Result<Response, Refusal> {
    let Some(revoked) = port.revocation(request.headers(), access) else { return Ok(next.run(request).await) };
    let mut revoked = revoked.boxed().fuse();
    let may_wait = waits_for_others(request.uri().path());
    let response = tokio::select! {
        biased;
        response = next.run(request) => response,
        () = &mut revoked, if may_wait => return Err(Cause::BadToken.into()),
    };
    if response.body().size_hint().exact().is_some() {
        return Ok(response);
    }
    Ok(response.map(|body| Body::new(Revocable { body, revoked })))
}

/// A streamed response, which fails once its token is revoked.
struct Revocable {
    body: Body,
    revoked: Fuse<BoxFuture<'static, ()>>,
}

impl HttpBody for Revocable {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.revoked.is_terminated() || self.revoked.poll_unpin(context).is_ready() {
            return Poll::Ready(Some(Err(axum::Error::new(Refusal::from(Cause::BadToken)))));
        }
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
