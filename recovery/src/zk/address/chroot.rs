//! The path of an address: what ZooKeeper accepts, and what is probably a typing mistake.

use super::AddressError;
use super::text::{QUOTES, is_blank, unescape};

/// Parses the path of a `zk://` address.
pub(super) fn typed(text: &str) -> Result<String, AddressError> {
    match ambiguity(text) {
        Some(why) => Err(AddressError::Ambiguous { why }),
        None => literal(text),
    }
}

/// Parses the path of a `zk+exact://` address.
pub(super) fn exact(text: &str) -> Result<String, AddressError> {
    literal(&unescape(text).ok_or_else(|| invalid(text, "it is not percent-encoded UTF-8; write % as %25"))?)
}

/// Whether `path` means itself in any `zk://` address.
pub(super) fn is_plain(path: &str) -> bool {
    !path.contains([',', '@']) && ambiguity(path).is_none()
}

/// Checks `text`, which is empty or starts with a slash, against ZooKeeper's rules. Removes one trailing slash.
pub(super) fn literal(text: &str) -> Result<String, AddressError> {
    let path = text.strip_suffix('/').unwrap_or(text);
    let parts: Vec<&str> = path.split('/').skip(1).collect();
    // ZooKeeper checks UTF-16 units and refuses surrogates, so everything above U+FFFF too.
    let forbidden = |c: char| c.is_control() || matches!(u32::from(c), 0xe000..=0xf8ff | 0xfff0..);
    let why = match parts.first() {
        None => return Ok("/".to_owned()),
        _ if parts.contains(&"") => "it has an empty part",
        _ if parts.contains(&".") || parts.contains(&"..") => "it has a part that is . or ..",
        _ if path.contains(forbidden) => "it has characters ZooKeeper does not take",
        Some(&"zookeeper") => "/zookeeper is ZooKeeper's own",
        Some(_) => return Ok(path.to_owned()),
    };
    Err(invalid(text, why))
}

fn invalid(path: &str, why: &'static str) -> AddressError {
    AddressError::Path { path: path.to_owned(), why }
}

fn ambiguity(path: &str) -> Option<&'static str> {
    let path = path.strip_suffix('/').unwrap_or(path);
    let more_servers = |(first, rest): (&str, &str)| rest.contains(':') || rest.ends_with(first);
    let padded = |part: &str| part.starts_with(' ') || part.ends_with(' ');
    if path.contains('#') {
        Some("the path contains #; put a blank before a comment")
    } else if path.contains('?') || path.contains(" --") {
        Some("the path is followed by options; remove them")
    } else if path.contains(';') || path.split_once(' ').is_some_and(more_servers) {
        Some("the path is followed by ; or by more servers; separate servers with commas")
    } else if path.split('/').any(padded) || path.contains(|c| c != ' ' && is_blank(c)) {
        Some("the path contains a stray blank or an invisible character; remove it")
    } else if path.contains('\\') || QUOTES.iter().any(|(_, close)| path.ends_with(*close)) {
        Some("the path contains a backslash or an unmatched quote; remove it")
    } else if ["/$", "${", "$(", "{{"].iter().any(|opening| path.contains(opening)) {
        Some("the path contains an unexpanded variable; replace it with its value")
    } else {
        None
    }
}
