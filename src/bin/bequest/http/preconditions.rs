//! Entity tags, `If-Match` and `If-None-Match` (RFC 9110, sections 8.8.3 and 13).

use axum::http::{HeaderMap, HeaderValue};

/// Returns the strong entity tag of a value: the first 128 bits of its BLAKE3 hash.
///
/// It depends only on the bytes, so all nodes agree on it without storing it. Clients keep tags across upgrades, so the
/// function must not change.
pub(super) fn etag(value: &[u8]) -> HeaderValue {
    let tag = format!("\"{}\"", &blake3::hash(value).to_hex()[..32]);
    HeaderValue::try_from(tag).expect("hexadecimal digits are valid in a header")
}

/// The conditional headers of a request.
#[derive(Debug)]
pub(super) struct Preconditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

/// The first header whose condition is false.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failed {
    IfMatch,
    IfNoneMatch,
}

#[derive(Debug, PartialEq, Eq)]
enum Tags {
    Any,
    List(Vec<Tag>),
}

#[derive(Debug, PartialEq, Eq)]
struct Tag {
    weak: bool,
    quoted: Vec<u8>,
}

impl Preconditions {
    /// # Errors
    /// A description of a malformed header. Ignoring one would make a conditional write unconditional.
    pub(super) fn parse(headers: &HeaderMap) -> Result<Self, String> {
        Ok(Self { if_match: header(headers, "If-Match")?, if_none_match: header(headers, "If-None-Match")? })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    /// Returns whether the conditions hold exactly if the key is absent.
    pub(super) fn is_create_only(&self) -> bool {
        self.if_match.is_none() && self.if_none_match == Some(Tags::Any)
    }

    /// Evaluates the conditions against the current tag, which is `None` for an absent key.
    pub(super) fn evaluate(&self, current: Option<&HeaderValue>) -> Result<(), Failed> {
        let matches = |tags: &Tags, eligible: fn(&Tag) -> bool| match (tags, current) {
            (_, None) => false,
            (Tags::Any, Some(_)) => true,
            (Tags::List(tags), Some(current)) => {
                tags.iter().any(|tag| eligible(tag) && tag.quoted == current.as_bytes())
            }
        };
        if self.if_match.as_ref().is_some_and(|tags| !matches(tags, |tag| !tag.weak)) {
            return Err(Failed::IfMatch);
        }
        if self.if_none_match.as_ref().is_some_and(|tags| matches(tags, |_| true)) {
            return Err(Failed::IfNoneMatch);
        }
        Ok(())
    }
}

fn header(headers: &HeaderMap, name: &str) -> Result<Option<Tags>, String> {
    let lines: Vec<&[u8]> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
    if lines.is_empty() {
        return Ok(None);
    }
    let value = lines.join(&b',');
    tags(value.trim_ascii()).map(Some).ok_or_else(|| {
        let value = String::from_utf8_lossy(&value);
        format!(
            "malformed header: {name}: {value:.100}; send ETags with their double quotes, or * alone without quotes"
        )
    })
}

/// Parses `*` or a list of entity tags. Returns `None` if the value is malformed.
fn tags(mut rest: &[u8]) -> Option<Tags> {
    if rest == b"*" {
        return Some(Tags::Any);
    }
    let mut tags = Vec::new();
    while let Some(start) = rest.iter().position(|byte| !b", \t".contains(byte)) {
        let weak = rest[start..].starts_with(b"W/");
        let tag = &rest[start + if weak { 2 } else { 0 }..];
        let length = tag.strip_prefix(b"\"")?.iter().position(|byte| *byte == b'"')?;
        let (quoted, after) = tag.split_at(length + 2);
        rest = after.trim_ascii_start();
        // A quoted star is a valid tag that matches nothing, but its sender meant the wildcard.
        let is_quoted_star = quoted == b"\"*\"";
        let has_whitespace = quoted.iter().any(u8::is_ascii_whitespace);
        let ends_item = matches!(rest, [] | [b',', ..]);
        if is_quoted_star || has_whitespace || !ends_item {
            return None;
        }
        tags.push(Tag { weak, quoted: quoted.to_vec() });
    }
    // An empty list is usually an unset shell variable.
    (!tags.is_empty()).then_some(Tags::List(tags))
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn the_tag_of_the_empty_value_is_the_blake3_test_vector() {
        assert_eq!(etag(b""), "\"af1349b9f5f9a1a6a0404dea36dcc949\"");
    }

    #[test]
    fn malformed_tag_lists_are_rejected() {
        for text in ["", ",", "a", "\"a", "a\"", "'a'", "W/", "w/\"a\"", "\"a\" \"b\"", "*,\"a\"", "\"*\"", "\"a b\""] {
            assert_eq!(tags(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn random_tag_lists_round_trip() {
        for seed in 0..1000 {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut text = Vec::new();
            let mut expected = Vec::new();
            for _ in 0..rng.random_range(1..5) {
                let length = rng.random_range(0..6);
                let opaque: Vec<u8> = b"a0,W/\\\xff".sample(&mut rng, length).copied().collect();
                let tag = Tag { weak: rng.random(), quoted: [b"\"", &opaque[..], b"\""].concat() };
                text.extend(if tag.weak { "W/" } else { "" }.bytes());
                text.extend(&tag.quoted);
                text.extend([",", ", ", " ,\t", ",,"].choose(&mut rng).expect("not empty").bytes());
                expected.push(tag);
            }
            assert_eq!(tags(&text), Some(Tags::List(expected)), "seed={seed}");
        }
    }
}
