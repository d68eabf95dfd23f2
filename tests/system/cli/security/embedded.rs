//! Nodes and administrators in one process, each with its own credentials.

use std::time::Duration;

use bequest::admin::{AdminError, GroupBuilder};
use bequest::backup::{BackupJob, RestoreJob};
use bequest::config::StoreSettings;
use bequest::election::LeaderDetector;
use bequest::monitor::{Severity, doctor_with_read_limit};
use bequest::security::{ClientTls, ClusterAddress, Credentials, ZooKeeperSecurity};
use bequest::{Admin, KvClient, Node};
use bequest_harness::{Authority, TestStore, ZooKeeperServer, free_address};

use crate::support::TestResult;
use crate::support::wait::TIMEOUT;
use crate::support::zookeeper::ZooKeeper;

/// A cluster that only its owner can reach: the port needs TLS, the znodes a password, and an S3 store a key.
struct Tenant {
    zk: String,
    credentials: Credentials,
}

impl Tenant {
    fn new(ca: &Authority, zk: String, user: &str, store: &TestStore) -> TestResult<Self> {
        let own = ca.issue(user, &["127.0.0.1"]);
        let tls = ClientTls::load(ca.ca(), Some((&own.certificate, &own.key)))?;
        let password = own.key.with_extension("password");
        std::fs::write(&password, format!("digest {user}:{user}-s3cr3t\n"))?;
        let security = ZooKeeperSecurity::new().with_tls(tls).with_credentials_file(password)?;
        let variables = store.environment().into_iter();
        let settings =
            variables.fold(StoreSettings::new(), |settings, (name, value)| settings.with_variable(name, value));
        Ok(Self { zk, credentials: Credentials::new().zookeeper(security).store(settings) })
    }

    fn address(&self) -> ClusterAddress {
        ClusterAddress::new(&self.zk, self.credentials.clone())
    }

    async fn admin(&self) -> Result<Admin, AdminError> {
        Admin::connect(self.address()).await
    }

    async fn join(&self, group: &str, dir: &tempfile::TempDir) -> TestResult<(Node, KvClient)> {
        let builder = Node::builder(1).zookeeper(&self.zk).credentials(self.credentials.clone());
        assert!(!format!("{builder:?}").contains("s3cr3t"), "{builder:?}");
        let node = builder.listen("127.0.0.1:0").data_dir(dir.path()).open().await?;
        let client = node.join_key_value(group).await?.client().with_timeout(TIMEOUT);
        Ok((node, KvClient::new(client)))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_and_administrator_uses_its_own_credentials_on_every_connection() -> TestResult {
    // A connection without the credentials would be retried forever.
    tokio::time::timeout(TIMEOUT * 4, Box::pin(two_tenants())).await?
}

async fn two_tenants() -> TestResult {
    let (port, store) = (free_address()?, TestStore::shared().await?);
    let dir = tempfile::tempdir()?;
    let ca = Authority::create(dir.path());
    let server = ca.secure_zookeeper(ZooKeeperServer::builder(), &["127.0.0.1"]);
    let server = server.setting("secureClientPort", port.port()).setting("secureClientPortAddress", port.ip());
    let _zookeeper = ZooKeeper::configured(server).await;
    let ann = Tenant::new(&ca, format!("zk://{port}/tenants/ann"), "ann", &store)?;
    let bob = Tenant::new(&ca, format!("zk://{port}/tenants/bob"), "bob", &store)?;
    let (admin, dirs) = (ann.admin().await?, [tempfile::tempdir()?, tempfile::tempdir()?, tempfile::tempdir()?]);
    admin.create(GroupBuilder::new("orders", &[1]).snapshot_store(&store.url())).await?;
    bob.admin().await?.create(GroupBuilder::new("orders", &[1])).await?;

    let ((node, anns), (_other_node, bobs)) =
        (ann.join("orders", &dirs[0]).await?, bob.join("orders", &dirs[1]).await?);
    anns.put("owner", "ann").await?;
    bobs.put("owner", "bob").await?;
    let denied = Admin::connect(ClusterAddress::new(&ann.zk, bob.credentials.clone())).await?.group("orders").await;
    assert!(matches!(denied, Err(AdminError::Refused { .. })), "{denied:?}");
    let mut detector = LeaderDetector::with_session_timeout(ann.address(), "orders", Duration::from_secs(30))?;
    assert_eq!(detector.next().await?.map(|leader| leader.node.0), Some(1));
    assert_eq!(admin.secure(None).await?.changed, 0);
    let file = dir.path().join("backup");
    BackupJob::new("orders", &file).run(&admin).await?;
    node.shutdown().await?;

    // A restored group's state is in the store, so everything below has to read it there.
    RestoreJob::new(&file, 1).name("copy").snapshot_store(store.url()).run(&admin).await?;
    BackupJob::new("copy", dir.path().join("second")).run(&admin).await?;
    let (node, copy) = ann.join("copy", &dirs[2]).await?;
    assert_eq!((copy.get("owner").await?, bobs.get("owner").await?), (Some("ann".into()), Some("bob".into())));
    let findings = doctor_with_read_limit(ann.address(), Some("copy"), 1 << 20).await?.findings;
    for check in ["server", "acl", "store"] {
        let severities: Vec<_> = findings.iter().filter(|it| it.check == check).map(|it| it.severity).collect();
        assert!(severities.contains(&Severity::Ok) && !severities.contains(&Severity::Error), "{check}: {findings:#?}");
    }
    // Only a four-letter command over TLS yields the server's mode.
    assert!(findings.iter().any(|finding| finding.message == "serves as standalone"), "{findings:#?}");
    node.shutdown().await?;
    assert!(admin.delete_group("copy", admin.group("copy").await?.uuid).await?);
    Ok(())
}
