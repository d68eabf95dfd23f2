//! Why an operator's request was not done.

use std::time::Duration;

use axum::Json;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

pub(super) enum Refusal {
    /// The group's join has not completed.
    Starting,
    /// The body did not arrive in time.
    TooSlow {
        limit: Duration,
    },
    Other {
        status: StatusCode,
        code: &'static str,
        reason: String,
    },
}

impl Refusal {
    pub(super) fn new(status: StatusCode, code: &'static str, reason: impl ToString) -> Self {
        Self::Other { status, code, reason: reason.to_string() }
    }

    pub(super) fn bad_request(reason: String) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", reason)
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        match self {
            Self::Starting => {
                let body = Json(json!({ "error": "starting" }));
                (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "1")], body).into_response()
            }
            Self::TooSlow { limit } => {
                let body = Json(json!({ "error": "too_slow", "limit_seconds": limit.as_secs_f64() }));
                (StatusCode::REQUEST_TIMEOUT, body).into_response()
            }
            Self::Other { status, code, reason } => {
                (status, Json(json!({ "error": code, "reason": reason }))).into_response()
            }
        }
    }
}
