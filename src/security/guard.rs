//! Checks the credentials of every request on the client port, before any handler sees it.

#[cfg(feature = "etcd")]
pub(super) mod etcd;

use axum::body::{to_bytes, Body};
use axum::extract::{Request, State};
use axum::http::{header, HeaderValue, Method, StatusCode, Version};
use axum::middleware::{from_fn_with_state, Next};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router};
use bequest_security::{Access, Caller, Cause, ClientPort, Refusal};
use serde_json::{json, Map, Value};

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
/// A read-only caller's request reaches your routes with the extension [`Access::ReadOnly`].
pub fn guard(router: Router, port: &ClientPort) -> Router {
    if port.requires_credentials() {
        router.layer(from_fn_with_state(port.clone(), check))
    } else {
        router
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
    let refusal = match port.authenticate(&caller, request.headers()) {
        Ok(Access::ReadWrite) => return next.run(request).await,
        Ok(access) if is_read(method) => {
            request.extensions_mut().insert(access);
            #[cfg(feature = "etcd")]
            let request = etcd::read_only(request);
            return next.run(request).await;
        }
        Ok(_) => Cause::ReadOnly.into(),
        Err(_) if is_health_check(method, path) => return without_reason(next.run(request).await).await,
        Err(refusal) => refusal,
    };
    port.refusals().record(&refusal, caller.address);
    refuse(&port, &request, &refusal)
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

fn refuse(port: &ClientPort, request: &Request, refusal: &Refusal) -> Response {
    let (status, error) = match refusal.cause() {
        Cause::ReadOnly => (StatusCode::FORBIDDEN, "forbidden"),
        _ => (StatusCode::UNAUTHORIZED, "unauthenticated"),
    };
    let body = json!({ "error": error, "cause": refusal.cause().as_str(), "reason": refusal.to_string() });
    let mut response = (status, [(header::CACHE_CONTROL, "no-store")], Json(body)).into_response();
    let headers = response.headers_mut();
    if status == StatusCode::UNAUTHORIZED {
        if port.tokens().is_some() {
            for challenge in [BEARER_CHALLENGE, BASIC_CHALLENGE] {
                headers.append(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
            }
        }
        if request.version() != Version::HTTP_2 {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
    }
    response
}

/// Removes a health check's free text, which can name hosts and znodes. `reason_code` stays.
async fn without_reason(response: Response) -> Response {
    let (mut head, body) = response.into_parts();
    let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let Ok(mut fields) = serde_json::from_slice::<Map<String, Value>>(&bytes) else {
        return Response::from_parts(head, Body::from(bytes));
    };
    fields.remove("reason");
    head.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(head, Body::from(Value::Object(fields).to_string()))
}
