//! Finds the errors in S3's XML responses, which can come with status 200.
//!
//! `object_store` reads any other document as an empty listing, and cannot say which keys a bulk deletion has left.

use std::borrow::Cow;

use bytes::Bytes;
use quick_xml::Reader;
use quick_xml::events::Event;

use crate::format::pack::ObjectName;
use crate::store::client::error::Fault;
use crate::store::client::secrets::Secrets;

/// The result that `object_store` gets for every successful bulk deletion. It would fail on a result without keys, and
/// on one whose keys contain `SlowDown`.
const ALL_DELETED: &str = "<DeleteResult><Deleted><Key>all</Key></Deleted></DeleteResult>";

/// Checks the body of a successful response to a request with this query. Returns the body for `object_store`.
pub(super) fn check(query: &str, body: Bytes, secrets: &Secrets) -> Result<Bytes, Fault> {
    let has = |name| query.split('&').any(|pair| pair.split('=').next() == Some(name));
    let text = || String::from_utf8_lossy(&body);
    if has_root(&body, "Error") {
        return Err(refusal(200, &text(), secrets));
    }
    if has("delete") {
        require_whole(&body, "DeleteResult")?;
        return undeleted(&text(), secrets).map_or(Ok(ALL_DELETED.into()), Err);
    }
    if has("list-type") {
        require_whole(&body, "ListBucketResult")?;
        let text = text();
        let has_token = value(&text, "NextContinuationToken").is_some_and(|token| !token.is_empty());
        if value(&text, "IsTruncated").as_deref() == Some("true") && !has_token {
            return Err(Fault::Other("the server cannot continue a listing; it must support ListObjectsV2".to_owned()));
        }
    }
    Ok(body)
}

/// Returns the fault that an error document describes. Its other elements repeat the request, and are dropped.
pub(super) fn refusal(status: u16, text: &str, secrets: &Secrets) -> Fault {
    let message = value(text, "Message").map(|message| secrets.clean(&message));
    Fault::Refused { status, code: error_code(text), message: message.filter(|message| !message.is_empty()) }
}

/// Returns the code in an error document, such as `NoSuchKey`.
fn error_code(text: &str) -> Option<String> {
    let is_word = |code: &String| code.chars().all(|c| c.is_ascii_alphanumeric() || c == '.');
    value(text, "Code").filter(|code| (1..=64).contains(&code.len())).filter(is_word)
}

fn require_whole(body: &[u8], name: &str) -> Result<(), Fault> {
    let mut reader = reader(body);
    let is_closed = match root(&mut reader) {
        Some(Event::Start(tag)) => reader.read_to_end(tag.name()).is_ok(),
        Some(Event::Empty(_)) => true,
        _ => false,
    };
    if has_root(body, name) && is_closed && matches!(reader.read_event(), Ok(Event::Eof)) {
        return Ok(());
    }
    Err(Fault::Transient(format!("the response is not a complete {name}; check AWS_ENDPOINT_URL")))
}

/// Returns the failure of the keys that a `DeleteResult` reports errors for. A permanent cause takes precedence.
fn undeleted(text: &str, secrets: &Secrets) -> Option<Fault> {
    let errors = || elements(text, "Error").filter(|error| error_code(error).as_deref() != Some("NoSuchKey"));
    let causes = errors().map(|error| refusal(200, &error, secrets));
    let cause = causes.min_by_key(Fault::is_transient)?;
    Some(match errors().map(|error| name_in(elements(&error, "Key").next()?.trim())).collect() {
        Some(names) => Fault::Undeleted { names, cause: Box::new(cause) },
        None => cause,
    })
}

/// Parses the object's name in a key. The name is the key's last four segments, in which XML escapes nothing.
fn name_in(key: &str) -> Option<ObjectName> {
    ObjectName::parse(key.rmatch_indices('/').nth(3).map_or(key, |(at, _)| &key[at + 1..]))
}

fn reader(document: &[u8]) -> Reader<&[u8]> {
    let mut reader = Reader::from_reader(document);
    reader.config_mut().trim_text(true);
    reader.config_mut().allow_dangling_amp = true;
    reader
}

/// Returns what follows the prolog. For a pack that is text, because no pack starts with `<`.
fn root<'a>(reader: &mut Reader<&'a [u8]>) -> Option<Event<'a>> {
    let mut events = std::iter::from_fn(|| reader.read_event().ok());
    events.find(|event| !matches!(event, Event::Decl(_) | Event::PI(_) | Event::Comment(_) | Event::DocType(_)))
}

