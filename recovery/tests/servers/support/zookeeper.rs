//! A test's part of a ZooKeeper: a chroot on a shared server, or a server of its own.

use std::fmt;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use bequest_harness::{Framing, Installation, Proxy, ZooKeeperServer};
use tokio::sync::Mutex;
use zookeeper_client::{Acls, Client, CreateMode, CreateOptions};

/// An address with an optional chroot. Displays as a connection string.
#[derive(Clone, Copy)]
pub(crate) struct Endpoint {
    address: SocketAddr,
    chroot: Option<u32>,
}

impl Endpoint {
    /// The same chroot through a proxy.
    pub(crate) fn via(self, proxy: &Proxy) -> Self {
        Self { address: proxy.address(), ..self }
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self { address, chroot: None }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.address)?;
        self.chroot.map_or(Ok(()), |number| write!(f, "/{number}"))
    }
}

pub(crate) fn installations() -> Vec<Installation> {
    Installation::every().expect("tests need a ZooKeeper")
}

/// A new, empty chroot on the server that all tests of this installation share.
pub(crate) async fn shared(installation: &Installation) -> Endpoint {
    static SERVERS: Mutex<Vec<ZooKeeperServer>> = Mutex::const_new(Vec::new());
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let mut servers = SERVERS.lock().await;
    let index = servers.iter().position(|server| server.installation() == installation).unwrap_or(servers.len());
    if index == servers.len() {
        servers.push(own_server(installation).await);
        remove_at_exit(servers[index].dir());
    }
    let (address, number) = (servers[index].address(), NEXT.fetch_add(1, Ordering::Relaxed));
    raw_client(address).await.create(&format!("/{number}"), b"", &anyone()).await.expect("an unused chroot");
    Endpoint { address, chroot: Some(number) }
}

/// A server for a test that stops it or writes to its root.
pub(crate) async fn own_server(installation: &Installation) -> ZooKeeperServer {
    ZooKeeperServer::builder().installation(installation.clone()).start().await.expect("the server starts")
}

pub(crate) async fn proxy(target: impl Into<Endpoint>) -> Proxy {
    Proxy::start(target.into().address, Framing::ZooKeeper).await.expect("the proxy starts")
}

/// A session of the underlying client library.
pub(crate) async fn raw_client(endpoint: impl Into<Endpoint>) -> Client {
    Client::connect(&endpoint.into().to_string()).await.expect("the server accepts clients")
}

/// A persistent znode with an open ACL.
pub(crate) fn anyone() -> CreateOptions<'static> {
    CreateMode::Persistent.with_acls(Acls::anyone_all())
}

/// Statics are never dropped, so a child removes the directory when our exit closes its input.
fn remove_at_exit(dir: &Path) {
    let mut command = Command::new("sh");
    command.args(["-c", r#"read -r _; sleep 1; rm -rf "$0""#]).arg(dir).process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    std::mem::forget(command.spawn().expect("sh starts"));
}
