//! ZooKeeper's ACLs: those that `init` sets, the warning about an open tree, and denied access at start and at run time.

use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Error, Permission};

use crate::support::processes::ProcessCluster;
use crate::support::program::{init, run};
use crate::support::wait::eventually;
use crate::support::zookeeper::ZooKeeper;

const OWNER: &str = "owner:s3cr3t";
const WARNING: &str = "znode is open to anyone";

async fn client(cluster: &ProcessCluster, credentials: &str) -> Client {
    let connector = Client::connector().with_auth("digest", credentials.as_bytes());
    connector.connect(&cluster.zookeeper.address().to_string()).await.expect("ZooKeeper serves")
}

async fn create(client: &Client, path: &str, acls: Acls<'_>) -> Result<(), Error> {
    client.create(path, b"", &CreateMode::Persistent.with_acls(acls)).await.map(drop)
}

/// Runs `init` with credentials and returns its output.
async fn init_as(cluster: &ProcessCluster, credentials: &str, path: &str) -> String {
    let address = format!("zk://{credentials}@{}{path}", cluster.zookeeper.address());
    let (code, output) = run(init(&address, "1,2")).await;
    assert!(code == Some(0) && !output.contains("s3cr3t"), "{output}");
    output
}

#[tokio::test(flavor = "multi_thread")]
async fn new_parents_are_as_accessible_as_the_znode_above_them() {
    let cluster = ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await;
    let (owner, other) = (client(&cluster, OWNER).await, client(&cluster, "other:x").await);
    assert!(!init_as(&cluster, OWNER, "/apps/bequest/a").await.contains(WARNING));
    init_as(&cluster, "other:x", "/apps/bequest/b").await;
    assert_eq!(create(&other, "/apps/kafka", Acls::anyone_all()).await, Ok(()));
    assert_eq!(other.get_data("/apps/bequest/a").await, Err(Error::NoAuth));
    assert_eq!(other.delete("/apps/bequest/a", None).await, Err(Error::NotEmpty));

    create(&owner, "/private", Acls::creator_all()).await.expect("the root is open");
    init_as(&cluster, OWNER, "/private/bequest/a").await;
    assert_eq!(create(&other, "/private/bequest/b", Acls::anyone_all()).await, Err(Error::NoAuth));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_precreated_root_is_protected_unless_others_use_it() {
    let cluster = ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await;
    let (operator, other) = (client(&cluster, "operator:x").await, client(&cluster, "other:x").await);
    let acl = [Acl::new(Permission::ALL, AuthId::anyone()), Acl::new(Permission::READ, AuthId::authed())];
    create(&operator, "/empty", Acls::new(&acl)).await.expect("the root is open");
    assert!(!init_as(&cluster, OWNER, "/empty").await.contains(WARNING));
    assert_eq!(other.set_data("/empty", b"", None).await, Err(Error::NoAuth));
    assert_eq!(create(&other, "/empty/x", Acls::anyone_all()).await, Err(Error::NoAuth));
    operator.get_data("/empty").await.expect("the operator's entry is kept");

    for path in ["/shared", "/shared/kafka"] {
        create(&other, path, Acls::anyone_all()).await.expect("the parent is open");
    }
    for root in ["/shared", ""] {
        assert!(init_as(&cluster, OWNER, root).await.contains(WARNING));
        assert_eq!(create(&other, &format!("{root}/hbase"), Acls::anyone_all()).await, Ok(()));
    }

    let no_admin = [Acl::new(Permission::READ | Permission::WRITE | Permission::CREATE, AuthId::anyone())];
    create(&operator, "/fixed", Acls::new(&no_admin)).await.expect("the root is open");
    assert!(init_as(&cluster, OWNER, "/fixed").await.contains(WARNING));
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_added_later_cause_a_warning_until_the_whole_tree_is_protected() {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    let chroot = cluster.zookeeper.chroot();
    cluster.nodes[0].zk = format!("zk://{OWNER}@{}{chroot}", cluster.zookeeper.address());
    cluster.nodes[0].start();
    cluster.nodes[0].wait_for_log(WARNING, 1).await;
    assert!(!cluster.nodes[0].log().contains("s3cr3t"));
    cluster.nodes[0].kill().await;

    let owner = client(&cluster, OWNER).await;
    let ballot = format!("{chroot}/groups/kv/ballot");
    let mut paths = vec![chroot.to_owned()];
    while let Some(path) = paths.pop() {
        // The ephemeral `live` znode is private already and may expire at any moment.
        if path != ballot && !path.ends_with("/live") {
            owner.set_acl(&path, &Acls::creator_all(), None).await.expect("the owner has access");
            let children = owner.list_children(&path).await.expect("the owner has access");
            paths.extend(children.iter().map(|child| format!("{path}/{child}")));
        }
    }
    let output = init_as(&cluster, OWNER, chroot).await;
    assert!(output.contains(WARNING) && output.contains(&ballot), "{output}");
    owner.set_acl(&ballot, &Acls::creator_all(), None).await.expect("the owner has access");
    assert!(!init_as(&cluster, OWNER, chroot).await.contains(WARNING));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_may_not_use_the_cluster_or_group_is_refused_at_start_with_the_path() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(5, 10).await;
    cluster.nothing_is_lost().await;
    cluster.kill_nodes().await;
    let operator = cluster.operator().await;
    let cases =
        [("//nodes", "/nodes"), ("", "/groups/kv"), ("/ballot", "/groups/kv/ballot"), ("/wal", "/groups/kv/wal")];
    for (denied, named) in cases {
        operator.deny(denied).await;
        let written = cluster.nodes[0].refused().await;
        assert!(written.contains(&format!("access denied by zookeeper: path={named}")), "{denied}: {written}");
        assert!(written.contains("check the ACL, and look for a wrong secret"), "{written}");
        operator.allow(denied).await;
    }
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ballot_denied_at_run_time_stops_writes_until_it_is_allowed_again() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(5, 10).await;
    let (leader, _) = cluster.settled().await;
    let operator = cluster.operator().await;
    operator.deny("/ballot").await;
    let write = cluster.nodes[leader].ask("PUT", "/kv/denied", b"1").await;
    assert!(write.as_ref().is_none_or(|answer| answer.status != 200), "{write:?}");
    operator.allow("/ballot").await;
    cluster.write(5, 10).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_denied_at_run_time_ends_the_leadership_and_the_group_goes_on() {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    // Otherwise the next leader would acknowledge the write.
    cluster.add_options(&["--forward=false"]);
    cluster.start_nodes().await;
    cluster.write(5, 10).await;
    let (leader, _) = cluster.settled().await;
    let operator = cluster.operator().await;
    let segment = operator.segments().await.pop().expect("segments");
    let bucket = segment.rsplit_once('/').expect("a bucket").0.to_owned();
    operator.deny(&bucket).await;
    let write = cluster.nodes[leader].ask("PUT", "/kv/denied", b"1").await;
    assert!(write.as_ref().is_none_or(|answer| answer.status != 200), "{write:?}");
    // The client is answered first.
    eventually("the reason to be logged", async || {
        let log = format!("{}{}", cluster.nodes[0].log(), cluster.nodes[1].log());
        (log.contains("NoAuth") || log.contains("denied")).then_some(()).ok_or(log)
    })
    .await;
    operator.allow(&bucket).await;
    cluster.write(5, 10).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_whole_tree_denied_at_run_time_is_told_and_served_again_when_allowed() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(5, 10).await;
    let operator = cluster.operator().await;
    for path in ["/ballot", "/wal"] {
        operator.deny(path).await;
    }
    let write = cluster.nodes[0].ask("PUT", "/kv/denied", b"1").await;
    assert!(write.as_ref().is_none_or(|answer| answer.status != 200), "{write:?}");
    eventually("the reason to be told", async || {
        let (first, second) = (cluster.nodes[0].status().await, cluster.nodes[1].status().await);
        let told = [&first, &second].iter().any(|status| {
            status["reason"].as_str().is_some_and(|reason| reason.contains("denied") || reason.contains("NoAuth"))
        });
        told.then_some(()).ok_or_else(|| format!("{first}\n{second}"))
    })
    .await;
    for path in ["/ballot", "/wal"] {
        operator.allow(path).await;
    }
    cluster.write(5, 10).await;
    cluster.nothing_is_lost().await;
}
