//! Checks the credentials of every request on the client port, before any handler sees it.

use std::time::Duration;

use axum::body::{to_bytes, Body};
use axum::extract::{Request, State};
use axum::http::{header, HeaderValue, Method, StatusCode, Version};
use axum::middleware::{from_fn_with_state, Next};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router};
use bequest_etcd::proto::path::HEALTH_CHECK;
use bequest_etcd::ServerConfig;
use bequest_security::{Access, Caller, Cause, ClientPort, Refusal};
use serde_json::{json, Map, Value};

/// Anybody can send a login or a health check, so it must not hold the server's request memory.
const OPEN_CALL_BYTES_MAX: usize = 4096;
const OPEN_CALL_TIMEOUT: Duration = Duration::from_secs(5);
const GRPC_INVALID_ARGUMENT: &str = "3";
const GRPC_PERMISSION_DENIED: &str = "7";

/// Makes all routes of `router` require the credentials of `port`, if it has any. Requires the `etcd` feature.
///
/// The server must add each connection's [`Caller`] to its requests as an extension; requests without one fail.
///
/// | Request | Needs |
/// |---|---|
/// | Reading `/health`, `/leader`, `/livez` or `/readyz`, gRPC's health Check, and etcd's Authenticate | nothing |
/// | Other GET, HEAD and OPTIONS requests, and etcd's reads and watches | [`Access::ReadOnly`] |
/// | Anything else | [`Access::ReadWrite`] |
pub fn guard(router: Router, port: &ClientPort) -> Router {
    if port.requires_credentials() {
        router.layer(from_fn_with_state(port.clone(), check))
    } else {
        router
    }
}

/// Lets etcd clients log in with any user name and one of the tokens of `port` as the password.
pub fn with_login(config: ServerConfig, port: &ClientPort) -> ServerConfig {
    match port.tokens().cloned() {
        Some(tokens) => config.login(move |password| tokens.access(password.as_bytes()).is_some()),
        None => config,
    }
}

async fn check(
    State(port): State<ClientPort>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    let (path, is_read) = (request.uri().path(), is_read(request.method()));
    // etcd's calls are all POST. Its handlers know which of them write.
    let is_etcd = bequest_etcd::is_call(path);
    let record = |refusal: &Refusal| port.refusals().record(refusal, caller.address);
    let refusal = match port.authenticate(&caller, request.headers()) {
        Ok(Access::ReadWrite) => return next.run(request).await,
        Ok(_) if is_read || is_etcd => {
            let response = next.run(read_only(request)).await;
            if fails_with(&response, StatusCode::FORBIDDEN, GRPC_PERMISSION_DENIED) {
                record(&Cause::ReadOnly.into());
            }
            return response;
        }
        Ok(_) => Cause::ReadOnly.into(),
        Err(_) if is_etcd && is_health_check(request.method(), path) => return open_call(request, next).await,
        Err(_) if is_health_check(request.method(), path) => return without_reason(next.run(request).await).await,
        Err(_) if bequest_etcd::is_login(path) && port.tokens().is_some() => {
            let response = open_call(request, next).await;
            if fails_with(&response, StatusCode::BAD_REQUEST, GRPC_INVALID_ARGUMENT) {
                record(&Cause::BadToken.into());
            }
            return response;
        }
        Err(refusal) => refusal,
    };
    record(&refusal);
    if is_etcd {
        refuse_etcd(&request, &refusal)
    } else {
        refuse(&port, &request, &refusal)
    }
}

fn is_read(method: &Method) -> bool {
    [Method::GET, Method::HEAD, Method::OPTIONS].contains(method)
}

/// Load balancers and kubelet probes have no credentials.
pub(crate) fn is_health_check(method: &Method, path: &str) -> bool {
    match path {
        HEALTH_CHECK => true,
        "/health" | "/leader" | "/livez" | "/readyz" => is_read(method),
        _ => is_read(method) && (path.starts_with("/livez/") || path.starts_with("/readyz/")),
    }
}

fn read_only(mut request: Request) -> Request {
    request.extensions_mut().insert(bequest_etcd::Access::ReadOnly);
    request
}

async fn open_call(request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    match tokio::time::timeout(OPEN_CALL_TIMEOUT, to_bytes(body, OPEN_CALL_BYTES_MAX)).await {
        Ok(Ok(bytes)) => next.run(read_only(Request::from_parts(head, bytes.into()))).await,
        _ => bequest_etcd::unauthenticated(&head.headers),
    }
}

/// A gRPC call that fails before its first message has its status in the headers.
fn fails_with(response: &Response, http: StatusCode, grpc: &str) -> bool {
    response.status() == http || response.headers().get("grpc-status").is_some_and(|status| status == grpc)
}

fn refuse_etcd(request: &Request, refusal: &Refusal) -> Response {
    let mut response = bequest_etcd::unauthenticated(request.headers());
    // Clients match etcd's message for an invalid token, and log in again. Without a token, that message misleads.
    if let (Cause::NoCredentials, Some(message)) = (refusal.cause(), response.headers_mut().get_mut("grpc-message")) {
        *message = HeaderValue::from_static("a client certificate or token is required");
    }
    response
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
        // The second challenge makes a browser ask for the token, as a password.
        for challenge in
            ["Bearer realm=\"bequest\"", "Basic realm=\"bequest\""].into_iter().filter(|_| port.tokens().is_some())
        {
            headers.append(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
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
