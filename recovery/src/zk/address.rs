//! The ZooKeeper address: `zk://[user:password@]host[:port],host[:port].../path`.
//!
//! The parser also accepts the path after each host, a missing or upper-case scheme, blanks around hosts, enclosing
//! quotes and a trailing ` # comment`. It refuses text that has two plausible meanings.
//!
//! With the scheme `zk+exact://` the path is percent-decoded and not interpreted further. This form can name any
//! znode: `zk+exact://h/prod%20` is the path `/prod` followed by a blank.

mod chroot;
mod members;
mod parse;
mod text;

use std::fmt;
use std::str::FromStr;

pub use members::Members;
pub use text::clean;

const SCHEME: &str = "zk://";
const EXACT_SCHEME: &str = "zk+exact://";
const DEFAULT_PORT: u16 = 2181;
/// Every request repeats the path, and ZooKeeper answers an oversized request only by closing the connection.
const PATH_AND_CREDENTIALS_BYTES_MAX: usize = 8 << 10;

/// A ZooKeeper ensemble, the chroot that holds the cluster's data, and optional credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Address {
    /// The ensemble's servers. There is at least one.
    pub servers: Vec<Server>,
    /// The chroot: `/`, or an absolute path without a trailing slash.
    pub chroot: String,
    /// Credentials for ZooKeeper's digest authentication. With them, only this user can access the znodes that it
    /// creates.
    pub credentials: Option<Credentials>,
}

/// One member of an ensemble.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Server {
    /// Its name or IP address, without brackets.
    pub host: String,
    /// Its client port.
    pub port: u16,
}

/// A user of ZooKeeper's digest scheme.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The user's name.
    pub user: String,
    /// The password. It is never displayed or logged.
    pub password: String,
}

/// Why an address is invalid. The error never contains credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AddressError {
    /// The text has another scheme, or is a single word.
    #[error("a ZooKeeper address begins with {SCHEME}, like zk://h1:2181,h2:2181,h3:2181/path")]
    NoScheme,
    /// The part before `@` is not `user:password`.
    #[error(
        "the text before the @ of a ZooKeeper address must be user:password, with %25 for %, %40 for @, %3A for : and %2F for /"
    )]
    Credentials,
    /// A server has no name.
    #[error("empty server name: servers={servers}; write them as h1:2181,h2:2181")]
    EmptyServer {
        /// The list of servers.
        servers: String,
    },
    /// A server's host is neither a host name nor an IP address.
    #[error(
        "not a host name or IP address: host={host}; separate servers with commas; an IPv6 address goes in brackets, like [::1]:2181"
    )]
    Host {
        /// The name.
        host: String,
    },
    /// A server's port is invalid.
    #[error("not a port: port={port}, server={server}; it is a number from 1 to 65535, {DEFAULT_PORT} if left out")]
    Port {
        /// The port, or `***` if it may be a password whose `@` is missing.
        port: String,
        /// The server it belongs to.
        server: String,
    },
    /// A server is named twice.
    #[error("server named twice: server={server}")]
    Twice {
        /// The server.
        server: String,
    },
    /// The path is not a valid ZooKeeper path.
    #[error("not a path in ZooKeeper: path={path}, {why}")]
    Path {
        /// The path.
        path: String,
        /// What is wrong with it.
        why: &'static str,
    },
    /// The text has two plausible meanings. It is not quoted, because any part of it may be a password.
    #[error(
        "ambiguous ZooKeeper address: {why}; if the znode really has such a name, percent-encode its path after \
         {EXACT_SCHEME}, like {EXACT_SCHEME}h1:2181/a%2Cb"
    )]
    #[non_exhaustive]
    Ambiguous {
        /// The cause and its remedy.
        why: &'static str,
    },
    /// The path and the credentials together exceed 8 KiB.
    #[error(
        "the path and credentials of the ZooKeeper address are too long: bytes={bytes} \
         limit={PATH_AND_CREDENTIALS_BYTES_MAX}; shorten them"
    )]
    #[non_exhaustive]
    TooLong {
        /// Their length.
        bytes: usize,
    },
}

impl Address {
    /// Returns whether every server is `localhost` or a loopback address. No name is resolved.
    #[doc(hidden)]
    pub fn is_loopback(&self) -> bool {
        self.servers.iter().all(|Server { host, .. }| match host.parse::<std::net::IpAddr>() {
            Ok(ip) => ip.to_canonical().is_loopback(),
            Err(_) => host.trim_end_matches('.').eq_ignore_ascii_case("localhost"),
        })
    }

    /// The servers as a comma-separated list, which is the client library's format.
    pub fn servers(&self) -> String {
        let servers: Vec<String> = self.servers.iter().map(ToString::to_string).collect();
        servers.join(",")
    }

    /// The address that version 0.1.0 read from `text`, if its path differs from the one that `text` now parses to.
    ///
    /// That version took everything after the first slash as the path, including further hosts, blanks and comments.
    /// A cluster may exist there, so check before creating or joining one at the parsed path. The result displays as
    /// a `zk+exact://` address that reaches it.
    pub fn legacy(text: &str) -> Option<Self> {
        let address: Self = text.parse().ok()?;
        let chroot = parse::legacy_chroot(text)?;
        (chroot != address.chroot).then_some(Self { chroot, ..address })
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let address = parse::address(text)?;
        let credentials = address.credentials.as_ref().map_or(0, |it| it.user.len() + it.password.len());
        let bytes = address.chroot.len() + credentials;
        if bytes > PATH_AND_CREDENTIALS_BYTES_MAX {
            return Err(AddressError::TooLong { bytes });
        }
        Ok(address)
    }
}

/// Omits the password, so that an address can be logged.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plain = chroot::is_plain(&self.chroot);
        f.write_str(if plain { SCHEME } else { EXACT_SCHEME })?;
        if let Some(credentials) = &self.credentials {
            write!(f, "{}:***@", credentials.user)?;
        }
        f.write_str(&self.servers())?;
        match self.chroot.as_str() {
            "/" => Ok(()),
            chroot if plain => f.write_str(chroot),
            chroot => f.write_str(&text::escape(chroot)),
        }
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Address({self})")
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({}:***)", self.user)
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl FromStr for Credentials {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        parse::credentials(text)
    }
}

#[cfg(all(test, not(planted)))]
mod tests;
