//! The operator's commands on nodes that require TLS and a token.

use super::setup::{READER, WRITER, secured_cluster, status};
use crate::cli::maintenance::move_to_own_hosts;
use crate::support::program::{check, command, run_until};

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_needs_write_access() {
    let (mut cluster, ca) = secured_cluster(&[]).await;
    let leader = cluster.start_at_once().await;
    let leader = &cluster.nodes[leader];
    let drill = || command(&leader.zk, "drill").arg("--cacert").arg(ca.ca());
    let term = status(leader).await.term;
    let with_token = |token| drill().arg("--token-file").arg(cluster.file("token", token));
    check(drill(), 1, "401 Unauthorized").await;
    check(with_token(READER), 1, "403 Forbidden").await;
    assert_eq!(status(leader).await.term, term);
    check(with_token(WRITER), 0, &format!("node {} leads again", leader.id)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_needs_read_access_to_see_where_a_gateway_leads() {
    let (mut cluster, ca) = secured_cluster(&[]).await;
    let leader = cluster.start_at_once().await;
    let leader = &cluster.nodes[leader];
    let doctor = || command(&leader.zk, &format!("doctor --group kv --gateway {}", leader.http));
    let with_ca = || doctor().arg("--cacert").arg(ca.ca());
    let with_token = with_ca().arg("--token-file").arg(cluster.file("token", READER));
    for (doctor, finding) in
        [(doctor(), "error     gateway"), (with_ca(), "unchecked gateway"), (with_token, "ok        gateway")]
    {
        run_until(doctor, |_, output| output.contains(finding)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_check_needs_read_access_and_a_transfer_write_access() {
    let (mut cluster, ca) = secured_cluster(&[]).await;
    move_to_own_hosts(&mut cluster.nodes);
    for node in &mut cluster.nodes {
        ca.secure_node(node);
    }
    let leader = cluster.start_at_once().await;
    let leader = &cluster.nodes[leader];
    let host = leader.http.ip();
    let with_ca = |line: String| command(&leader.zk, &line).arg("--cacert").arg(ca.ca());
    let with_token = |line, token| with_ca(line).arg("--token-file").arg(cluster.file("token", token));
    check(with_token(format!("can-stop {host} --wait 50s"), READER), 0, "can be stopped").await;
    check(with_ca(format!("can-stop {host}")), 1, "401 Unauthorized").await;
    check(with_token(format!("transfer --from {host}"), READER), 1, "403 Forbidden").await;
    check(with_token(format!("transfer --from {host}"), WRITER), 0, &format!("in place of node {}", leader.id)).await;
}
