//! A group is deleted and created again at the same path.

use bequest_harness::{Close, Framing, Proxy};

use crate::support::processes::ProcessCluster;
use crate::support::program::{check, init};

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_of_a_deleted_group_does_not_overwrite_the_ballot_of_the_new_group() {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    let operator = cluster.operator().await;
    // A stored group may lack its anchor.
    operator.delete("/id").await;
    let proxy = Proxy::start(cluster.zookeeper.address(), Framing::Raw).await.expect("it starts");
    let [old, new] = &mut cluster.nodes;
    old.zk = format!("zk://{}{}", proxy.address(), cluster.zookeeper.chroot());
    old.start();
    old.wait_for("role", "leader").await;
    let version = operator.version("/ballot").await;
    proxy.refuse().await;
    proxy.cut(Close::Reset);
    old.wait_for("role", "resigning").await;

    operator.delete("").await;
    check(init(&cluster.zk, "2"), 0, "").await;
    new.start();
    new.wait_for("role", "leader").await;
    assert_eq!(operator.version("/ballot").await, version, "the pending vacate expects this version");
    let ballot = operator.get("/ballot").await;

    proxy.resume().await;
    let cause = old.stopped().await;
    assert_eq!(operator.get("/ballot").await, ballot);
    assert!(cause.contains("re-created") || cause.contains("went backwards"), "{cause}");
    cluster.write(3, 10).await;
    cluster.written.is_served_by(&cluster.nodes[1]).await;
}
