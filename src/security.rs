//! TLS and authentication between nodes, to ZooKeeper, and on a client port.
//!
//! Nodes authenticate each other without any configuration. One [`Secret`] closes the rest:
//!
//! ```no_run
//! use bequest::security::{Credentials, Secret};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let node = bequest::Node::builder(1)
//!     .zookeeper("zk://zoo1:2181,zoo2:2181,zoo3:2181/shop")
//!     .credentials(Credentials::new().secret(Secret::load("/etc/shop/secret")?))
//!     .listen("10.0.0.1:7001")
//!     .data_dir("/var/lib/shop")
//!     .open()
//!     .await?;
//! # Ok(())
//! # }
//! ```
//!
//! [`ClientPort`] secures a server of your own, and [`ClientCredentials`] connects to one. For a CA or an identity of your
//! own, see [`PeerTls`], [`ServerTls`] and [`ZooKeeperSecurity`].
//!
//! Certificates and keys are PEM files. All files are checked when they are loaded, and reloaded within about a second of
//! a change. If the new content is invalid, the old content stays in use and a warning is logged, except that a token
//! or a client CA which has left its file is revoked. That also ends the streams and connections that rest on it.
//!
//! The PEM parser tolerates byte order marks, UTF-16, any line ending, indentation, text between blocks, and files that
//! were joined without a newline. A CA that expires after loading stays trusted until the next reload.
//!
//! A process follows a ZooKeeper `reconfig` only if it has earlier seen every server of its address in
//! `/zookeeper/config`, with the same spelling, so it never bypasses a proxy. It uses a new member only if that holds
//! the same bequest cluster. It can check that only after it has authenticated, so the member receives the credentials
//! first, with the configured TLS settings.

pub(crate) mod credentials;
#[cfg(feature = "http")]
pub(crate) mod gate;
#[cfg(feature = "http")]
pub(crate) mod guard;
#[cfg(feature = "http")]
pub(crate) mod pages;

#[doc(inline)]
pub use bequest_recovery::access::ClusterAccess;
#[doc(inline)]
pub use bequest_recovery::zookeeper::{KerberosError, SecureError, Secured, Security as ZooKeeperSecurity};
#[doc(inline)]
pub use bequest_security::{
    Accepted, Access, AnonymousRequests, Caller, Cause, ClientCredentials, ClientPort, ClientTls, EnsembleKind,
    FileStatus, HostName, HostNameError, PeerTls, Refusal, Refusals, Secret, SecurityError, ServerTls, Stream, Tokens,
};
pub use credentials::{ClusterAddress, Credentials};
#[cfg(feature = "etcd")]
pub use guard::etcd::with_login;
#[cfg(feature = "http")]
pub use guard::guard;
#[cfg(feature = "http")]
pub(crate) use guard::is_health_check;
