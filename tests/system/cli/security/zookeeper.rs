//! TLS and SASL to ZooKeeper, and `bequest secure`.

use std::net::SocketAddr;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use bequest::admin::Admin;
use bequest::config::Address;
use bequest::security::{ClientTls, ClusterAddress, Credentials, ZooKeeperSecurity};
use bequest_harness::{Authority, Installation, ZooKeeperServer, ZooKeeperServerBuilder, free_address};
use bequest_recovery::zookeeper::four_letter_word;
use zookeeper_client::{Acl, AuthId, Client, Error, Permission, SaslOptions};

use super::raw::assert_has;
use super::setup::{assert_no_secret_is_logged, open_cluster};
use crate::support::noise::noise;
use crate::support::processes::Member;
use crate::support::program::{check, command, run_until};
use crate::support::zookeeper::ZooKeeper;

const SASL: &str = "sasl bequest:sasl-s3cr3t\n";
const DIGEST: &str = "digest bequest:digest-s3cr3t\n";

fn with_sasl(dir: &Path) -> ZooKeeperServerBuilder {
    with_sasl_and_defaults(dir).setting("fips-mode", false)
}

fn with_sasl_and_defaults(dir: &Path) -> ZooKeeperServerBuilder {
    let jaas = dir.join("jaas.conf");
    let module = "org.apache.zookeeper.server.auth.DigestLoginModule";
    std::fs::write(&jaas, format!("Server {{ {module} required user_bequest=\"sasl-s3cr3t\"; }};\n"))
        .expect("a writable directory");
    ZooKeeperServer::builder()
        .jvm_opts([format!("-Djava.security.auth.login.config={}", jaas.display())])
        .setting("authProvider.sasl", "org.apache.zookeeper.server.auth.SASLAuthenticationProvider")
}

async fn anonymous(server: SocketAddr) -> Client {
    Client::connect(&server.to_string()).await.expect("ZooKeeper serves")
}

async fn sasl_client(server: SocketAddr) -> Client {
    let connector = Client::connector().with_sasl(SaslOptions::digest_md5("bequest", "sasl-s3cr3t"));
    connector.connect(&server.to_string()).await.expect("ZooKeeper serves")
}

