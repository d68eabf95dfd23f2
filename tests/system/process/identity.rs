//! Who a node is: one process, one directory, one cluster.

use bequest::storage::StorageError;
use bequest::{NodeError, OpenError};

use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{check, init, no_defect, refused};

#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_with_the_same_id_is_refused_while_the_first_answers() {
    let mut cluster = ProcessCluster::start(&[]).await;
    for first in &cluster.nodes {
        let mut twin = Member::new(first.id, &cluster.zk, &cluster.dir().join("twin"));
        let written = twin.refused().await;
        assert!(
            written.contains(&format!("node already running: id={} address={}", first.id, first.listen)),
            "{written}"
        );
        let error = twin.open().await.expect_err("the first one runs");
        assert!(
            matches!(error, OpenError::Node(NodeError::NodeAlreadyRunning { id, .. }) if id == first.id),
            "{error}"
        );

        twin.data_dir.clone_from(&first.data_dir);
        let written = twin.refused().await;
        assert!(written.contains("in use") && written.contains(&twin.data_dir.display().to_string()), "{written}");
    }
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_was_replaced_stops_as_superseded() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(5, 10).await;
    let (leader, _) = cluster.settled().await;
    let id = cluster.nodes[leader].id;
    let former = cluster.replace(leader).await;
    cluster.write(5, 10).await;

    former.process().resume().expect("it is paused");
    let log = former.failed().await;
    assert!(log.contains(&format!("superseded: id={id} incarnation=1 newer=2")), "{log}");
    no_defect(&log);
    cluster.write(5, 10).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_another_node_cluster_or_program_is_refused_and_left_as_it_is() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(3, 10).await;
    let (leader, follower) = cluster.settled().await;
    cluster.nodes[follower].kill().await;
    let (id, own) = (cluster.nodes[follower].id, cluster.nodes[follower].data_dir.clone());
    let mistaken = async |id, zk: &str, dir: &std::path::PathBuf| {
        let mut node = Member::new(id, zk, cluster.dir());
        node.data_dir.clone_from(dir);
        (node.refused().await, node.open().await.expect_err("not its directory"))
    };

    let (written, error) = mistaken(id + 7, &cluster.zk, &own).await;
    assert!(
        [&id.to_string(), &(id + 7).to_string(), "belongs to"].iter().all(|part| written.contains(part)),
        "{written}"
    );
    assert!(matches!(error, OpenError::Storage(StorageError::IdentityMismatch { .. })), "{error}");

    let other = format!("{}-other", cluster.zk);
    check(init(&other, "1,2"), 0, "").await;
    let (written, error) = mistaken(id, &other, &own).await;
    assert!(written.contains("other cluster: local uuid="), "{written}");
    assert!(matches!(error, OpenError::Node(NodeError::OtherCluster { .. })), "{error}");

    let photos = cluster.dir().join("photos");
    std::fs::create_dir(&photos).expect("it can be made");
    let photo = cluster.file("photos/photo.jpg", "not a database");
    let (written, error) = mistaken(id, &cluster.zk, &photos).await;
    assert!(written.contains(&photos.display().to_string()), "{written}");
    assert!(matches!(error, OpenError::Storage(StorageError::ForeignDirectory { .. })), "{error}");
    assert_eq!(std::fs::read(photo).expect("it is there"), b"not a database");

    cluster.nodes[follower].start();
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
    assert_eq!(cluster.settled().await, (leader, follower), "nothing moved");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_made_anew_under_its_name_is_not_mixed_with_the_old_one() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(3, 10).await;
    cluster.kill_nodes().await;
    let operator = cluster.operator().await;
    operator.delete("").await;
    cluster.init(&[]).await;
    let written = cluster.nodes[0].refused().await;
    assert!(written.contains("other group: name=kv local uuid="), "{written}");
    // The old one's data is kept, and the new one serves whoever comes without any.
    let mut fresh = Member::new(1, &cluster.zk, &cluster.dir().join("fresh"));
    fresh.start();
    fresh.wait_for("role", "leader").await;
    let absent = fresh.ask("GET", "/kv/k/00001", b"").await.expect("an answer");
    assert_eq!(absent.status, 404, "{absent:?}");
    let twice = refused(cluster.nodes[0].command()).await;
    assert!(twice.contains("node already running") || twice.contains("other group"), "{twice}");
    // What it has is still the old group's, also when nobody else runs.
    fresh.kill().await;
    let again = cluster.nodes[0].refused().await;
    assert!(again.contains("other group: name=kv local uuid="), "{again}");
}
