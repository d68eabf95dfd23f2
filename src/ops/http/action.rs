//! What the routes of operators' actions share: they refuse browsers, and requests that were meant for another group.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use serde::de::DeserializeOwned;

use super::operator::Operator;
use super::refusal::Refusal;
use crate::client::group::Group;

const BODY_BYTES_MAX: usize = 1024;
/// The connection's idle timeout does not apply to a rebuild.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The body of an action's request.
pub(super) trait Action: DeserializeOwned {
    /// Its JSON form, for errors.
    const FORM: &'static str;

    /// The group that the request names. It guards against an address that now belongs to another group's node.
    fn group(&self) -> &str;
}

/// Checks and parses an action's request. Returns the group that it names, and the request.
pub(super) async fn accept<A: Action>(
    operator: &Operator,
    headers: &HeaderMap,
    body: Body,
) -> Result<(Group, A), Refusal> {
    if let Some((status, reason)) = refuse_browsers(headers) {
        return Err(Refusal::new(status, "forbidden", reason));
    }
    let parsed = tokio::time::timeout(BODY_TIMEOUT, parse::<A>(body)).await;
    let action = parsed.map_err(|_| Refusal::TooSlow { limit: BODY_TIMEOUT })?.map_err(Refusal::bad_request)?;
    let replica = operator.replica(action.group())?;
    let stopped = replica.status().and_then(|status| status.stopped.as_ref());
    let refusal =
        stopped.map_or(Refusal::Starting, |cause| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "stopped", cause));
    Ok((replica.group.ok_or(refusal)?, action))
}

/// Returns the status and the reason of a refusal if the request may come from a browser. A page on another site could
/// otherwise use the network position or the client certificate of an operator's browser.
///
/// Browsers send `Origin` with every POST, also after DNS rebinding. One that does not still cannot send JSON to another
/// origin without a preflight request, which this server never grants.
fn refuse_browsers(headers: &HeaderMap) -> Option<(StatusCode, &'static str)> {
    if headers.contains_key(header::ORIGIN) || headers.contains_key("sec-fetch-site") {
        return Some((
            StatusCode::FORBIDDEN,
            "browsers may not use this route; use `bequest transfer` or `bequest rebuild`",
        ));
    }
    let media_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    let is_json = media_type.is_some_and(|name| name.trim().eq_ignore_ascii_case("application/json"));
    (!is_json).then_some((StatusCode::UNSUPPORTED_MEDIA_TYPE, "send the header Content-Type: application/json"))
}

async fn parse<A: Action>(body: Body) -> Result<A, String> {
    let expected =
        |error: &dyn std::fmt::Display| format!("expected {} in at most {BODY_BYTES_MAX} bytes: {error}", A::FORM);
    let body = axum::body::to_bytes(body, BODY_BYTES_MAX).await.map_err(|error| expected(&error))?;
    serde_json::from_slice(&body).map_err(|error| expected(&error))
}
