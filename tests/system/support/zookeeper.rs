//! A test's part of a ZooKeeper: a chroot on the shared server, or a server of its own.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use bequest_harness::{ZooKeeperServer, ZooKeeperServerBuilder};
use bequest_recovery::path::GroupPaths;
use bequest_recovery::record::{self, Ballot};
use tokio::sync::OnceCell;

/// Returns a ZooKeeper address at which nothing responds, and the socket that reserves it.
pub(crate) fn unresponsive() -> (String, std::net::TcpListener) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a loopback port");
    (format!("zk://{}/x", listener.local_addr().expect("an address")), listener)
}

pub(crate) struct ZooKeeper {
    address: SocketAddr,
    chroot: String,
    own: Option<Box<ZooKeeperServer>>,
}

impl ZooKeeper {
    /// An unused chroot on the server that all tests share. Its znode does not exist yet.
    pub(crate) async fn shared() -> Self {
        static SERVER: OnceCell<ZooKeeperServer> = OnceCell::const_new();
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let server = SERVER.get_or_init(async || {
            let server = ZooKeeperServer::builder().heap_mb(2048).start().await.expect("ZooKeeper starts");
            remove_at_exit(server.dir());
            server
        });
        let chroot = format!("/test-{:03}", NEXT.fetch_add(1, Ordering::Relaxed));
        Self { address: server.await.address(), chroot, own: None }
    }

    /// A server for a test that stops it, fills it, or looks at more than its chroot.
    pub(crate) async fn own() -> Self {
        Self::configured(ZooKeeperServer::builder()).await
    }

    /// Like [`Self::own`], with other settings.
    pub(crate) async fn configured(builder: ZooKeeperServerBuilder) -> Self {
        builder.start().await.expect("ZooKeeper starts").into()
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn chroot(&self) -> &str {
        &self.chroot
    }

    /// The address with the chroot, as `--zk` takes it.
    pub(crate) fn url(&self) -> String {
        format!("zk://{}{}", self.address, self.chroot)
    }

    pub(crate) fn server(&self) -> &ZooKeeperServer {
        self.own.as_ref().expect("this test needs ZooKeeper::own")
    }

    pub(crate) fn server_mut(&mut self) -> &mut ZooKeeperServer {
        self.own.as_mut().expect("this test needs ZooKeeper::own")
    }
}

impl From<ZooKeeperServer> for ZooKeeper {
    fn from(server: ZooKeeperServer) -> Self {
        Self { address: server.address(), chroot: "/test".to_owned(), own: Some(Box::new(server)) }
    }
}

/// Statics are never dropped, so a child removes the directory when our exit closes its input.
fn remove_at_exit(dir: &Path) {
    let mut command = Command::new("sh");
    command.args(["-c", r#"read -r _; sleep 1; rm -rf "$0""#]).arg(dir).process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    std::mem::forget(command.spawn().expect("sh starts"));
}

/// Removes the configuration from the ballot of a plain group whose nodes do not run, and returns the ballot's version.
pub(crate) async fn store_at_level_1(url: &str, group: &str) -> i32 {
    let client = zookeeper_client::Client::connect(url.trim_start_matches("zk://")).await.expect("a session");
    let path = GroupPaths::new(group).ballot();
    let (data, _) = client.get_data(&path).await.expect("a znode");
    let ballot: Ballot = record::open(&data.into(), None).expect("a ballot");
    assert_eq!((ballot.format, ballot.revision()), (2, 0), "level 1 cannot express this configuration");
    let data = record::seal(&Ballot { format: 1, config: None, ..ballot });
    client.set_data(&path, &data, None).await.expect("the ballot is written").version
}
