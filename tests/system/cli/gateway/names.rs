//! Endpoints that are names. The gateway gets a hosts file of its own, and asks no name server.

use std::net::SocketAddr;

use bequest_harness::{Close, Process};

use super::identity::{OTHER_GROUP, forward};
use super::{Gateway, assert_is_reset};
use crate::support::http::put;
use crate::support::processes::ProcessCluster;
use crate::support::program::{BEQUEST, address, probe_failure};
use crate::support::wait::TIMEOUT;
use crate::support::{TestResult, skipped};

const WITH_FILES: &str = r#"mount --bind "$0/hosts" /etc/hosts && mount --bind "$0/nsswitch.conf" /etc/nsswitch.conf &&
    RESOLV_MULTI=on exec "$@""#;

#[tokio::test(flavor = "multi_thread")]
async fn a_name_may_fail_move_or_also_lead_to_a_stranger() -> TestResult {
    let (cluster, stranger) = tokio::join!(ProcessCluster::single(&[]), ProcessCluster::single(&[]));
    let resolve_to = |hosts: &[u8]| {
        cluster.file("hosts", &hosts.iter().map(|n| format!("127.0.0.{n} node.test\n")).collect::<Vec<_>>().concat())
    };
    resolve_to(&[2]);
    cluster.file("nsswitch.conf", "hosts: files\n");
    let dir = cluster.dir().display().to_string();
    let prefix = ["--mount", "--propagation", "private", "sh", "-c", WITH_FILES, &dir];
    if let Some(refusal) = probe_failure("unshare", &[&prefix[..], &["true"]].concat()).await {
        skipped(&format!("no other hosts file can be set: {refusal}"));
        return Ok(());
    }
    let (port, listen) = (address().port(), address());
    let host = |number| SocketAddr::from(([127, 0, 0, number], port));
    let first = forward(host(2), cluster.http()).await?;
    let options = [format!("--listen={listen}"), format!("--endpoints=node.test:{port}")];
    let command = Process::builder("unshare").args(prefix).args([BEQUEST, "gateway"]).args(options);
    let command = command.env("STATE_DIRECTORY", cluster.dir());
    let process = command.env("BEQUEST_LOG", "info").log(cluster.dir().join("gateway.log")).spawn()?;
    let gateway = Gateway { process, address: listen };
    put(listen, "/kv/key", b"value").await;

    // Some resolvers report a failing name server like this.
    resolve_to(&[]);
    first.cut(Close::Reset);
    gateway.process.wait_for_log("cannot resolve a name; using its previous addresses", TIMEOUT).await?;
    put(listen, "/kv/key", b"value").await;

    // The host vanishes, and the node returns elsewhere.
    let mut held = gateway.connect_to(1).await?;
    first.silence();
    let second = forward(host(3), cluster.http()).await?;
    resolve_to(&[3]);
    assert_is_reset(&mut held).await;
    gateway.process.wait_for_log("its name has a new address", TIMEOUT).await?;

    // A stranger gets that address, and stays the name's first.
    second.refuse().await;
    second.cut(Close::Reset);
    let _foreign = forward(host(3), stranger.http()).await?;
    gateway.process.wait_for_log(OTHER_GROUP, TIMEOUT).await?;
    let _third = forward(host(4), cluster.http()).await?;
    resolve_to(&[3, 4]);
    for _ in 0..10 {
        put(listen, "/kv/key", b"value").await;
    }
    assert_eq!(stranger.nodes[0].keys().await, [""; 0]);
    Ok(())
}
