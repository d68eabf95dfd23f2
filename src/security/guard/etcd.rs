//! Checks the credentials of etcd's calls. They are all POST, and only their handlers know which of them write.

use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use bequest_etcd::ServerConfig;
use bequest_etcd::proto::path::HEALTH_CHECK;
use bequest_security::{Access, Caller, Cause, ClientPort, Refusal};

use super::{GRPC_PERMISSION_DENIED, revocation};

/// Anybody can send a login or a health check, so such a call must not hold the server's request memory.
const ANONYMOUS_CALL_BYTES_MAX: usize = 4096;
const ANONYMOUS_CALL_TIMEOUT: Duration = Duration::from_secs(5);
const GRPC_INVALID_ARGUMENT: &str = "3";

/// Lets etcd clients log in with any user name and one of the tokens of `port` as the password.
pub fn with_login(config: ServerConfig, port: &ClientPort) -> ServerConfig {
    let admits_all = port.admits_anonymous();
    match port.tokens().cloned() {
        Some(tokens) => config.login(move |password| admits_all || tokens.access(password.as_bytes()).is_some()),
        None => config,
    }
}

pub(super) async fn check(port: &ClientPort, caller: Caller, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let record = |refusal: &Refusal| port.refusals().record(refusal, caller.address);
    match port.authenticate(&caller, request.headers()) {
        Ok(access) => {
            let request = if access == Access::ReadWrite { request } else { read_only(request) };
            let kind = request.headers().get(CONTENT_TYPE).cloned();
            let response = revocation::serve(port, access, request, next).await.unwrap_or_else(|refusal| {
                record(&refusal);
                refuse(&kind.map(|kind| (CONTENT_TYPE, kind)).into_iter().collect(), &refusal)
            });
            if access != Access::ReadWrite && fails_with(&response, StatusCode::FORBIDDEN, GRPC_PERMISSION_DENIED) {
                record(&Cause::ReadOnly.into());
            }
            response
        }
        Err(_) if path == HEALTH_CHECK => run_anonymous_call(request, next).await,
        Err(_) if bequest_etcd::is_login(path) && port.tokens().is_some() => {
            let response = run_anonymous_call(request, next).await;
            if fails_with(&response, StatusCode::BAD_REQUEST, GRPC_INVALID_ARGUMENT) {
                record(&Cause::BadToken.into());
            }
            response
        }
        Err(refusal) => {
            record(&refusal);
            refuse(request.headers(), &refusal)
        }
    }
}

pub(super) fn read_only(mut request: Request) -> Request {
    request.extensions_mut().insert(bequest_etcd::Access::ReadOnly);
    request
}

async fn run_anonymous_call(request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    match tokio::time::timeout(ANONYMOUS_CALL_TIMEOUT, to_bytes(body, ANONYMOUS_CALL_BYTES_MAX)).await {
        Ok(Ok(bytes)) => next.run(read_only(Request::from_parts(head, bytes.into()))).await,
        _ => bequest_etcd::unauthenticated(&head.headers),
    }
}

/// Returns whether the response has this HTTP status or this gRPC status. A gRPC call that fails before its first
/// message has its status in the headers.
fn fails_with(response: &Response, http: StatusCode, grpc: &str) -> bool {
    response.status() == http || response.headers().get("grpc-status").is_some_and(|status| status == grpc)
}

fn refuse(headers: &HeaderMap, refusal: &Refusal) -> Response {
    let mut response = bequest_etcd::unauthenticated(headers);
    // Clients match etcd's message for an invalid token, and log in again. Without a token, that message misleads.
    if let (Cause::NoCredentials, Some(message)) = (refusal.cause(), response.headers_mut().get_mut("grpc-message")) {
        *message = HeaderValue::from_static("a client certificate or token is required");
    }
    response
}
