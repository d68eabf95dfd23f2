//! The URL of a store.
//!
//! It is written to ZooKeeper, so it must not carry a secret. Errors quote no part of the input that could be one.
//!
//! The `url` crate would select another directory: it reads a backslash as a slash, resolves `..`, and makes
//! `file:shared` absolute. The tests in `tests/offline/location.rs` have these cases.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The length of a canonical URL. With an object's name, it stays below S3's 1,024 bytes for a key.
pub const URL_BYTES_MAX: usize = 768;

const BUCKET_BYTES_MAX: usize = 255;
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'=').remove(b'+');

/// Where a store is: `s3://bucket/prefix` or `file:///absolute/directory`.
///
/// [`Display`](fmt::Display) gives the canonical URL, which parses to an equal location.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Location {
    /// `None` for a directory.
    bucket: Option<String>,
    /// Decoded, with a slash before each segment. Empty for a whole bucket.
    path: String,
}

/// Why a text is not the URL of a store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LocationError {
    /// The scheme is missing or unknown.
    #[error("store URL must be s3://BUCKET/PREFIX or file:///ABSOLUTE/DIRECTORY")]
    Scheme,
    /// An absolute path without a scheme.
    #[error("store URL is a bare path; write {url}")]
    BarePath {
        /// The URL of that path.
        url: String,
    },
    /// The address of a server where the bucket belongs.
    #[error("store URL must not name a server; write s3://BUCKET/PREFIX and put the server in AWS_ENDPOINT_URL")]
    Server,
    /// A user name or password.
    #[error(
        "store URL must not contain credentials, because it is stored in ZooKeeper; set AWS_ACCESS_KEY_ID and \
         AWS_SECRET_ACCESS_KEY instead, or write %40 for an @ in a name"
    )]
    Credentials,
    /// A query or a fragment.
    #[error(
        "store URL must not have a query or a fragment; put settings in AWS_* environment variables, or write %3F for \
         a ? and %23 for a # in a name"
    )]
    Query,
    /// The bucket is missing or misspelled.
    #[error(
        "store URL has an invalid bucket: found={found:?}; use 1 to {BUCKET_BYTES_MAX} letters, digits, dots, hyphens \
         and underscores, with a letter or digit first and last"
    )]
    Bucket {
        /// What stands in the bucket's place.
        found: String,
    },
    /// A file URL with a host or a relative path.
    #[error("store URL must have an absolute path after file://, as in file:///shared/directory (three slashes)")]
    Relative,
    /// The root of the file system, which usually means that a shell variable was empty.
    #[error("store URL names the root directory; add a directory, as in file:///shared/directory")]
    Root,
    /// A `..` segment.
    #[error("store URL must not contain `..`; write the path in full")]
    Parent,
    /// A control character, or escapes that are not UTF-8.
    #[error("store URL contains a control character or invalid UTF-8; write %25 for a % in a name")]
    Character,
    /// Longer than [`URL_BYTES_MAX`].
    #[error("store URL is too long: bytes={bytes} max={URL_BYTES_MAX}; use a shorter path")]
    TooLong {
        /// Its length, with escapes.
        bytes: usize,
    },
}

impl Location {
    /// Parses a URL.
    ///
    /// The case of the scheme, surrounding white space, and repeated or trailing slashes do not matter. Characters of
    /// the path may be written literally or percent-encoded.
    ///
    /// # Errors
    /// If the text is not such a URL, or has credentials, a query or a fragment.
    pub fn parse(text: &str) -> Result<Self, LocationError> {
        let text = text.trim();
        if text.len() > 4 * URL_BYTES_MAX {
            return Err(LocationError::TooLong { bytes: text.len() });
        }
        if text.starts_with('/') && !text.starts_with("//") && !text.contains(['?', '#']) {
            let url = Self::new(None, text)?.to_string();
            return Err(LocationError::BarePath { url });
        }
        let (scheme, rest) = text.split_once(':').ok_or(LocationError::Scheme)?;
        match scheme.to_ascii_lowercase().as_str() {
            "s3" => Self::parse_s3(rest.strip_prefix("//").ok_or(LocationError::Scheme)?),
            "file" => Self::parse_file(rest),
            "http" | "https" => Err(LocationError::Server),
            _ => Err(LocationError::Scheme),
        }
    }

