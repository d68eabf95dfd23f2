//! Why a client or a request failed. No message contains a credential.

use std::error::Error;
use std::time::Duration;

use crate::format::pack::OBJECT_BYTES_MAX;

/// The names in one listing: over 7 TiB of packs.
pub(super) const LISTED_NAMES_MAX: usize = 1_000_000;

/// Why a store cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The settings are invalid or incomplete. The store was not contacted.
    #[error("cannot open snapshot store {url}: {reason}")]
    Open {
        /// The store.
        url: String,
        /// The cause and its remedy.
        reason: String,
    },
    /// The store is unreachable, or refused a request.
    #[error("snapshot store {url} is not usable: {step} failed: {reason}")]
    Check {
        /// The store.
        url: String,
        /// What was attempted.
        step: &'static str,
        /// The cause and its remedy.
        reason: String,
    },
}

/// Why one request failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("the store has not responded for {0:?}")]
    Stalled(Duration),
    #[error("the store is too slow: a request took more than {0:?}")]
    TooSlow(Duration),
    #[error("object too large: bytes={0} max={OBJECT_BYTES_MAX}")]
    TooLarge(u64),
    #[error("the group has more than {LISTED_NAMES_MAX} objects; delete those of old terms")]
    TooMany,
    /// An HTTP status other than success, and S3's error code if there was one.
    #[error("the server answered HTTP {status}{}", explain(*status, code.as_deref()))]
    Refused { status: u16, code: Option<String> },
    #[error("{0}")]
    Other(String),
}

impl Fault {
    /// Returns whether S3 reported that the bucket exists and the object does not. A 404 alone could come from a proxy.
    pub(super) fn is_no_such_key(&self) -> bool {
        matches!(self, Self::Refused { status: 404, code: Some(code) } if code == "NoSuchKey")
    }
}

impl From<tokio::task::JoinError> for Fault {
    fn from(_: tokio::task::JoinError) -> Self {
        Self::Other("the request's task panicked or was cancelled".to_owned())
    }
}

/// Returns an error and its sources, outermost first.
pub(super) fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

fn explain(status: u16, code: Option<&str>) -> String {
    let remedy = match (status, code.unwrap_or_default()) {
        (_, "NoSuchBucket") => "; create the bucket, or check the store's URL and AWS_ENDPOINT_URL",
        (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch") => "; check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        (_, "ExpiredToken" | "InvalidToken") => "; renew AWS_SESSION_TOKEN and restart the process",
        (_, "RequestTimeTooSkewed") => "; correct this host's clock",
        (300..400, _) | (_, "AuthorizationHeaderMalformed") => "; set AWS_REGION to the bucket's region",
        (401 | 403, _) => "; check the credentials, which must allow GetObject, PutObject, DeleteObject and ListBucket",
        (400..500, "") => "; check that AWS_ENDPOINT_URL names an S3 server",
        _ => "",
    };
    format!("{}{remedy}", code.map(|code| format!(" {code}")).unwrap_or_default())
}
