//! Bearer tokens, and the file that lists them.

use std::collections::HashMap;
use std::future::{Future, pending};
use std::path::Path;

use crate::files::{BYTE_ORDER_MARK, Files, entries};
use crate::reload::{FileStatus, Reloading};
use crate::{Secret, SecurityError};

/// Guesses are not rate-limited, so short tokens are refused.
const TOKEN_LENGTH: std::ops::RangeInclusive<usize> = 16..=1024;

/// What a caller may do. More access compares greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Access {
    /// Read and watch.
    ReadOnly,
    /// Everything.
    ReadWrite,
}

/// The bearer tokens of a client port. Clones share the file.
///
/// Each line of the file is `read-only TOKEN`, `read-write TOKEN`, empty, or a `#` comment. A token has 16 to 1,024
/// visible ASCII characters.
#[derive(Clone, Debug)]
pub struct Tokens(Reloading<TokenTable>);

impl Tokens {
    /// Loads a token file.
    ///
    /// # Errors
    /// If it is unreadable, has an invalid line, or has no token.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, SecurityError> {
        let path = path.as_ref().to_owned();
        let paths = vec![path.clone()];
        let same = path.clone();
        let parse = move |files: &Files| files.parse(&path, TokenTable::parse);
        let narrow = move |table: &TokenTable, files: &Files| table.within(&files.lossy_text(&same));
        Reloading::start_narrowing("token file", paths, parse, narrow).map(Self)
    }

    /// Returns the two [tokens of a secret](Secret::token).
    pub fn from_secret(secret: &Secret) -> Self {
        let entry = |access| (blake3::hash(secret.token(access).as_bytes()), access);
        Self(Reloading::fixed(TokenTable([Access::ReadOnly, Access::ReadWrite].map(entry).into())))
    }

    /// Returns the access that `token` grants, if it is listed.
    pub fn access(&self, token: &[u8]) -> Option<Access> {
        self.0.get().access(token)
    }

    pub(crate) fn can_change(&self) -> bool {
        !self.0.is_fixed()
    }

    /// Completes once `token` grants less than `access`.
    pub(crate) fn revocation(
        &self,
        token: Vec<u8>,
        access: Access,
    ) -> impl Future<Output = ()> + Send + 'static + use<> {
        let mut tables = self.0.subscribe();
        async move {
            let is_revoked = tables.wait_for(|table| table.access(&token) < Some(access)).await.is_ok();
            if !is_revoked {
                pending::<()>().await;
            }
        }
    }

    /// Returns whether reloading fails.
    pub fn status(&self) -> FileStatus {
        self.0.status(None)
    }
}

/// A parsed token file. It holds hashes, which compare in constant time whatever the tokens' lengths.
pub struct TokenTable(Vec<(blake3::Hash, Access)>);

impl TokenTable {
    /// Parses a token file.
    ///
    /// # Errors
    /// The first problem, by line number. It never quotes the file.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut tokens = Vec::new();
        let mut lines = HashMap::new();
        for (line, word, token) in entries(text) {
            let access = match word {
                "read-only" => Access::ReadOnly,
                "read-write" => Access::ReadWrite,
                _ => return Err(format!("line {line}: expected `read-only TOKEN` or `read-write TOKEN`")),
            };
            check_token(token).map_err(|problem| format!("line {line}: {problem}"))?;
            if let Some(first) = lines.insert(token, line) {
                return Err(format!("line {line}: the token is already on line {first}; remove one of them"));
            }
            tokens.push((blake3::hash(token.as_bytes()), access));
        }
        // More likely a failed deployment than the wish to lock everybody out.
        if tokens.is_empty() {
            return Err("the file is empty or has only comments; add a line `read-write TOKEN`".to_owned());
        }
        Ok(Self(tokens))
    }

    /// Returns the tokens that an invalid file still names, with no more access than it gives them. Returns `None` if that
    /// changes nothing.
    fn within(&self, text: &str) -> Option<Self> {
        let mut named = HashMap::new();
        for (_, word, rest) in entries(text) {
            let limit = if word == "read-write" { Access::ReadWrite } else { Access::ReadOnly };
            for token in rest.split_whitespace().chain([word]) {
                let access = named.entry(blake3::hash(token.as_bytes())).or_insert(limit);
                *access = limit.min(*access);
            }
        }
        let rest = self.0.iter().filter_map(|(hash, access)| Some((*hash, *access.min(named.get(hash)?))));
        let rest = Vec::from_iter(rest);
        (rest != self.0).then_some(Self(rest))
    }

    /// Returns the access that `token` grants, if it is listed.
    pub fn access(&self, token: &[u8]) -> Option<Access> {
        let hash = blake3::hash(token);
        self.0.iter().find(|(listed, _)| *listed == hash).map(|(_, access)| *access)
    }
}

/// Parses a client's file, which holds only a token.
pub(crate) fn parse_token(text: &str) -> Result<String, String> {
    match text.trim_matches(|c: char| c.is_whitespace() || c == BYTE_ORDER_MARK) {
        "" => Err("the file is empty; write the token into it".to_owned()),
        token if token.contains(char::is_whitespace) => {
            Err("expected only the token, without `read-write`, comments or further tokens".to_owned())
        }
        token => check_token(token).map(|()| token.to_owned()),
    }
}

fn check_token(token: &str) -> Result<(), String> {
    let problem = if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        "a token is one word of visible ASCII characters".to_owned()
    } else if !TOKEN_LENGTH.contains(&token.len()) {
        format!("the token has {} characters, and needs 16 to 1024", token.len())
    } else {
        return Ok(());
    };
    Err(format!("{problem}; generate one with `openssl rand -hex 32`"))
}
