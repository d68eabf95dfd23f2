//! Blanks, quotes, comments and percent-encoding in a setting's text.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');
pub(super) const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// Removes what an environment file leaves around a value: blanks, line ends, quotes and a ` # comment`.
pub fn clean(text: &str) -> &str {
    without_comment(unquoted(text))
}

/// Whitespace, and the invisible characters that editors and web pages add.
pub(super) fn is_blank(c: char) -> bool {
    c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

pub(super) fn trim(text: &str) -> &str {
    text.trim_matches(is_blank)
}

/// Trims `text` and removes one pair of enclosing quotes, with a comment after them.
pub(super) fn unquoted(text: &str) -> &str {
    let text = trim(text);
    let inner = QUOTES.iter().find_map(|&(open, close)| {
        let rest = text.strip_prefix(open)?;
        // A quote before the last `@` that the quotes enclose may be part of a password.
        let from = rest[..rest.rfind(close)?].rfind('@').unwrap_or(0);
        let end = from + rest[from..].find(close)?;
        without_comment(&rest[end + close.len_utf8()..]).is_empty().then_some(&rest[..end])
    });
    inner.map_or(text, trim)
}

/// The position of the first `#` that follows a blank.
pub(super) fn comment_start(text: &str) -> Option<usize> {
    text.match_indices('#').map(|(at, _)| at).find(|at| text[..*at].ends_with(is_blank))
}

pub(super) fn without_comment(text: &str) -> &str {
    trim(&text[..comment_start(text).unwrap_or(text.len())])
}

pub(super) fn strip_prefix_ignoring_case<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let (head, rest) = text.split_at_checked(prefix.len())?;
    head.eq_ignore_ascii_case(prefix).then_some(rest)
}

/// Percent-encodes a path. The result needs no quoting in a shell.
pub(super) fn escape(path: &str) -> String {
    utf8_percent_encode(path, ESCAPED).to_string()
}

/// Percent-decodes `text`. Returns `None` for a malformed escape or invalid UTF-8.
pub(super) fn unescape(text: &str) -> Option<String> {
    let decoded = percent_decode_str(text).decode_utf8().ok()?;
    // The decoder keeps a malformed escape as text. Each valid one becomes two bytes shorter.
    let is_valid = decoded.len() + 2 * text.matches('%').count() == text.len();
    is_valid.then(|| decoded.into_owned())
}
