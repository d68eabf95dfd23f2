//! TLS and authentication between nodes, to ZooKeeper, and on a client port.
//!
//! ```no_run
//! use bequest::security::{ClientTls, Credentials, PeerTls, ZooKeeperSecurity};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let zookeeper = ZooKeeperSecurity::new()
//!     .with_tls(ClientTls::load("zookeeper-ca.pem", None)?)
//!     .with_credentials_file("zookeeper.secret")?;
//! let node = bequest::Node::builder(1)
//!     .zookeeper("zk://zoo1:2281,zoo2:2281,zoo3:2281/shop")
//!     .credentials(Credentials::new().zookeeper(zookeeper))
//!     .listen("10.0.0.1:7001")
//!     .peer_tls(PeerTls::load(1, "node-1.pem", "node-1.key", "ca.pem")?)
//!     .data_dir("/var/lib/shop")
//!     .open()
//!     .await?;
//! # Ok(())
//! # }
//! ```
//!
//! [`ClientPort`] secures a server of your own, and [`ClientCredentials`] connects to one. [`secure_zookeeper`] sets
//! the ACLs of an existing cluster.
//!
//! Certificates and keys are PEM files. All files are checked when they are loaded, and reloaded within about a second of
//! a change. If the new content is invalid, the old content stays in use and a warning is logged. Established
//! connections stay open.
//!
//! The PEM parser tolerates byte order marks, UTF-16, any line ending, indentation, text between blocks, and files that
//! were joined without a newline. A CA that expires after loading stays trusted until the next reload.
//!
//! A process follows a ZooKeeper `reconfig` only if it has earlier seen every server of its address in
//! `/zookeeper/config`, with the same spelling, so it never bypasses a proxy. It uses a new member only if that holds
//! the same bequest cluster. It can check that only after it has authenticated, so the member receives the credentials
//! first, with the configured TLS settings.

mod credentials;
#[cfg(feature = "http")]
mod guard;

#[doc(inline)]
pub use bequest_recovery::zookeeper::{
    secure as secure_zookeeper, secure_with as secure_zookeeper_with, KerberosError, SecureError, Secured,
    Security as ZooKeeperSecurity,
};
#[doc(inline)]
pub use bequest_security::{
    Accepted, Access, Caller, Cause, ClientCredentials, ClientPort, ClientTls, FileStatus, PeerTls, Refusal, Refusals,
    SecurityError, ServerTls, Stream, Tokens,
};
pub use credentials::Credentials;
#[cfg(feature = "etcd")]
pub use guard::etcd::with_login;
#[cfg(feature = "http")]
pub use guard::guard;
#[cfg(feature = "http")]
pub(crate) use guard::is_health_check;
