//! Parsers for the values of flags and environment variables.
//!
//! Each accepts what an env file leaves around a value (blanks, CR, quotes, a comment), and rejects what could mean two
//! things. No error quotes input that may contain a password.

mod address;
mod log;
mod number;

use std::path::PathBuf;

use bequest::config::{StoreLocation, StoreLocationError};
use bequest::unstable::endpoint::clean;

pub(crate) use address::{host, http_advertised, http_listen, peer_address};
pub(crate) use log::{LogFilter, LogFormat, log_filter, log_format};
pub(crate) use number::{NodeIds, count, first_port, format_size, node_id, node_ids, size};

/// Returns whether `text` looks like a URL with credentials, or a part of one.
pub(crate) fn may_hold_password(text: &str) -> bool {
    text.contains('@') || is_zookeeper_address(text) || bequest::security::Secret::parse(text).is_ok()
}

fn is_zookeeper_address(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    text.contains("zk:/") || text.contains("zk+exact:/")
}

/// Parses text that later messages may quote.
pub(crate) fn text(text: &str) -> Result<String, String> {
    let text = clean(text);
    if may_hold_password(text) {
        return Err("only --zk takes a ZooKeeper address or credentials".to_owned());
    }
    Ok(text.to_owned())
}

/// Parses the URL of a snapshot store, and returns its canonical form.
pub(crate) fn store_url(text: &str) -> Result<String, StoreLocationError> {
    StoreLocation::parse(clean(text)).map(|location| location.to_string())
}

pub(crate) fn boolean(text: &str) -> Result<bool, String> {
    match clean(text).to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" => Ok(true),
        "false" | "no" | "n" | "off" | "0" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}

/// Parses a directory. One that exists under exactly the given name is always used, so that no node abandons its data.
pub(crate) fn directory(typed: PathBuf, home: Option<PathBuf>) -> Result<PathBuf, String> {
    let Some(text) = typed.to_str() else { return Ok(typed) };
    if typed.is_dir() {
        return Ok(typed);
    }
    let path = clean(text);
    let problem = if path.is_empty() || is_zookeeper_address(path) {
        "expected a directory"
    } else if text.contains(" #") && !text.contains(" # ") && !path.contains(" #") {
        "# could start a comment or belong to the name; remove the comment, or create the directory first"
    } else if path.starts_with('$') || path.contains("${") || path.contains("/$") {
        "variables are not expanded here; write the full path"
    } else if path.starts_with(['"', '\'']) {
        "the closing quote is missing"
    } else if let Some(rest) = path.strip_prefix('~') {
        let is_own_home = rest.is_empty() || rest.starts_with('/');
        match home {
            Some(home) if is_own_home => return Ok(home.join(rest.trim_start_matches('/'))),
            _ => "cannot expand ~; write the full path",
        }
    } else {
        return Ok(path.into());
    };
    Err(problem.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_cleaned_unless_it_exists_as_typed() {
        let parse = |text: &str| directory(text.into(), Some("/home/u".into()));
        for (text, expected) in
            [("\"/x/a b\"\r", "/x/a b"), ("/x/a # ssd", "/x/a"), ("~/a", "/home/u/a"), ("/x/a@1", "/x/a@1")]
        {
            assert_eq!(parse(text), Ok(expected.into()));
        }
        for (text, cause) in
            [("/x/disk #2", "comment"), ("$HOME/a", "not expanded"), ("~bob/a", "~"), ("\"/x", "quote")]
        {
            assert!(parse(text).is_err_and(|message| message.contains(cause)), "{text}");
        }
        let existing = tempfile::Builder::new().suffix("\r").tempdir().expect("a directory");
        assert_eq!(directory(existing.path().into(), None), Ok(existing.path().into()));
    }
}