/// Returns every znode of the cluster with its ACL.
async fn acls(client: &Client) -> Vec<(String, Vec<Acl>)> {
    let (mut found, mut paths) = (Vec::new(), vec!["/test".to_owned()]);
    while let Some(path) = paths.pop() {
        match (client.get_acl(&path).await, client.list_children(&path).await) {
            (Ok((acl, _)), Ok(children)) => {
                paths.extend(children.iter().map(|child| format!("{path}/{child}")));
                found.push((path, acl));
            }
            (Err(Error::NoNode), _) | (_, Err(Error::NoNode)) => {}
            other => panic!("{path}: {other:?}"),
        }
    }
    assert!(found.len() > 10, "{found:?}");
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_commands_and_the_library_use_tls_and_sasl_and_report_each_rejection() {
    for installation in Installation::every().expect("ZooKeeper is installed") {
        Box::pin(tls_and_sasl(installation)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fips_mode_is_named_before_an_upgrade_and_after_it() {
    for installation in Installation::every().expect("ZooKeeper is installed") {
        let release = installation.version().await.expect("a version");
        let numbers = Vec::from_iter(release.split('.').map(|number| number.parse::<u32>().expect(&release)));
        let dir = tempfile::tempdir().expect("a directory");
        let server = with_sasl_and_defaults(dir.path()).installation(installation);
        let mut zookeeper = ZooKeeper::configured(server).await;
        let zk = zookeeper.url();
        let with_credentials = |line: &str, credentials: &str| {
            let file = dir.path().join("credentials");
            std::fs::write(&file, credentials).expect("a writable directory");
            command(&zk, line).arg("--zk-credentials").arg(file)
        };
        let finding = if numbers < vec![3, 9, 6] {
            "warning   sasl"
        } else {
            check(with_credentials("init --voters 1,2", SASL), 1, "fips-mode=false").await;
            let server = zookeeper.server_mut();
            server.kill().await.expect("a signal");
            server.add_setting("fips-mode", false).expect("a writable file");
            server.restart().await.expect("it starts");
            "ok        sasl"
        };
        check(with_credentials("init --voters 1,2", SASL), 0, "created").await;
        check(with_credentials("doctor", SASL), 0, finding).await;
        check(with_credentials("status", "sasl bequest:wrong\n"), 1, "check the password").await;
    }
}

async fn tls_and_sasl(installation: Installation) {
    let secure_port = free_address().expect("a free port");
    let dir = tempfile::tempdir().expect("a directory");
    let [ca, other_ca] = ["trusted", "other"].map(|name| Authority::create(dir.path().join(name)));
    let server = ca
        .secure_zookeeper(with_sasl(dir.path()).installation(installation), &["127.0.0.1"])
        .setting("secureClientPort", secure_port.port())
        .setting("secureClientPortAddress", secure_port.ip());
    let mut cluster = open_cluster(ZooKeeper::configured(server).await);
    let (zk, credentials) = (format!("zk://{secure_port}/test"), cluster.file("credentials", SASL));
    let own = ca.issue("client", &["127.0.0.1"]);
    let secured = |line: &str| {
        let files = [("CA", &ca.ca()), ("CERT", &own.certificate), ("KEY", &own.key), ("CREDENTIALS", &credentials)];
        files.iter().fold(command(&zk, line), |command, (name, path)| command.env(format!("BEQUEST_ZK_{name}"), path))
    };
    check(secured("init --voters 1,2"), 0, "created").await;
    for node in &mut cluster.nodes {
        node.zk.clone_from(&zk);
        ca.secure_zookeeper_client(node, &own);
        node.set("ZK_CREDENTIALS", &credentials);
    }
    let leader = cluster.start_at_once().await;
    cluster.put("before").await;
    check(secured("leader"), 0, &format!("node={}", leader + 1)).await;
    check(secured("secure"), 0, "changed=0").await;
    let findings = check(secured("doctor"), 0, "verified the WAL").await;
    assert_has(
        &findings,
        &["serves as standalone", "ok        acl", "ok        write_access", "ok        request_size"],
    );
    check(secured("status"), 0, "kv").await;
    check(secured("backup --output file").dir(cluster.dir()), 0, "epoch=0").await;
    let restore = secured("restore --input file --epoch 1 --group copy").dir(cluster.dir());
    check(restore, 0, "restored").await;
    check(secured("secure"), 0, "changed=0").await;
    assert_eq!(
        anonymous(cluster.zookeeper.address()).await.get_data("/test/groups/kv/ballot").await,
        Err(Error::NoAuth)
    );

    // Large segments span many TLS records, and the new leader must read them back.
    let node = &cluster.nodes[leader];
    node.client().put(node.http, "large", BASE64_STANDARD.encode(noise(0, 380_000))).await.expect("the leader writes");
    cluster.lose_both_disks().await;
    cluster.start_at_once().await;
    assert_eq!(cluster.keys().await, ["before", "large"]);

    // The mechanism pads one client nonce in 16 with zero bytes, so many sessions are opened.
    let (address, tls): (Address, _) =
        (zk.parse().expect("valid"), ClientTls::load(ca.ca(), Some((&own.certificate, &own.key))));
    let security =
        ZooKeeperSecurity::new().with_tls(tls.expect("valid")).with_credentials_file(&credentials).expect("valid");
    let secured = ClusterAddress::new(&zk, Credentials::new().zookeeper(security.clone()));
    for _ in 0..20 {
        assert_eq!(Admin::connect(secured.clone()).await.expect("valid").groups().await.expect("access").len(), 2);
    }
    assert_has(
        &four_letter_word(&address.servers[0], "srvr", &security).await.expect("an answer"),
        &["Mode: standalone"],
    );

    let wrong_password = cluster.file("wrong", "sasl bequest:wrong-s3cr3t\n");
    let foreign = other_ca.issue("foreign", &["127.0.0.1"]);
    let by_name = format!("zk://localhost:{}/test", secure_port.port());
    let plain_port = format!("zk://{}/test", cluster.zookeeper.address());
    let (other_ca, none) = (other_ca.ca(), Path::new(""));
    // The address, changed variables, and the logged cause.
    type Case<'a> = (&'a str, &'a [(&'a str, &'a Path)], &'a str);
    let cases: [Case<'_>; 7] = [
        (&zk, &[("ZK_CREDENTIALS", &wrong_password)], "SASL authentication failed: user=bequest"),
        (&zk, &[("ZK_CA", &other_ca)], "not signed by a trusted CA"),
        (&zk, &[("ZK_CERT", none), ("ZK_KEY", none)], "TLS or SASL handshake with ZooKeeper failed"),
        (
            &zk,
            &[("ZK_CERT", &foreign.certificate), ("ZK_KEY", &foreign.key)],
            "TLS or SASL handshake with ZooKeeper failed",
        ),
        (&zk, &[("ZK_CA", none), ("ZK_CERT", none), ("ZK_KEY", none)], "TLS is required"),
        (&by_name, &[], "for another node or host"),
        (&plain_port, &[], "not a secureClientPort"),
    ];
    for (zk, changes, cause) in cases {
        let dir = tempfile::tempdir().expect("a directory");
        let mut node = Member::new(3, zk, dir.path());
        node.environment.clone_from(&cluster.nodes[0].environment);
        changes.iter().for_each(|(name, value)| node.set(name, value));
        node.start();
        node.wait_for_log(cause, 1).await;
        assert!(!node.log_tail().contains("s3cr3t"), "{}", node.log_tail());
    }
    assert_no_secret_is_logged(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_cluster_is_secured_and_its_credentials_are_rotated_while_it_serves() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = open_cluster(ZooKeeper::configured(with_sasl(dir.path())).await);
    cluster.init(&[]).await;
    let leader = cluster.start_at_once().await;
    let (zk, server) = (cluster.zk.clone(), cluster.zookeeper.address());
    let (old, new, of_nodes) = (cluster.file("old", DIGEST), cluster.file("new", SASL), cluster.file("nodes", DIGEST));
    let secure = |credentials: &Path| command(&zk, "secure").arg("--zk-credentials").arg(credentials);
    let rotate = || secure(&new).arg("--previous-credentials").arg(&old);
    let rotate_until = async |expected: &str, unexpected: &str| {
        let is_wanted = |output: &str| output.contains(expected) && !output.contains(unexpected);
        run_until(rotate(), |code, output| code == Some(0) && is_wanted(output)).await;
    };
    cluster.put("a-open").await;

    check(command(&zk, "secure"), 1, "no credentials").await;
    check(command(&format!("{zk}-typo"), "secure").arg("--zk-credentials").arg(&old), 1, "no cluster").await;
    check(secure(&old), 1, "would be locked out: nodes=[1, 2]").await;
    let open = [Acl::new(Permission::ALL, AuthId::anyone())];
    assert!(acls(&anonymous(server).await).await.iter().all(|(_, acl)| *acl == open));

    for at in [1 - leader, leader] {
        let node = &mut cluster.nodes[at];
        node.shut_down().await.expect("a graceful shutdown");
        node.set("ZK_CREDENTIALS", &of_nodes);
        node.start();
        cluster.leader().await;
        cluster.put(&format!("b-restarted-{}", usize::from(at == leader))).await;
    }
    check(secure(&old), 0, "secured").await;
    check(secure(&old), 0, "changed=0").await;
    let owner = Client::connector().with_auth("digest", b"bequest:digest-s3cr3t");
    let owner = owner.connect(&server.to_string()).await.expect("ZooKeeper serves");
    let secured = acls(&owner).await;
    assert!(secured.iter().all(|(_, acl)| acl.len() == 1 && acl[0].scheme() == "digest"), "{secured:?}");

    check(secure(&new), 1, "--previous-credentials").await;
    check(rotate(), 1, "would be locked out").await;
    cluster.file("nodes", &[DIGEST, SASL].concat());
    tokio::join!(rotate_until("not finished: nodes [1, 2]", "error"), cluster.put("c-rotating"));
    cluster.put("d-both").await;

    // An interrupted run leaves a mixture of both ACLs.
    let sasl = sasl_client(server).await;
    for (path, acl) in secured.iter().filter(|(path, _)| path.contains("/chunks") || path.ends_with("/snapshots")) {
        sasl.set_acl(path, acl, None).await.expect("the new credentials have access");
    }
    cluster.file("nodes", SASL);
    rotate_until("changed=0", "not finished").await;
    cluster.put("e-rotated").await;
    let only_new = [Acl::new(Permission::ALL, AuthId::new("sasl", "bequest"))];
    let rotated = acls(&sasl).await;
    assert!(rotated.iter().all(|(_, acl)| *acl == only_new), "{rotated:?}");
    assert_eq!(owner.get_data("/test/groups/kv/ballot").await, Err(Error::NoAuth));

    cluster.lose_both_disks().await;
    cluster.start_at_once().await;
    assert_eq!(cluster.keys().await, ["a-open", "b-restarted-0", "b-restarted-1", "c-rotating", "d-both", "e-rotated"]);
    assert_no_secret_is_logged(&cluster);
}
