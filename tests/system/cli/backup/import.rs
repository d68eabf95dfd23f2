//! Restores from `etcdctl snapshot save`, and imports from a real etcd.

use std::fs;

use bequest_harness::{Authority, Etcd, Process, ProcessBuilder};
use serde_json::Value;

use super::start_node;
use crate::cli::etcd::etcdctl;
use crate::support::processes::ProcessCluster;
use crate::support::program::{address, bequest, check, command, run_until};
use crate::support::zookeeper::ZooKeeper;

/// Returns the revision, and all keys with their values, revisions, versions and leases.
async fn state(endpoint: &str) -> (i64, Value) {
    let output = check(etcdctl(endpoint, "get --from-key ! -w json"), 0, "{").await;
    let mut found: Value = serde_json::from_str(&output).expect("JSON");
    (found["header"]["revision"].as_i64().expect("a revision"), found["kvs"].take())
}

/// Ends with a deletion that is compacted away. Returns the ID of the lease.
async fn fill(endpoint: &str) -> String {
    let granted = check(etcdctl(endpoint, "lease grant 600"), 0, "granted").await;
    let lease = granted.split(' ').nth(1).expect("an ID").to_owned();
    let (large, leased) = (format!("put large {}", "x".repeat(100_000)), format!("put leased held --lease {lease}"));
    for line in [
        "put twice 1",
        &large,
        &leased,
        "put twice 2",
        "put again 1",
        "del again",
        "put again 2",
        "put gone 1",
        "del gone",
    ] {
        check(etcdctl(endpoint, line), 0, "").await;
    }
    check(etcdctl(endpoint, &format!("compact --physical {}", state(endpoint).await.0)), 0, "compacted").await;
    lease
}

