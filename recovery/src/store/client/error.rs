//! Why a client or a request failed. No message contains a credential.

use std::error::Error;
use std::time::Duration;

use crate::format::pack::{OBJECT_BYTES_MAX, ObjectName};

/// The names in one listing: over 7 TiB of packs.
pub(super) const LISTED_NAMES_MAX: usize = 1_000_000;

/// Error codes that ask for a retry although their status does not.
const TRANSIENT_CODES: [&str; 13] = [
    "BadDigest",
    "ConditionalRequestConflict",
    "IDPCommunicationError",
    "IncompleteBody",
    "KMS.ThrottlingException",
    "OperationAborted",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestTimeout",
    "SlowDown",
    "Throttling",
    "ThrottlingException",
    "XAmzContentSHA256Mismatch",
];

/// Why a store cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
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
    /// An error response, with S3's error code and message if it had them. The message has been cleaned.
    #[error("the server answered HTTP {status}{}", explain(*status, code.as_deref(), message.as_deref()))]
    Refused { status: u16, code: Option<String>, message: Option<String> },
    /// A bulk deletion has removed all but these objects.
    #[error("cannot delete {} objects: {cause}", names.len())]
    Undeleted { names: Vec<ObjectName>, cause: Box<Fault> },
    /// The store was not reached, which is either an outage or a wrong setting.
    #[error("{0}")]
    Unreachable(String),
    /// The store was reached, and another attempt may succeed.
    #[error("{0}")]
    Transient(String),
    /// A file system has no space left, or its quota is used up.
    #[error("{0}")]
    NoSpace(String),
    /// An operator has to act.
    #[error("{0}")]
    Other(String),
}

impl Fault {
    /// Returns whether the store was reached, and another attempt may succeed.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Refused { status, code, .. } => match (status, code.as_deref().unwrap_or_default()) {
                (501, _) | (_, "AccessDenied" | "NoSuchBucket") => false,
                (200 | 408 | 429 | 500.., _) => true,
                (_, code) => TRANSIENT_CODES.contains(&code),
            },
            Self::Undeleted { cause, .. } => cause.is_transient(),
            Self::Transient(_) => true,
            Self::Stalled(_) | Self::TooSlow(_) | Self::Unreachable(_) => false,
            Self::TooLarge(_) | Self::TooMany | Self::NoSpace(_) | Self::Other(_) => false,
        }
    }

    /// Returns whether the store has said that it lacks space. Servers name their quotas differently.
    pub(super) fn is_full(&self) -> bool {
        match self {
            Self::Refused { status, code, .. } => {
                *status == 507 || code.as_deref().is_some_and(|code| code.contains("Quota") || code.contains("Full"))
            }
            _ => matches!(self, Self::NoSpace(_)),
        }
    }

    /// Returns whether the store has not answered.
    pub(super) fn is_outage(&self) -> bool {
        matches!(self, Self::Stalled(_) | Self::TooSlow(_) | Self::Unreachable(_))
    }

    /// Returns whether S3 reported that the bucket exists and the object does not. A 404 alone could come from a proxy.
    pub(super) fn is_no_such_key(&self) -> bool {
        matches!(self, Self::Refused { status: 404, code: Some(code), .. } if code == "NoSuchKey")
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

/// Returns the end of a refusal's text: the code, the remedy and the server's message. The message comes last, so that
/// a limit on the whole text cuts it rather than the remedy.
fn explain(status: u16, code: Option<&str>, message: Option<&str>) -> String {
    let remedy = match (status, code.unwrap_or_default()) {
        (_, "NoSuchBucket" | "InvalidBucketName") => {
            "; create the bucket, or check the store's URL and AWS_ENDPOINT_URL"
        }
        (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch") => "; check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        (_, "ExpiredToken" | "InvalidToken") => "; renew AWS_SESSION_TOKEN and restart the process",
        (_, "RequestTimeTooSkewed") => "; correct this host's clock",
        (300..400, _)
        | (_, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException" | "InvalidRegion") => {
            "; set AWS_REGION to the bucket's region"
        }
        (_, "InvalidIdentityToken" | "ExpiredTokenException") => "; check AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN",
        (_, "InvalidRequest" | "MissingContentMD5") => {
            "; if the bucket has Object Lock, set AWS_CHECKSUM_ALGORITHM=sha256, and otherwise check the encryption settings"
        }
        (507, _) | (_, "QuotaExceeded") => "; free space in the store, or raise its quota",
        (_, code) if code.starts_with("KMS.") => "; check AWS_SSE_KMS_KEY_ID and the key's policy",
        (501, _) => "; check the encryption settings, or set AWS_DISABLE_BULK_DELETE=true if a deletion failed",
        (401 | 403, _) | (_, "AccessDenied") => {
            "; check the credentials, which must allow GetObject, PutObject, DeleteObject and ListBucket"
        }
        (400..=499, "") => "; check that AWS_ENDPOINT_URL names an S3 server",
        (400, code) if !TRANSIENT_CODES.contains(&code) => {
            "; check that AWS_REGION, AWS_CHECKSUM_ALGORITHM and the encryption settings fit the bucket"
        }
        _ => "",
    };
    let code = code.map(|code| format!(" {code}")).unwrap_or_default();
    let message = message.map(|message| format!("; its message: {message}")).unwrap_or_default();
    format!("{code}{remedy}{message}")
}
