//! Leases and locks after the restore of a backup that lacks writes.

use bequest::etcd::client::{Client, Error};
use bequest::etcd::proto::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, LockRequest};

use crate::support::processes::ProcessCluster;
use crate::support::program::{check, command};
use crate::support::wait::TIMEOUT;
use crate::support::zookeeper::ZooKeeper;

fn client(endpoints: &str) -> Client {
    Client::new(endpoints.split(',')).expect("valid").with_timeouts(TIMEOUT, TIMEOUT)
}

async fn grant(client: &Client, ttl: i64) -> Result<i64, Error> {
    Ok(client.call_idempotent(LeaseGrantRequest { id: 0, ttl }).await?.id)
}

async fn assert_stale(cluster: &ProcessCluster, lease: i64) {
    for node in cluster.addresses() {
        let client = client(&node.to_string());
        assert_eq!(client.call(LeaseKeepAliveRequest { id: lease }).await.expect("an answer").ttl, 0);
        let locked = client.call(LockRequest { name: "primary".into(), lease }).await;
        assert!(locked.as_ref().is_err_and(|error| error.to_string().contains("lease not found")), "{locked:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_lease_is_neither_renewed_nor_given_a_lock_also_after_a_rebirth() {
    let source = ProcessCluster::single(&["--api", "etcd"]).await;
    let lease = grant(&client(&source.http().to_string()), 600).await.expect("a lease");
    check(command(&source.zk, "backup --output file").dir(source.dir()), 0, "").await;

    let mut cluster = ProcessCluster::new(ZooKeeper::shared().await);
    let restore = command(&cluster.zk, "restore --epoch 1 --input file --voters 1,2");
    check(restore.dir(source.dir()), 0, "restored").await;
    cluster.start_at_once().await;
    assert_stale(&cluster, lease).await;
    cluster.lose_both_disks().await;
    cluster.start_at_once().await;
    assert_stale(&cluster, lease).await;
    client(&cluster.endpoints()).call(LeaseRevokeRequest { id: lease }).await.expect("it still exists");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_lives_on_after_a_move_and_not_after_the_restore_of_an_earlier_backup() {
    let mut cluster = ProcessCluster::start(&["--api", "etcd"]).await;
    let [old, second, third] = ["", "-second", "-third"].map(|suffix| format!("{}{suffix}", cluster.zk));
    let lease = grant(&client(&cluster.endpoints()), 600).await.expect("a lease");
    let switch = async |cluster: &mut ProcessCluster, zk: &str| {
        cluster.lose_both_disks().await;
        cluster.nodes.iter_mut().for_each(|node| zk.clone_into(&mut node.zk));
        cluster.start_at_once().await;
    };
    check(command(&old, &format!("move --to {second}")), 0, "moved").await;
    switch(&mut cluster, &second).await;
    let renewed = client(&cluster.endpoints()).call_idempotent(LeaseKeepAliveRequest { id: lease }).await;
    assert_eq!(renewed.expect("an answer").ttl, 600);

    // This backup has every write of its own group, whose successor has served since.
    check(command(&old, "backup --output file").dir(cluster.dir()), 0, "RETIRED").await;
    check(command(&third, &format!("restore --epoch 2 --input file --replaces {old}")).dir(cluster.dir()), 0, "").await;
    switch(&mut cluster, &third).await;
    assert_stale(&cluster, lease).await;
}