async fn assert_restored(endpoint: &str, kvs: &Value, lease: &str, epoch: i64) {
    let (revision, found) = state(endpoint).await;
    assert!(found == *kvs && revision == epoch << 40, "revision={revision}");
    let lifetime = check(etcdctl(endpoint, &format!("lease timetolive {lease} --keys")), 0, "keys([leased])").await;
    assert!(lifetime.contains("TTL(600s)"), "{lifetime}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_etcdctl_saves_from_a_group_is_restored_with_its_settings_and_epoch() {
    let source = ProcessCluster::single(&["--api", "etcd", "--state-bytes", "77MiB"]).await;
    let (dir, mut endpoint) = (tempfile::tempdir().expect("a directory"), source.http().to_string());
    let (lease, (revision, kvs), mut nodes) = (fill(&endpoint).await, state(&endpoint).await, Vec::new());
    for epoch in [1, 2] {
        check(etcdctl(&endpoint, "snapshot save saved.db").dir(dir.path()), 0, "Snapshot saved").await;
        let zk = &format!("{}-epoch-{epoch}", source.zk);
        let restore = |epoch| command(zk, &format!("restore --input saved.db --epoch {epoch}")).dir(dir.path());
        if epoch == 1 {
            let verify = command(zk, "backup --verify saved.db").dir(dir.path());
            check(verify, 0, &format!("revision={revision} keys=4 leases=1")).await;
        } else {
            check(restore(1), 1, "bad epoch").await;
        }
        assert!(check(restore(epoch), 0, "restored: name=kv members=[1,2]").await.contains("--state-bytes 77MiB"));
        check(restore(epoch), 0, "already restored").await;
        nodes.push(start_node(zk, dir.path().join(epoch.to_string())).await);
        endpoint = nodes[nodes.len() - 1].http.to_string();
        assert_restored(&endpoint, &kvs, &lease, epoch).await;
    }
    let saved = fs::read(dir.path().join("saved.db")).expect("the snapshot");
    let old = include_bytes!("../../../../etcd/tests/fixtures/saved-stream-0.bin");
    for (content, code, output) in [(&saved[..saved.len() - 1], 1, "truncated"), (old, 0, "without a checksum")] {
        fs::write(dir.path().join("other.db"), content).expect("a writable directory");
        check(bequest().args(["backup", "--verify", "other.db"]).dir(dir.path()), code, output).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_moves_to_two_nodes_from_its_endpoints_or_from_its_snapshot_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let etcd = Etcd::builder(1, dir.path()).start().await.expect("etcd starts");
    let endpoint = &etcd.members()[0].address().to_string();
    let (lease, (revision, kvs)) = (fill(endpoint).await, state(endpoint).await);
    let import = |line: &str| bequest().args(["backup", "--from-etcd"]).args(line.split(' ')).dir(dir.path());
    // Nothing listens at the first endpoint.
    let imported = import(&format!("{},http://{endpoint} --output imported", address()));
    assert!(!check(imported, 0, &format!("revision={revision} keys=4 leases=1")).await.contains("still"));
    check(import(&format!("{endpoint} --output other --group a/b")), 1, "name").await;
    check(etcdctl(endpoint, "snapshot save saved.db").dir(dir.path()), 0, "Snapshot saved").await;
    let copied = bequest().args(["backup", "--verify", "etcd-1/data/member/snap/db"]).dir(dir.path());
    check(copied, 1, "start etcd on that directory and run `bequest backup --from-etcd`").await;

    check(import(&format!("{endpoint} --output repeated")), 0, "imported").await;
    check(etcdctl(endpoint, "put later 1"), 0, "").await;
    check(import(&format!("{endpoint} --output repeated")), 0, &format!("revision={}", revision + 1)).await;
    check(import(&format!("{endpoint} --output repeated --group other")), 1, "backup of another group").await;
    check(import(&format!("{endpoint} --output repeated --group other --overwrite")), 0, "imported").await;

    for file in ["imported", "saved.db"] {
        let mut cluster = ProcessCluster::new(ZooKeeper::shared().await);
        check(command(&cluster.zk, &format!("restore --epoch 1 --input {file}")).dir(dir.path()), 0, "restored").await;
        cluster.start_at_once().await;
        for node in cluster.addresses() {
            assert_restored(&node.to_string(), &kvs, &lease, 1).await;
        }
        check(etcdctl(&cluster.endpoints(), &format!("lease revoke {lease}")), 0, "revoked").await;
        assert_eq!(state(&cluster.endpoints()).await.1.as_array().map(Vec::len), Some(3));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_logs_in_with_a_password_or_a_certificate() {
    let dir = tempfile::tempdir().expect("a directory");
    let (authority, [client, peer]) = (Authority::create(dir.path()), [address(), address()]);
    let (server, ca) = (authority.issue("server", &["127.0.0.1"]), authority.ca());
    let (endpoint, peer) = (&format!("https://{client}"), &format!("http://{peer}"));
    let line = format!(
        "--data-dir data --listen-client-urls {endpoint} --advertise-client-urls {endpoint} --listen-peer-urls {peer} \
         --initial-advertise-peer-urls {peer} --initial-cluster default={peer} --bcrypt-cost 4 --client-cert-auth"
    );
    let etcd = Process::builder("etcd").args(line.split(' ')).arg("--trusted-ca-file").arg(&ca);
    let etcd = etcd.arg("--cert-file").arg(&server.certificate).arg("--key-file").arg(&server.key);
    let _etcd = etcd.dir(dir.path()).log(dir.path().join("etcd.log")).spawn().expect("etcd is installed");
    // etcd takes the common name of a certificate for the user.
    let [root, other] = ["root", "other"].map(|name| {
        let (issued, ca) = (authority.issue(name, &[name]), ca.clone());
        move |command: ProcessBuilder| {
            command.arg("--cacert").arg(&ca).arg("--cert").arg(&issued.certificate).arg("--key").arg(&issued.key)
        }
    });
    let import = |line: &str| {
        let import = bequest().args(["backup", "--from-etcd", endpoint, "--output", "file"]);
        import.args(line.split_whitespace()).dir(dir.path())
    };
    run_until(root(etcdctl(endpoint, "put key value")), |code, _| code == Some(0)).await;
    for (name, password) in [("right", "pass word#\r\n"), ("wrong", "pass\n")] {
        fs::write(dir.path().join(name), password).expect("a writable directory");
    }
    check(other(import("--user root --password-file right")), 0, "keys=1").await;
    check(root(etcdctl(endpoint, "user add")).arg("root:pass word#"), 0, "created").await;
    // The user `other` may read every key, but not take a snapshot.
    let reader =
        ["role add all", "role grant-permission all read  --prefix", "user add other:-", "user grant-role other all"];
    for line in reader.into_iter().chain(["auth enable"]) {
        check(root(etcdctl(endpoint, line)), 0, "").await;
    }
    for (command, code, output) in [
        (import(""), 1, "--cacert"),
        (other(import("")), 1, "a user with the role root"),
        (other(import("--user root --password-file wrong")), 1, "invalid user ID or password"),
        (other(import("--user root:hunter2 --password-file right")), 1, "only a name"),
        (other(import("--user root --password-file hunter2")), 1, "cannot read the --password-file"),
        (other(import("--user root --password-file /dev/zero")), 1, "too long: limit=4096"),
        (other(import("--user root --password-file right")), 0, "users and roles are not copied"),
        (root(import("")), 0, "keys=1"),
    ] {
        assert!(!check(command, code, output).await.contains("hunter2"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_says_if_it_could_not_check_for_later_writes() {
    let dir = tempfile::tempdir().expect("a directory");
    let etcd = Etcd::builder(1, dir.path()).start().await.expect("etcd starts");
    let endpoint = etcd.members()[0].address().to_string();
    check(etcdctl(&endpoint, "user add root:word"), 0, "created").await;
    let client = bequest::etcd::client::Client::builder().build([endpoint.as_str()]).expect("an endpoint");
    // The client loses its access during the download, as when its token expires.
    let mut lock_out = Some(["--endpoints".to_owned(), endpoint, "auth".to_owned(), "enable".to_owned()]);
    let job = bequest::backup::ImportJob::new(client, dir.path().join("file")).on_progress(move |_| {
        if let Some(arguments) = lock_out.take() {
            assert!(
                std::process::Command::new("etcdctl").args(arguments).output().is_ok_and(|ran| ran.status.success())
            );
        }
    });
    assert!(job.run().await.expect("a backup").imported.is_some_and(|imported| imported.may_miss_revisions));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_tells_later_writes_from_the_ends_of_leases() {
    let dir = tempfile::tempdir().expect("a directory");
    let etcd = Etcd::builder(1, dir.path()).start().await.expect("etcd starts");
    let endpoint = etcd.members()[0].address().to_string();
    let lease = fill(&endpoint).await;
    check(etcdctl(&endpoint, &format!("put early 1 --lease {lease}")), 0, "OK").await;
    for (line, is_write) in [
        ("del early".into(), true),
        (format!("lease revoke {lease}"), false),
        ("del twice".into(), true),
        ("put new 1".into(), true),
    ] {
        let client = bequest::etcd::client::Client::builder().build([endpoint.as_str()]).expect("an endpoint");
        let mut meanwhile = Some(format!("--endpoints {endpoint} {line}"));
        let job = bequest::backup::ImportJob::new(client, dir.path().join("file")).on_progress(move |_| {
            if let Some(line) = meanwhile.take() {
                let ran = std::process::Command::new("etcdctl").args(line.split(' ')).output();
                assert!(ran.is_ok_and(|ran| ran.status.success()));
            }
        });
        let imported = job.run().await.expect("a backup").imported.expect("an import");
        assert_eq!((imported.missed_revisions, imported.has_missed_writes), (1, is_write), "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_fails_while_a_client_writes_unless_it_is_live() {
    let dir = tempfile::tempdir().expect("a directory");
    let etcd = Etcd::builder(1, dir.path()).start().await.expect("etcd starts");
    let endpoint = etcd.members()[0].address().to_string();
    let client = bequest::etcd::client::Client::builder().build([endpoint.as_str()]).expect("an endpoint");
    let import = || bequest().args(["backup", "--from-etcd", &endpoint, "--output", "file"]).dir(dir.path());
    let write = async {
        loop {
            let put = bequest::etcd::proto::PutRequest { key: "key".into(), ..Default::default() };
            client.call(put).await.expect("etcd works");
        }
    };
    let imports = async {
        run_until(import(), |code, output| code == Some(1) && output.contains("stop its clients")).await;
        run_until(import().arg("--live"), |code, output| code == Some(0) && output.contains("clients have written"))
            .await;
    };
    tokio::select! {
        () = write => {}
        () = imports => {}
    }
}