    /// Returns the bucket, or `None` for a directory.
    pub fn bucket(&self) -> Option<&str> {
        self.bucket.as_deref()
    }

    /// Returns the directory, or `None` for S3.
    pub fn directory(&self) -> Option<&Path> {
        self.bucket.is_none().then(|| Path::new(&self.path))
    }

    /// Returns the key prefix or the directory, decoded and without leading or trailing slashes.
    pub fn prefix(&self) -> &str {
        self.path.trim_start_matches('/')
    }

    /// Returns whether `other` is this location or lies below it.
    pub fn contains(&self, other: &Self) -> bool {
        let below = other.path.strip_prefix(&self.path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        self.bucket == other.bucket && below
    }

    fn parse_s3(rest: &str) -> Result<Self, LocationError> {
        // A secret key may contain slashes, so an @ in the path can also be the end of credentials.
        if rest.contains('@') {
            return Err(LocationError::Credentials);
        }
        if rest.contains(['?', '#']) {
            return Err(LocationError::Query);
        }
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        if let Some((_, port)) = bucket.rsplit_once(':') {
            return Err(if port.parse::<u16>().is_ok() { LocationError::Server } else { LocationError::Credentials });
        }
        let letter = |c: char| c.is_ascii_alphanumeric();
        let spelled = bucket.chars().all(|c| letter(c) || matches!(c, '.' | '-' | '_'));
        if !(spelled && bucket.starts_with(letter) && bucket.ends_with(letter) && bucket.len() <= BUCKET_BYTES_MAX) {
            return Err(LocationError::Bucket { found: bucket.to_owned() });
        }
        Self::new(Some(bucket), &decode(path)?)
    }

    fn parse_file(rest: &str) -> Result<Self, LocationError> {
        if rest.contains(['?', '#']) {
            return Err(LocationError::Query);
        }
        let path = match rest.strip_prefix("//") {
            None => rest,
            Some(rest) => match rest.split_at(rest.find('/').unwrap_or(rest.len())) {
                (host, path) if host.is_empty() || host.eq_ignore_ascii_case("localhost") => path,
                (host, _) if host.contains('@') => return Err(LocationError::Credentials),
                _ => return Err(LocationError::Relative),
            },
        };
        if !path.starts_with('/') {
            return Err(LocationError::Relative);
        }
        Self::new(None, &decode(path)?)
    }

    fn new(bucket: Option<&str>, path: &str) -> Result<Self, LocationError> {
        if path.contains(char::is_control) {
            return Err(LocationError::Character);
        }
        let segments = || path.split('/').filter(|segment| !matches!(*segment, "" | "."));
        if segments().any(|segment| segment == "..") {
            return Err(LocationError::Parent);
        }
        let path: String = segments().flat_map(|segment| ["/", segment]).collect();
        if bucket.is_none() && path.is_empty() {
            return Err(LocationError::Root);
        }
        let location = Self { bucket: bucket.map(str::to_owned), path };
        match location.to_string().len() {
            bytes if bytes > URL_BYTES_MAX => Err(LocationError::TooLong { bytes }),
            _ => Ok(location),
        }
    }
}

fn decode(path: &str) -> Result<String, LocationError> {
    percent_decode_str(path).decode_utf8().map(String::from).map_err(|_| LocationError::Character)
}

impl FromStr for Location {
    type Err = LocationError;

    fn from_str(text: &str) -> Result<Self, LocationError> {
        Self::parse(text)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = utf8_percent_encode(&self.path, ESCAPED);
        match &self.bucket {
            Some(bucket) => write!(f, "s3://{bucket}{path}"),
            None => write!(f, "file://{path}"),
        }
    }
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
