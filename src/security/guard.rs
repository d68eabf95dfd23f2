//! Checks the credentials of every request on the client port, before any handler sees it.

#[cfg(feature = "etcd")]
pub(super) mod etcd;
mod revocation;

use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::{Request, State};
use axum::http::uri::Scheme;
use axum::http::{HeaderValue, Method, StatusCode, Version, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router};
use bequest_security::{Access, Caller, Cause, ClientPort, Refusal};
use serde_json::{Map, Value, json};

use super::pages::Site;
use crate::port::holding;

const GRPC_PERMISSION_DENIED: &str = "7";
const GRPC_UNAVAILABLE: &str = "14";
const BEARER_CHALLENGE: &str = "Bearer realm=\"bequest\"";
/// Makes a browser ask for the token, as a password.
const BASIC_CHALLENGE: &str = "Basic realm=\"bequest\"";

/// Makes all routes of `router` require the credentials of `port`, if it has any. Requires the `http` feature.
///
/// The server must add each connection's [`Caller`] to its requests as an extension; requests without one fail.
///
/// | Request | Needs |
/// |---|---|
/// | Reading `/health`, `/leader`, `/livez` or `/readyz`, gRPC's health Check, and etcd's Authenticate | nothing |
/// | Other GET, HEAD and OPTIONS requests, and etcd's reads and watches | [`Access::ReadOnly`] |
/// | Anything else | [`Access::ReadWrite`] |
///
/// A read-only caller's request reaches your routes with the extension [`Access::ReadOnly`]. A streamed
/// response fails once its token is revoked.
///
/// If the port needs no credentials, web pages are refused instead: writes from another origin, and a browser's requests
/// for an unknown host. [`ClientPort::with_names`] allows both for a host.
pub fn guard(router: Router, port: &ClientPort) -> Router {
    let router = require_credentials(router, port);
    if port.admits_anonymous() { router.layer(from_fn_with_state(port.clone(), refuse_pages)) } else { router }
}

async fn refuse_pages(State(port): State<ClientPort>, request: Request, next: Next) -> Response {
    let caller = request.extensions().get::<Caller>();
    let is_tls = caller.is_some_and(|caller| caller.is_tls);
    let Err(cause) = (Site { listed: port.names(), is_tls, ..Site::default() }).check(&request) else {
        return next.run(request).await;
    };
    if let Some(caller) = caller {
        port.refusals().record(&cause.into(), caller.address);
    }
    forbid(&cause.into(), false)
}

/// The part of [`guard`] for a server that refuses web pages by itself.
pub(crate) fn require_credentials(router: Router, port: &ClientPort) -> Router {
    if !port.requires_credentials() {
        return router;
    }
    let router = router.layer(from_fn_with_state(port.clone(), check));
    if port.admits_anonymous() { router.layer(from_fn_with_state(port.clone(), observe_move)) } else { router }
}

/// Counts the requests of clients that have yet to move to TLS and credentials.
///
/// The nodes register no scheme meanwhile, so a request over TLS gets the extension [`Scheme::HTTPS`]. Its response must
/// name no plaintext URL, to which the client would send its token.
async fn observe_move(
    State(port): State<ClientPort>,
    Extension(caller): Extension<Caller>,
    mut request: Request,
    next: Next,
) -> Response {
    if caller.is_tls {
        request.extensions_mut().insert(Scheme::HTTPS);
    }
    if is_health_check(request.method(), request.uri().path()) {
        return next.run(request).await;
    }
    let open = port.record_if_anonymous(&caller, request.headers());
    let response = next.run(request).await;
    match open {
        Some(open) if response.body().size_hint().exact().is_none() => response.map(|body| holding(body, open)),
        _ => response,
    }
}

