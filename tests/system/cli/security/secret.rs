//! A cluster that one secret closes.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bequest::Admin;
use bequest::admin::GroupBuilder;
use bequest::config::HttpPort;
use bequest::security::{Access, ClientCredentials, ClientTls, ClusterAddress, Credentials, EnsembleKind, Secret};
use bequest_harness::{HttpClient, Process, ZooKeeperServer, free_address};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::raw::assert_has;
use super::setup::open_cluster;
use crate::cli::etcd::etcdctl;
use crate::support::TestResult;
use crate::support::embedded::{Cluster, GROUP, leads};
use crate::support::processes::ProcessCluster;
use crate::support::program::{bequest, check, command, refused, run, run_until};
use crate::support::wait::TIMEOUT;
use crate::support::zookeeper::ZooKeeper;

const FIXTURE: &str = include_str!("fixtures/secret");

/// Runs `bequest secret new` with these arguments, and returns the file.
pub(super) async fn new_secret(dir: &Path, name: &str, arguments: &[&str]) -> PathBuf {
    let path = dir.join(name);
    check(bequest().args(["secret", "new", "--output"]).arg(&path).args(arguments), 0, "fingerprint=").await;
    path
}

/// Gives both nodes, and the test's clients, the secret in `file`.
pub(super) fn use_secret(cluster: &mut ProcessCluster, file: &Path) {
    for node in &mut cluster.nodes {
        node.set("SECRET_FILE", file);
        node.credentials = ClientCredentials::from_secret(&Secret::load(file).expect("a secret"));
    }
}

fn mode(path: &Path) -> u32 {
    path.metadata().expect("it exists").permissions().mode() & 0o777
}

#[test]
fn a_stored_secret_keeps_its_fingerprint_tokens_and_password() {
    let secret = Secret::parse(FIXTURE).expect("a secret");
    assert_eq!((secret.reveal().as_str(), secret.ensemble()), (FIXTURE.trim(), EnsembleKind::Dedicated));
    let (_, password) = secret.zookeeper_digest();
    let derived = [secret.fingerprint(), &secret.token(Access::ReadOnly), &secret.token(Access::ReadWrite), &password];
    assert_eq!(derived.join("\n"), include_str!("fixtures/derived").trim());
    assert!(!format!("{secret:?}").contains(&FIXTURE[60..80]));
}

