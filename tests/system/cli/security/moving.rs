//! Nodes that admit clients with and without TLS and tokens, while those move.

use std::path::PathBuf;

use bequest_harness::{Process, ProcessBuilder};
use tokio::io::AsyncWriteExt;

use super::raw::{self, http};
use super::secret::{new_secret, use_secret};
use super::setup::open_cluster;
use crate::cli::etcd::etcdctl;
use crate::support::TestResult;
use crate::support::processes::ProcessCluster;
use crate::support::program::{bequest, check, run_until};
use crate::support::zookeeper::ZooKeeper;

/// Returns the running cluster, its leader, and the file for `curl -K`.
async fn moving_cluster(init: &[&str], serve: &[&str]) -> (ProcessCluster, usize, PathBuf) {
    let mut cluster = open_cluster(ZooKeeper::shared().await);
    let (secret, clients) = (new_secret(cluster.dir(), "secret", &[]).await, cluster.dir().join("clients"));
    check(bequest().args(["secret", "for-clients"]).arg(&clients).arg("--secret-file").arg(&secret), 0, "").await;
    use_secret(&mut cluster, &secret);
    cluster.add_options(&["--admit-anonymous"]);
    cluster.add_options(serve);
    cluster.init(init).await;
    let leader = cluster.start_at_once().await;
    (cluster, leader, clients.join("curlrc"))
}

fn curl(url: String) -> ProcessBuilder {
    Process::builder("curl").args(["-sSi", "--noproxy", "*"]).arg(url)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redirect_keeps_the_client_s_scheme_and_old_credentials_are_ignored_in_plaintext() {
    let (cluster, leader, curlrc) = moving_cluster(&[], &["--forward=false", "--redirect"]).await;
    let [to, from] = [leader, 1 - leader].map(|at| cluster.nodes[at].http);
    let put = |scheme| curl(format!("{scheme}://{from}/kv/key")).args(["-XPUT", "-dvalue"]);
    check(put("https").arg("-K").arg(&curlrc), 0, &format!("location: https://{to}/kv/key")).await;
    check(put("http").args(["-u", "root:old"]), 0, &format!("location: http://{to}/kv/key")).await;
    check(put("https").args(["-u", "root:old", "--cacert"]).arg(curlrc.with_file_name("ca.pem")), 0, " 401").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_anonymous_watch_counts_while_it_is_open_and_members_are_listed_with_the_client_s_scheme() -> TestResult {
    let (cluster, leader, curlrc) = moving_cluster(&["--api", "etcd"], &[]).await;
    let node = cluster.nodes[leader].http;
    let secured = |path| curl(format!("https://{node}{path}")).arg("-K").arg(&curlrc);
    let await_open = async |count: u8| {
        let line = format!("\nbequest_anonymous_requests_open {count}\n");
        run_until(secured("/metrics"), |_, metrics| metrics.contains(&line)).await;
    };
    let mut watch = raw::plain(node).await?;
    watch.write_all(&http("POST /v3/watch", &[], r#"{"create_request":{"key":"a2V5"}}"#)).await?;
    await_open(1).await;
    drop(watch);
    await_open(0).await;

    check(secured("/v3/cluster/member/list").arg("-d{}"), 0, &format!("\"https://{node}\"")).await;
    check(etcdctl(&format!("http://{node}"), "--user root:old member list"), 0, &format!("http://{node}")).await;

    // The first client has used up its share of the log.
    check(curl(format!("http://{node}/status")).args(["--interface", "127.0.0.9"]), 0, " 200").await;
    cluster.nodes[leader].wait_for_log("from=127.0.0.9:", 1).await;
    Ok(())
}
