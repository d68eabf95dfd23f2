//! Makes a server's text safe to show. S3 can repeat the request in its errors, with its credentials.

use std::fmt;

use reqwest::Url;
use reqwest::header::{AUTHORIZATION, HeaderMap};

use super::settings::Settings;

const MESSAGE_CHARS_MAX: usize = 300;
const TOKEN_HEADERS: [&str; 2] = ["x-amz-security-token", "x-aws-ec2-metadata-token"];

/// The credentials that a server may know.
#[derive(Clone, Default)]
pub(super) struct Secrets(Vec<String>);

impl Secrets {
    pub(super) fn of(settings: &Settings) -> Self {
        let names = ["AWS_SESSION_TOKEN", "AWS_SECRET_ACCESS_KEY", "AWS_ACCESS_KEY_ID"];
        Self(names.into_iter().filter_map(|name| settings.get(name)).map(str::to_owned).collect())
    }

    /// Adds the credentials in a request. Those of a role are in no setting.
    pub(super) fn with_request(&self, url: &Url, headers: &HeaderMap) -> Self {
        let header = |name: &str| headers.get(name)?.to_str().ok();
        let mut found = Vec::from_iter(TOKEN_HEADERS.into_iter().filter_map(header));
        if let Some(authorization) = header(AUTHORIZATION.as_str()) {
            found.push(authorization);
            found.extend(between(authorization, "Credential=", '/'));
            found.extend(between(authorization, "Signature=", ','));
        }
        found.extend(url.query().and_then(|query| between(query, "WebIdentityToken=", '&')));
        let mut secrets = self.0.clone();
        secrets.extend(found.into_iter().map(str::to_owned));
        Self(secrets)
    }

    /// Returns one short line of visible characters, without any of the secrets.
    pub(super) fn clean(&self, text: &str) -> String {
        let mut secrets = Vec::from_iter(self.0.iter().filter(|secret| !secret.is_empty()));
        // One secret can contain another.
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        let text = secrets.into_iter().fold(text.to_owned(), |text, secret| text.replace(secret, "***"));
        let words = text.split(|c: char| !c.is_alphanumeric() && !c.is_ascii_graphic()).filter(|word| !word.is_empty());
        Vec::from_iter(words).join(" ").chars().take(MESSAGE_CHARS_MAX).collect()
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets")
    }
}

/// The text from behind `start` up to `end`, or to the text's end.
fn between<'a>(text: &'a str, start: &str, end: char) -> Option<&'a str> {
    text.split_once(start)?.1.split(end).next()
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn no_credential_of_a_request_is_shown_and_the_text_is_one_short_line() {
        let authorization = "AWS4-HMAC-SHA256 Credential=hunter2key/1/s3, SignedHeaders=host, Signature=hunter2sum";
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, authorization.parse().expect("a value"));
        headers.insert("x-amz-security-token", "hunter2key+token".parse().expect("a value"));
        let url = Url::parse("http://127.0.0.1/?WebIdentityToken=hunter2.jwt&Version=1").expect("a URL");
        let secrets = Secrets::default().with_request(&url, &headers);
        let hidden = [authorization, "hunter2key", "hunter2sum", "hunter2key+token", "hunter2.jwt"];
        let parts = [&hidden[..], &["\n", "\x1b[2J", "\u{202e}", " ", "déni", "no"]].concat();
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..500 {
            let text: String =
                (0..random.random_range(0..200)).filter_map(|_| parts.choose(&mut random).copied()).collect();
            let shown = secrets.clean(&text);
            assert!(!shown.contains("hunter2") && !shown.contains("token"), "{shown}");
            assert!(
                !shown.contains(['\n', '\x1b', '\u{202e}']) && shown.chars().count() <= MESSAGE_CHARS_MAX,
                "{shown}"
            );
        }
        assert_eq!(secrets.clean(" no\r\n déni: hunter2key."), "no déni: ***.");
    }
}
