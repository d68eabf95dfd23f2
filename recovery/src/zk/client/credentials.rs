//! The file of ZooKeeper credentials.

use bequest_security::entries;

use crate::zk::address::Credentials;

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
        for (line, scheme, rest) in entries(text) {
            let (user, password) = match rest.split_once(':') {
                Some((user, password)) if !user.is_empty() && !password.is_empty() => (user, password),
                _ => return Err(format!("line {line}: {FORM}")),
            };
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
