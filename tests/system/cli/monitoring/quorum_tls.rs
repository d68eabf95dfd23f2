//! `bequest doctor` on an ensemble whose servers verify each other's certificates by reverse DNS.

use bequest_harness::{Authority, Ensemble, Issued, ZooKeeperServer, four_letter_word};

use crate::support::program::{check, command, init};

#[tokio::test(flavor = "multi_thread")]
async fn a_name_from_a_reverse_lookup_is_not_another_member() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = Authority::create(dir.path().join("ca"));
    let Issued { certificate, key, .. } = ca.issue("quorum", &["localhost"]);
    let store = dir.path().join("store.pem");
    let pem = [key, certificate].map(|path| std::fs::read_to_string(path).expect("just written"));
    std::fs::write(&store, pem.concat()).expect("a writable directory");
    let server = ZooKeeperServer::builder()
        .tick_ms(2000)
        .setting("sslQuorum", true)
        .setting("fips-mode", false)
        .setting("ssl.quorum.keyStore.location", store.display())
        .setting("ssl.quorum.trustStore.location", ca.ca().display())
        .setting("4lw.commands.whitelist", "srvr,mntr,conf");
    let ensemble = Ensemble::builder(3).server(server).start().await.expect("an ensemble");
    let follower = (ensemble.leader().await.expect("a leader") + 1) % 3;
    let listed = four_letter_word(ensemble.servers()[follower].address(), "conf").await.expect("an answer");
    assert!(listed.contains("=localhost:"), "no reverse lookup: {listed}");

    let zk = &format!("zk://{}/test", ensemble.addresses());
    check(init(zk, "1,2"), 0, "").await;
    let said = check(command(zk, "doctor"), 0, "3 voting servers").await;
    assert!(!said.contains("different members") && !said.contains("cannot resolve"), "{said}");
}
