//! Request headers that would change the meaning of a write and are not implemented.
//!
//! Ignoring one would acknowledge something other than what the client asked for: a fragment stored as the whole value,
//! or a write without its condition. Unknown headers pass, because proxies add many.

use axum::http::{HeaderMap, StatusCode, header};

use super::refusal::Refusal;

/// # Errors
/// The first such header, with what to do instead.
pub(super) fn check_write(headers: &HeaderMap) -> Result<(), Refusal> {
    const BAD: StatusCode = StatusCode::BAD_REQUEST;
    for (name, value) in headers {
        let is = |token: &str| value.is_empty() || value.as_bytes().eq_ignore_ascii_case(token.as_bytes());
        let (status, remedy) = match name.as_str() {
            "if-match" | "if-none-match" => continue,
            // RFC 9110, 13.1.3 and 13.1.4: the first applies to reads only, and `If-Match` overrides the second.
            "if-modified-since" => continue,
            "if-unmodified-since" if headers.contains_key(header::IF_MATCH) => continue,
            "content-range" | "range" | "if-range" | "x-update-range" | "upload-offset" => {
                (BAD, "partial writes are not supported; send the whole value")
            }
            "content-encoding" if !is("identity") => {
                (StatusCode::UNSUPPORTED_MEDIA_TYPE, "the body is stored as sent; decode it, or omit the header")
            }
            "content-transfer-encoding" if !["binary", "8bit", "7bit"].into_iter().any(is) => {
                (BAD, "the body is stored as sent; decode it, or omit the header")
            }
            "transfer-encoding" if !is("chunked") => (StatusCode::NOT_IMPLEMENTED, "only chunked is supported"),
            "expect" if !is("100-continue") => {
                (StatusCode::EXPECTATION_FAILED, "only 100-continue is supported; to compare a value, use ?expect=")
            }
            "content-md5" | "digest" | "content-digest" | "repr-digest" => {
                (BAD, "checksums are not verified; omit the header")
            }
            "idempotency-key" | "x-idempotency-key" => {
                (BAD, "retries are not deduplicated; use If-Match or If-None-Match")
            }
            "x-http-method-override" | "x-http-method" | "x-method-override" => {
                (BAD, "the method cannot be overridden; send PUT or DELETE")
            }
            name if name.starts_with("if-") || ["if", "lock-token", "overwrite"].contains(&name) => {
                (BAD, "this condition is not supported; use If-Match or If-None-Match")
            }
            _ => continue,
        };
        return Err(Refusal::UnsupportedHeader { status, name: name.clone(), remedy });
    }
    Ok(())
}