async fn check(
    State(port): State<ClientPort>,
    Extension(caller): Extension<Caller>,
    mut request: Request,
    next: Next,
) -> Response {
    let method = request.method();
    let path = request.uri().path();
    #[cfg(feature = "etcd")]
    if bequest_etcd::is_call(path) {
        return etcd::check(&port, caller, request, next).await;
    }
    let version = request.version();
    let served = match port.authenticate(&caller, request.headers()) {
        Ok(Access::ReadWrite) => revocation::serve(&port, Access::ReadWrite, request, next).await,
        Ok(access) if is_read(method) => {
            request.extensions_mut().insert(access);
            #[cfg(feature = "etcd")]
            let request = etcd::read_only(request);
            revocation::serve(&port, access, request, next).await
        }
        Ok(_) => Err(Cause::ReadOnly.into()),
        Err(_) if is_health_check(method, path) => Ok(without_reason(next.run(request).await).await),
        Err(refusal) => Err(refusal),
    };
    served.unwrap_or_else(|refusal| {
        port.refusals().record(&refusal, caller.address);
        refuse(&port, version, &refusal)
    })
}

fn is_read(method: &Method) -> bool {
    [Method::GET, Method::HEAD, Method::OPTIONS].contains(method)
}

/// Returns whether a request is a health check. Those need no credentials, because load balancers and kubelet probes
/// have none.
pub(crate) fn is_health_check(method: &Method, path: &str) -> bool {
    match path {
        #[cfg(feature = "etcd")]
        bequest_etcd::proto::path::HEALTH_CHECK => true,
        "/health" | "/leader" | "/livez" | "/readyz" => is_read(method),
        _ => is_read(method) && (path.starts_with("/livez/") || path.starts_with("/readyz/")),
    }
}

fn refuse(port: &ClientPort, version: Version, refusal: &Refusal) -> Response {
    if refusal.cause() == Cause::ReadOnly {
        return forbid(refusal, false);
    }
    let mut response = describe(StatusCode::UNAUTHORIZED, "unauthenticated", refusal);
    let headers = response.headers_mut();
    if port.tokens().is_some() {
        for challenge in [BEARER_CHALLENGE, BASIC_CHALLENGE] {
            headers.append(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
        }
    }
    if version != Version::HTTP_2 {
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Returns the response to a request that other credentials, or another setting, would have let pass.
pub(crate) fn forbid(refusal: &Refusal, is_grpc: bool) -> Response {
    if is_grpc {
        return grpc_failure(GRPC_PERMISSION_DENIED, &refusal.to_string());
    }
    describe(StatusCode::FORBIDDEN, "forbidden", refusal)
}

/// Returns the response of a node that does not know yet whether it may serve a request.
pub(super) fn not_ready(is_grpc: bool) -> Response {
    const REASON: &str = "waiting for ZooKeeper";
    if is_grpc {
        return grpc_failure(GRPC_UNAVAILABLE, REASON);
    }
    let body = Json(json!({ "error": "starting", "reason": REASON }));
    (StatusCode::SERVICE_UNAVAILABLE, [(header::CACHE_CONTROL, "no-store")], body).into_response()
}

fn describe(status: StatusCode, error: &str, refusal: &Refusal) -> Response {
    let body = json!({ "error": error, "cause": refusal.cause().as_str(), "reason": refusal.to_string() });
    (status, [(header::CACHE_CONTROL, "no-store")], Json(body)).into_response()
}

fn grpc_failure(code: &str, message: &str) -> Response {
    [("content-type", "application/grpc"), ("grpc-status", code), ("grpc-message", message)].into_response()
}

/// Removes a health check's free text, which can name hosts and znodes. `reason_code` stays.
pub(super) async fn without_reason(response: Response) -> Response {
    let (mut head, body) = response.into_parts();
    let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let Ok(mut fields) = serde_json::from_slice::<Map<String, Value>>(&bytes) else {
        return Response::from_parts(head, Body::from(bytes));
    };
    fields.remove("reason");
    head.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(head, Body::from(Value::Object(fields).to_string()))
}