fn has_root(body: &[u8], name: &str) -> bool {
    matches!(root(&mut reader(body)), Some(Event::Start(tag) | Event::Empty(tag)) if tag.name().0 == name)
}

/// Returns the markup inside each element with this name, at any depth.
fn elements<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = Cow<'a, str>> {
    let mut reader = reader(text.as_bytes());
    std::iter::from_fn(move || {
        loop {
            match reader.read_event().ok()? {
                Event::Start(tag) if tag.name().0 == name => {
                    return Some(reader.read_text(tag.name()).ok()?.into_inner());
                }
                Event::Eof => return None,
                _ => {}
            }
        }
    })
}

/// Returns the text of the first element with this name.
fn value(text: &str, name: &str) -> Option<String> {
    let markup = elements(text, name).next()?;
    quick_xml::escape::unescape(markup.trim()).ok().map(Cow::into_owned)
}

/// The fuzz target. An error document or an incomplete result never passes as a listing or a deletion.
#[cfg(any(test, fuzzing))]
#[cfg_attr(not(fuzzing), allow(unreachable_pub))]
pub fn fuzz_documents(input: &[u8]) {
    let body = Bytes::copy_from_slice(input);
    let text = String::from_utf8_lossy(input);
    let secrets = Secrets::default();
    let shown = refusal(400, &text, &secrets).to_string();
    assert!(!shown.contains(char::is_control) && shown.chars().count() < 600, "{shown}");
    if let Ok(passed) = check("", body.clone(), &secrets) {
        assert_eq!(passed, body, "an object has changed");
    }
    for (query, name) in [("delete", "<DeleteResult"), ("list-type=2", "<ListBucketResult")] {
        let is_whole = text.contains(name) && text.trim_end().ends_with('>');
        assert!(check(query, body.clone(), &secrets).is_err() || is_whole, "{query}: {text}");
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::format::pack::UploadId;
    use crate::format::record::Uuid;

    #[test]
    fn an_error_is_found_behind_any_prolog_but_not_inside_an_object() {
        let error = "<Error xmlns='x'><Resource>a&b</Resource><Code> SlowDown </Code><Message>cut";
        for prolog in ["", "\u{feff}", "\u{feff}<?xml version='1.0'?>\r\n", " <!-- a --><!DOCTYPE Error>\n"] {
            let fault = check("", format!("{prolog}{error}").into(), &Secrets::default()).expect_err(prolog);
            assert!(matches!(fault, Fault::Refused { code: Some(code), .. } if code == "SlowDown"), "{prolog}");
        }
        let object = Bytes::from(format!("pack{error}"));
        assert_eq!(check("", object.clone(), &Secrets::default()).ok(), Some(object));
        let nested = "<ErrorResponse><Error><Code>ExpiredToken</Code></Error></ErrorResponse>";
        assert_eq!(error_code(nested).as_deref(), Some("ExpiredToken"));
    }

    #[test]
    fn exactly_the_failed_keys_are_found_and_no_part_of_a_result_is_a_success() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..40 {
            let prefix = ["", "a/b/", "é&amp;/SlowDown/"][random.random_range(0..3)];
            let mut text = "<?xml version=\"1.0\"?>\n<DeleteResult xmlns=\"x\">".to_owned();
            let mut failed = Vec::new();
            for pack in 0..random.random_range(0..5) {
                let name = ObjectName { group: Uuid(random.random()), upload: UploadId::default(), pack };
                let code = ["", "NoSuchKey", "SlowDown", "AccessDenied"][random.random_range(0..4)];
                text += &match code {
                    "" => format!("<Deleted><Key>{prefix}{name}</Key><VersionId/></Deleted>"),
                    _ => format!(
                        "<Error><Code>{code}</Code><Key>{prefix}{name}</Key><Message>a&#xA;&quot;b</Message></Error>"
                    ),
                };
                if !matches!(code, "" | "NoSuchKey") {
                    failed.push(name);
                }
            }
            let whole = Bytes::from(text.clone() + "</DeleteResult>");
            match check("delete", whole.clone(), &Secrets::default()) {
                Err(Fault::Undeleted { names, cause }) => {
                    assert_eq!((names, cause.is_transient()), (failed, !text.contains("AccessDenied")), "{text}");
                }
                other => assert!(other.is_ok() && failed.is_empty(), "{text}"),
            }
            fuzz_documents(&whole);
            for end in 0..whole.len() {
                fuzz_documents(&whole[..end]);
                assert!(
                    check("delete", whole.slice(..end), &Secrets::default()).is_err_and(|fault| fault.is_transient()),
                    "{end}: {text}"
                );
            }
        }
    }
}