#[test]
fn a_secret_survives_wrapping_and_no_typo_passes() {
    let mut random = StdRng::seed_from_u64(7);
    for kind in [EnsembleKind::Dedicated, EnsembleKind::Shared] {
        let text = Secret::generate(kind).reveal();
        for _ in 0..300 {
            let at = random.random_range(0..text.len());
            let (before, after) = text.split_at(at);
            let wrapped = Secret::parse(&format!("\u{feff} {before}\r\n  {after}\r\n"));
            assert_eq!(wrapped.expect("only white space differs").reveal(), text);
            let typo = char::from(random.random_range(b'!'..=b'~'));
            let mistakes =
                [format!("{before}{typo}{}", &after[1..]), format!("{before}{}", &after[1..]), before.into()];
            for mistake in mistakes.iter().filter(|mistake| **mistake != text) {
                let problem = Secret::parse(mistake).expect_err(mistake);
                assert!(problem.contains("copy") && !problem.contains(&text[60..80]), "{problem}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_secret_is_private_replaces_nothing_and_is_never_echoed() -> TestResult {
    let dir = tempfile::tempdir()?;
    let file = new_secret(dir.path(), "secret", &[]).await;
    let text = std::fs::read_to_string(&file)?;
    assert_eq!(mode(&file), 0o600);
    check(bequest().args(["secret", "new", "--output"]).arg(&file), 1, "replaces no existing file").await;
    assert_eq!(std::fs::read_to_string(&file)?, text);
    check(bequest().args(["secret", "show"]), 1, "pass --secret-file").await;
    for arguments in ["secret show --secret-file", "secret show", "status --zk zk://127.0.0.1:1/p", "access"] {
        let (code, output) = run(bequest().args(arguments.split(' ')).arg(text.trim())).await;
        assert!(code != Some(0) && !output.contains(&text[60..80]), "{output}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_secret_closes_a_dedicated_ensemble_and_the_client_ports() -> TestResult {
    let (dir, port) = (tempfile::tempdir()?, free_address()?);
    let file = new_secret(dir.path(), "secret", &["--dedicated-ensemble"]).await;
    let other = new_secret(dir.path(), "other", &["--dedicated-ensemble"]).await;
    let (stores, clients) = (dir.path().join("stores"), dir.path().join("the \"clients\""));
    let with_secret = || bequest().env("BEQUEST_SECRET_FILE", &file);
    check(with_secret().args(["secret", "for-zookeeper"]).arg(&stores), 0, "server.pem").await;
    check(with_secret().args(["secret", "for-clients"]).arg(&clients), 0, "curlrc").await;
    assert_eq!([mode(&stores.join("server.pem")), mode(&clients.join("curlrc"))], [0o600; 2]);
    let server = ZooKeeperServer::builder()
        .setting("serverCnxnFactory", "org.apache.zookeeper.server.NettyServerCnxnFactory")
        .setting("ssl.keyStore.location", stores.join("server.pem").display())
        .setting("ssl.trustStore.location", stores.join("ca.pem").display())
        .setting("4lw.commands.whitelist", "*")
        .setting("secureClientPort", port.port())
        .setting("secureClientPortAddress", port.ip());
    let mut cluster = open_cluster(ZooKeeper::configured(server).await);
    let zk = format!("zk://{port}/closed");
    cluster.nodes.iter_mut().for_each(|node| node.zk.clone_from(&zk));
    use_secret(&mut cluster, &file);
    cluster.init(&["--api", "etcd"]).await;
    let leader = cluster.start_at_once().await;
    let follower = cluster.nodes[1 - leader].http;

    let script = r#". "$0/etcdctl.env" && etcdctl --command-timeout 30s --endpoints "$1" put key value"#;
    check(Process::builder("sh").args(["-c", script]).arg(&clients).arg(follower.to_string()), 0, "OK").await;
    let curl = || Process::builder("curl").args(["-sS", "--noproxy", "*"]);
    check(curl().arg("-K").arg(clients.join("curlrc")).arg(format!("{follower}/status")), 0, "group_uuid").await;
    check(curl().arg(format!("http://{follower}/status")), 0, "tls_required").await;
    let anonymous = etcdctl(&format!("https://{follower}"), "get key").arg("--cacert").arg(clients.join("ca.pem"));
    check(anonymous, 1, "token is required").await;

    let operate = |line| command(&zk, line).env("BEQUEST_SECRET_FILE", &file);
    check(operate("transfer"), 0, "").await;
    check(with_secret().args(["ask-zookeeper", &port.to_string(), "srvr"]), 0, "Mode: standalone").await;
    // The test's server has a plaintext port too.
    let (_, findings) = run(operate("doctor")).await;
    assert_has(&findings, &["ok        access: recorded as closed", "also admits clients without the secret"]);
    assert_has(&refused(command(&zk, "status").env("BEQUEST_SECRET_FILE", &other)).await, &["wrong secret"]);

    let backup = dir.path().join("backup");
    check(with_secret().args(["backup", "--zk", &zk, "--output"]).arg(&backup), 0, "backed up").await;
    let restore = with_secret().args(["restore", "--epoch", "1", "--zk", &format!("{zk}-copy"), "--input"]);
    check(restore.arg(&backup), 0, "restored").await;
    cluster.lose_both_disks().await;
    cluster.start_at_once().await;
    let script = script.replace("put key value", "get key");
    check(Process::builder("sh").args(["-c", &script]).arg(&clients).arg(follower.to_string()), 0, "value").await;
    let secret = Secret::load(&file)?;
    for log in cluster.nodes.iter().map(|node| node.log()) {
        assert!(!log.contains(&secret.reveal()[60..80]) && !log.contains(&secret.token(Access::ReadWrite)), "{log}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_makes_a_cluster_on_a_shared_ensemble_private_and_can_be_replaced() -> TestResult {
    let mut cluster = open_cluster(ZooKeeper::shared().await);
    let zk = cluster.zk.clone();
    let (old, new) = (new_secret(cluster.dir(), "old", &[]).await, new_secret(cluster.dir(), "new", &[]).await);
    use_secret(&mut cluster, &old);
    cluster.init(&[]).await;
    cluster.start_at_once().await;
    cluster.put("before").await;
    let with = |file: &Path, line| command(&zk, line).env("BEQUEST_SECRET_FILE", file);
    check(command(&zk, "status"), 1, "NoAuth").await;
    check(with(&new, "status"), 1, "wrong secret").await;

    let previous = cluster.dir().join("previous");
    check(bequest().args(["secret", "for-zookeeper"]).arg(&previous).arg("--secret-file").arg(&old), 0, "wrote").await;
    for node in &cluster.nodes {
        node.process().terminate()?;
    }
    let secure = with(&new, "secure").arg("--previous-credentials").arg(previous.join("credentials"));
    run_until(secure, |code, _| code == Some(0)).await;
    cluster.kill_nodes().await;
    use_secret(&mut cluster, &new);
    cluster.start_at_once().await;
    assert_eq!(cluster.keys().await, ["before"]);
    check(with(&old, "status"), 1, "wrong secret").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_embedded_node_takes_its_zookeeper_identity_and_its_port_s_protection_from_the_secret() -> TestResult {
    let cluster = Cluster::empty().await;
    let secret = Secret::generate(EnsembleKind::Shared);
    let credentials = Credentials::new().secret(secret.clone());
    let admin = Admin::connect(ClusterAddress::new(&cluster.url, credentials.clone())).await?;
    admin.create(GroupBuilder::new(GROUP, &[1])).await?;
    let node = cluster.builder(1).credentials(credentials).http(HttpPort::new("0.0.0.0:0")).open().await?;
    leads(&node.join_key_value(GROUP).await?.client()).await;
    let address = admin.members(GROUP).await?.remove(0).addresses.ok_or("not registered")?.client;
    let address = address.strip_prefix("https://").ok_or("no TLS")?.parse()?;
    let anonymous = ClientCredentials::default().with_tls(ClientTls::from_secret(&secret));
    let reader = anonymous.clone().with_token(&secret.token(Access::ReadOnly));
    for (credentials, method, path, expected) in [
        (&anonymous, "GET", "/metrics", 401),
        (&anonymous, "GET", "/livez", 200),
        (&reader, "GET", "/metrics", 200),
        (&reader, "POST", "/rebuild", 403),
    ] {
        let client = HttpClient::with_credentials(TIMEOUT, credentials);
        let answer = client.exchange(method.parse()?, address, path, String::new()).await;
        assert_eq!(answer.map_err(|error| format!("{error:?}"))?.status, expected, "{path}");
    }
    Ok(node.shutdown().await?)
}
