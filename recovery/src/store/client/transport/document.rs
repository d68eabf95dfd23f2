//! Finds the errors in S3's XML responses, which can come with status 200.
//!
//! `object_store` reads any other document as an empty listing, and cannot say which keys a bulk deletion has left.

use bytes::Bytes;

use crate::format::pack::ObjectName;
use crate::store::client::error::Fault;
use crate::store::client::secrets::Secrets;

/// The result that `object_store` gets for every successful bulk deletion. It would fail on a result without keys, and
/// on one whose keys contain `SlowDown`.
const ALL_DELETED: &str = "<DeleteResult><Deleted><Key>all</Key></Deleted></DeleteResult>";

/// Checks the body of a successful response to a request with this query. Returns the body for `object_store`.
pub(super) fn check(query: &str, body: Bytes, secrets: &Secrets) -> Result<Bytes, Fault> {
    let has = |name| query.split('&').any(|pair| pair.split('=').next() == Some(name));
    // No pack starts with this character.
    let is_xml = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&body).trim_ascii_start().starts_with(b"<");
    let text = if is_xml { String::from_utf8_lossy(&body) } else { "".into() };
    if root(&text) == Some("Error") {
        return Err(refusal(200, &text, secrets));
    }
    if has("delete") {
        require_whole(&text, "DeleteResult")?;
        return undeleted(&text, secrets).map_or(Ok(ALL_DELETED.into()), Err);
    }
    if has("list-type") {
        require_whole(&text, "ListBucketResult")?;
        let has_token = element(&text, "NextContinuationToken").is_some_and(|token| !token.is_empty());
        if element(&text, "IsTruncated") == Some("true") && !has_token {
            return Err(Fault::Other("the server cannot continue a listing; it must support ListObjectsV2".to_owned()));
        }
    }
    Ok(body)
}

/// Returns the fault that an error document describes. Its other elements repeat the request, and are dropped.
pub(super) fn refusal(status: u16, text: &str, secrets: &Secrets) -> Fault {
    let message = element(text, "Message").and_then(|message| quick_xml::escape::unescape(message).ok());
    let message = message.map(|message| secrets.clean(&message)).filter(|message| !message.is_empty());
    Fault::Refused { status, code: error_code(text), message }
}

/// Returns the code in an error document, such as `NoSuchKey`.
fn error_code(text: &str) -> Option<String> {
    let is_word = |code: &&str| code.chars().all(|c| c.is_ascii_alphanumeric() || c == '.');
    element(text, "Code").filter(|code| (1..=64).contains(&code.len())).filter(is_word).map(str::to_owned)
}

fn require_whole(text: &str, name: &str) -> Result<(), Fault> {
    let elements = text.matches('<').count() - text.matches("<?").count();
    let text = text.trim_end();
    let is_closed = text.ends_with(&format!("</{name}>")) || (elements == 1 && text.ends_with("/>"));
    match root(text) == Some(name) && is_closed {
        true => Ok(()),
        false => Err(Fault::Transient(format!("the response is not a complete {name}; check AWS_ENDPOINT_URL"))),
    }
}

/// Returns the failure of the keys that a `DeleteResult` reports errors for. A permanent cause takes precedence.
fn undeleted(text: &str, secrets: &Secrets) -> Option<Fault> {
    let errors = || text.split("<Error>").skip(1).filter(|error| error_code(error).as_deref() != Some("NoSuchKey"));
    let causes = errors().map(|error| refusal(200, error, secrets));
    let cause = causes.min_by_key(Fault::is_transient)?;
    Some(match errors().map(|error| name_in(element(error, "Key")?)).collect() {
        Some(names) => Fault::Undeleted { names, cause: Box::new(cause) },
        None => cause,
    })
}

/// Parses the object's name in a key. The name is the key's last four segments, in which XML escapes nothing.
fn name_in(key: &str) -> Option<ObjectName> {
    ObjectName::parse(key.rmatch_indices('/').nth(3).map_or(key, |(at, _)| &key[at + 1..]))
}

fn root(text: &str) -> Option<&str> {
    let tag = text.split('<').skip(1).find(|tag| !tag.starts_with(['?', '!']))?;
    tag.split(|c: char| c.is_whitespace() || matches!(c, '>' | '/')).next()
}

/// Returns the text of the first element with this name.
fn element<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0.trim())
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
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::format::pack::UploadId;
    use crate::format::record::Uuid;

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
