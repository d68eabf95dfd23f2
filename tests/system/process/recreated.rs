//! A group is deleted and created again at the same path.

use bequest_harness::{Close, Framing, Proxy};

use crate::process::world::{init, World, CHROOT};

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_of_a_deleted_group_does_not_overwrite_the_ballot_of_the_new_group() {
    let mut world = World::prepare(&[]).await;
    let operator = world.operator().await;
    // Release 0.1.0 creates groups without an anchor.
    operator.delete("/id").await;
    let proxy = Proxy::start(world.zookeeper.address(), Framing::Raw).await.expect("it starts");
    let [old, new] = &mut world.nodes;
    old.zk = format!("zk://{}{CHROOT}", proxy.address());
    old.start();
    old.says("role", "leader").await;
    let version = operator.version("/ballot").await;
    proxy.refuse().await;
    proxy.cut(Close::Reset);
    old.says("role", "resigning").await;

    operator.delete("").await;
    init(&world.zk, "2", &[]).await;
    new.start();
    new.says("role", "leader").await;
    assert_eq!(operator.version("/ballot").await, version, "the pending vacate expects this version");
    let ballot = operator.get("/ballot").await;

    proxy.resume().await;
    let cause = old.stopped().await;
    assert_eq!(operator.get("/ballot").await, ballot);
    assert!(cause.contains("re-created") || cause.contains("went backwards"), "{cause}");
    world.write(3, 10).await;
    world.written.is_served_by(&world.nodes[1]).await;
}
