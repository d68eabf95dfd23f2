//! The file of ZooKeeper credentials.

use bequest_security::entries;

use crate::zk::address::Credentials;

/// Each new znode's ACL names every user, and ZooKeeper answers an oversized request only by closing the connection.
const ENTRIES_MAX: usize = 100;
const ENTRY_BYTES_MAX: usize = 2 << 10;

/// The identities that a session authenticates as. `Debug` hides the passwords.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identities {
    /// Users of ZooKeeper's digest scheme.
    pub digests: Vec<Credentials>,
    /// The user for SASL DIGEST-MD5. A connection can have only one.
    pub sasl: Option<Credentials>,
}

impl Identities {
    /// Parses lines of `digest USER:PASSWORD` and `sasl USER:PASSWORD`. The password is the rest of the line,
    /// literally.
    ///
    /// # Errors
    /// The first problem, by line number. It never quotes the file.
    pub fn parse(text: &str) -> Result<Self, String> {
        const FORM: &str = "expected `digest USER:PASSWORD` or `sasl USER:PASSWORD`";
        let mut identities = Self::default();
        for (earlier, (line, scheme, rest)) in entries(text).enumerate() {
            if earlier == ENTRIES_MAX {
                return Err(format!("line {line}: too many entries: limit={ENTRIES_MAX}; remove unused ones"));
            }
            let (user, password) = match rest.split_once(':') {
                Some((user, password)) if !user.is_empty() && !password.is_empty() => (user, password),
                _ => return Err(format!("line {line}: {FORM}")),
            };
            let bytes = user.len() + password.len();
            if bytes > ENTRY_BYTES_MAX {
                return Err(format!(
                    "line {line}: the user and password are too long: bytes={bytes} limit={ENTRY_BYTES_MAX}; shorten them"
                ));
            }
            let has_entry = |scheme| password.split_once(scheme).is_some_and(|(_, rest)| rest.contains(':'));
            if has_entry("digest ") || has_entry("sasl ") {
                return Err(format!("line {line}: two entries seem to share this line; put a line break between them"));
            }
            let credentials = Credentials { user: user.to_owned(), password: password.to_owned() };
            match scheme {
                "digest" => identities.digests.push(credentials),
                // The mechanism sends the name in quotes without escaping it.
                "sasl" if user.contains(['"', '\\']) => {
                    return Err(format!("line {line}: a SASL user cannot contain a quote or a backslash"));
                }
                "sasl" if identities.sasl.is_some() => {
                    return Err(format!("line {line}: a session has only one SASL user; remove the other line"));
                }
                "sasl" => identities.sasl = Some(credentials),
                _ => return Err(format!("line {line}: {FORM}")),
            }
        }
        // Without credentials, new znodes would be open to anyone.
        if identities == Self::default() {
            return Err(format!("no credentials; {FORM}"));
        }
        Ok(identities)
    }
}
