//! Nodes and commands against MIT's KDC on loopback.

use std::path::PathBuf;

use bequest_harness::{Installation, Process, ProcessBuilder, ZooKeeperServer, ZooKeeperServerBuilder, free_address};
use tempfile::TempDir;

use crate::cli::security::setup::{open_cluster, status};
use crate::process::names::serves_with_a_dead_name_server;
use crate::support::processes::ProcessCluster;
use crate::support::program::{check, command, run_until};
use crate::support::zookeeper::ZooKeeper;

struct Realm(TempDir);

impl Realm {
    /// Creates the database, and a keytab for each principal. The nodes' tickets last 20 s.
    async fn create() -> Self {
        let realm = Self(tempfile::tempdir().expect("a directory"));
        let (dir, kdc) = (realm.0.path().display(), free_address().expect("a free port"));
        let config = format!(
            "[libdefaults]\ndefault_realm = BEQUEST.TEST\nclockskew = 10\nudp_preference_limit = 1\n\
             dns_lookup_kdc = false\ndns_uri_lookup = false\ndns_canonicalize_hostname = false\n\
             qualify_shortname = \"\"\n\
             [realms]\nBEQUEST.TEST = {{\nkdc = {kdc}\nkdc_listen = {kdc}\nkdc_tcp_listen = {kdc}\n\
             database_name = {dir}/database\nkey_stash_file = {dir}/stash\n}}\n[logging]\ndefault = STDERR\n"
        );
        std::fs::write(realm.path("krb5.conf"), config).expect("a writable directory");
        check(realm.tool("kdb5_util create -s -P master"), 0, "").await;
        for (keytab, principal, lifetime) in [
            ("server", "zookeeper/localhost", "1h"),
            ("operator", "bequest", "1h"),
            ("node-1", "bequest/one", "20s"),
            ("node-2", "bequest/two", "20s"),
            ("stranger", "stranger", "1h"),
        ] {
            check(realm.tool(&format!("kadmin.local addprinc -randkey -maxlife {lifetime} {principal}")), 0, "").await;
            check(realm.tool(&format!("kadmin.local ktadd -k {keytab}.keytab {principal}")), 0, "").await;
        }
        realm
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// The ticket cache and keytab of `user`. Neither need exist.
    fn environment(&self, user: &str) -> [(String, String); 4] {
        let files = [
            ("KRB5_CONFIG", "krb5.conf"),
            ("KRB5_KDC_PROFILE", "krb5.conf"),
            ("KRB5CCNAME", &format!("{user}.cache")),
            ("KRB5_CLIENT_KTNAME", &format!("{user}.keytab")),
        ];
        files.map(|(name, file)| (name.to_owned(), self.path(file).display().to_string()))
    }

    fn run_as(&self, user: &str, command: ProcessBuilder) -> ProcessBuilder {
        self.environment(user)
            .iter()
            .fold(command.dir(self.0.path()), |command, (name, value)| command.env(name, value))
    }

    fn tool(&self, line: &str) -> ProcessBuilder {
        let path = format!("PATH={}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
        self.run_as("cached", Process::builder("env").arg(path).args(line.split(' ')))
    }

    async fn until(&self, line: &str, code: i32) {
        run_until(self.tool(line), |actual, _| actual == Some(code)).await;
    }

    fn protect(&self, server: ZooKeeperServerBuilder) -> ZooKeeperServerBuilder {
        let dir = self.0.path().display();
        let jaas = format!(
            "Server {{ com.sun.security.auth.module.Krb5LoginModule required isInitiator=false useKeyTab=true \
             storeKey=true keyTab=\"{dir}/server.keytab\" principal=\"zookeeper/localhost\"; }};\n"
        );
        std::fs::write(self.path("jaas.conf"), jaas).expect("a writable directory");
        server
            .jvm_opts([format!("-Djava.security.krb5.conf={dir}/krb5.conf")])
            .jvm_opts([format!("-Djava.security.auth.login.config={dir}/jaas.conf")])
            .setting("authProvider.sasl", "org.apache.zookeeper.server.auth.SASLAuthenticationProvider")
            .setting("sessionRequireClientSASLAuth", true)
            .setting("kerberos.removeHostFromPrincipal", true)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MIT's KDC, and waits for tickets to expire"]
async fn nodes_and_commands_use_kerberos_across_expired_tickets_a_silent_kdc_and_a_rebirth() {
    for installation in Installation::every().expect("ZooKeeper is installed") {
        let realm = Realm::create().await;
        let kdc = realm.tool("krb5kdc -n").log(realm.path("kdc.log")).spawn().expect("the KDC starts");
        realm.until("kinit -kt operator.keytab bequest", 0).await;
        let server = realm.protect(ZooKeeperServer::builder().installation(installation));
        let mut cluster = open_cluster(ZooKeeper::configured(server).await);
        let zk = format!("zk://localhost:{}/secure", cluster.zookeeper.address().port());
        for (node, service) in cluster.nodes.iter_mut().zip(["zookeeper", "zookeeper/_HOST@BEQUEST.TEST"]) {
            node.zk.clone_from(&zk);
            let environment = realm.environment(&format!("node-{}", node.id));
            node.environment.extend(environment);
            node.set("ZK_KERBEROS", service);
        }
        cluster.nodes[0].environment.push(("KRB5CCNAME".to_owned(), "MEMORY:bequest".to_owned()));
        cluster.init(&[]).await;
        cluster.start_at_once().await;
        cluster.put("a").await;
        Box::pin(commands(&realm, &cluster, &zk)).await;

        // Node 1's ticket is in memory. It expires before one that is issued after it.
        realm.until("kinit -c clock.cache -l 30s -kt operator.keytab bequest", 0).await;
        kdc.pause().await.expect("a running KDC");
        realm.until("klist -s clock.cache", 1).await;
        cluster.put("b").await;
        cluster.zookeeper.server_mut().restart().await.expect("ZooKeeper starts");
        for node in &cluster.nodes {
            // The raft thread logs this while a GSSAPI call is still waiting.
            node.wait_for_log("no Kerberos ticket in time", 1).await;
            status(node).await;
        }
        kdc.resume().expect("a running KDC");
        cluster.put("c").await;
        cluster.leader().await;

        cluster.lose_both_disks().await;
        cluster.start_at_once().await;
        assert_eq!(cluster.keys().await, ["a", "b", "c"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MIT's KDC, and waits for a dead name server"]
async fn a_principal_is_found_by_the_servers_address_and_despite_a_dead_name_server() {
    let realm = Realm::create().await;
    let _kdc = realm.tool("krb5kdc -n").log(realm.path("kdc.log")).spawn().expect("the KDC starts");
    realm.until("kinit -kt operator.keytab bequest", 0).await;
    let mut cluster = open_cluster(ZooKeeper::configured(realm.protect(ZooKeeperServer::builder())).await);
    for node in &mut cluster.nodes {
        node.environment.extend(realm.environment("cached"));
        node.set("ZK_KERBEROS", "zookeeper");
    }
    // The KDC does not know the configured host.
    cluster.init(&[]).await;
    // Now that host has the principal of another server.
    check(realm.tool("kadmin.local addprinc -randkey zookeeper/127.0.0.1"), 0, "").await;
    for service in ["zookeeper", "zookeeper/_HOST@BEQUEST.TEST"] {
        let secure = command(&cluster.zk, "secure").args(["--zk-kerberos", service]);
        check(realm.run_as("cached", secure), 0, "changed=0").await;
    }

    let config = std::fs::read_to_string(realm.path("krb5.conf")).expect("a file");
    std::fs::write(realm.path("krb5.conf"), config.replace("hostname = false", "hostname = true")).expect("a file");
    serves_with_a_dead_name_server(cluster, 1).await;
}

async fn commands(realm: &Realm, cluster: &ProcessCluster, zk: &str) {
    let as_user = |user, line| realm.run_as(user, command(zk, line).env("BEQUEST_ZK_KERBEROS", "zookeeper"));
    for (line, output) in [
        ("leader", "node="),
        ("status", "kv"),
        ("doctor", "ok        acl"),
        ("backup --output file", "epoch=0"),
        ("restore --input file --epoch 1 --group copy", "restored"),
        ("secure", "changed=0"),
    ] {
        check(as_user("cached", line), 0, output).await;
    }
    check(as_user("stranger", "secure"), 1, "access denied").await;
    check(as_user("nobody", "secure"), 1, "run kinit").await;
    check(as_user("cached", "secure --zk-kerberos other"), 1, "not found in Kerberos database").await;
    check(as_user("cached", "secure --zk-kerberos stranger@BEQUEST.TEST"), 1, "did not accept the ticket").await;
    let password = cluster.file("password", "sasl bequest:s3cr3t\n");
    check(as_user("cached", "secure").arg("--zk-credentials").arg(password), 1, "remove the `sasl` line").await;

    // Without the flag, the ticket opens the session, and makes a new cluster private too.
    let open = |user, line| realm.run_as(user, command(&format!("{zk}-open"), line).env("BEQUEST_LOG", "warn"));
    check(open("cached", "init --voters 1,2"), 0, "is created").await;
    check(open("stranger", "group list"), 1, "NoAuth").await;
    check(open("cached", "secure --zk-kerberos zookeeper"), 0, "secured").await;
    check(open("stranger", "secure --zk-kerberos zookeeper"), 1, "access denied").await;
}
