//! Who a node is: one process, one directory, one cluster.

use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{check, init, no_defect, refused};

#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_on_the_same_directory_is_refused_by_its_lock() {
    let mut cluster = ProcessCluster::start(&[]).await;
    let mut twin = Member::new(1, &cluster.zk, cluster.dir());
    twin.data_dir.clone_from(&cluster.nodes[0].data_dir);
    let written = twin.refused().await;
    assert!(written.contains("in use") && written.contains(&twin.data_dir.display().to_string()), "{written}");
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_with_the_same_id_is_refused_while_the_first_answers() {
    let mut cluster = ProcessCluster::start(&[]).await;
    let (leader, follower) = cluster.settled().await;
    for at in [leader, follower] {
        let twin = Member::new(cluster.nodes[at].id, &cluster.zk, &cluster.dir().join("twin"));
        let written = twin.refused().await;
        let told = format!("node already running: id={} address={}", cluster.nodes[at].id, cluster.nodes[at].listen);
        assert!(written.contains(&told), "{written}");
        twin.wipe();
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
async fn a_directory_of_another_node_is_refused_and_left_as_it_is() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(3, 10).await;
    let (leader, follower) = cluster.settled().await;
    cluster.nodes[follower].kill().await;
    let mut mistaken = Member::new(cluster.nodes[follower].id + 7, &cluster.zk, cluster.dir());
    mistaken.data_dir.clone_from(&cluster.nodes[follower].data_dir);
    let written = mistaken.refused().await;
    let (found, given) = (cluster.nodes[follower].id, mistaken.id);
    assert!(written.contains(&found.to_string()) && written.contains(&given.to_string()), "{written}");
    assert!(written.contains("belongs to"), "{written}");
    cluster.nodes[follower].start();
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
    assert_eq!(cluster.settled().await, (leader, follower), "nothing moved");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_something_else_is_refused_and_left_as_it_is() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(3, 10).await;
    let (_, follower) = cluster.settled().await;
    cluster.nodes[follower].kill().await;
    let photos = cluster.dir().join("photos");
    let mine = std::mem::replace(&mut cluster.nodes[follower].data_dir, photos);
    std::fs::create_dir(&cluster.nodes[follower].data_dir).expect("it can be made");
    let photo = cluster.nodes[follower].data_dir.join("photo.jpg");
    std::fs::write(&photo, b"not a database").expect("it can be written");
    let written = cluster.nodes[follower].refused().await;
    assert!(written.contains(&cluster.nodes[follower].data_dir.display().to_string()), "{written}");
    assert_eq!(std::fs::read(&photo).expect("it is there"), b"not a database");
    cluster.nodes[follower].data_dir = mine;
    cluster.nodes[follower].start();
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_another_cluster_is_refused_and_kept() {
    let mut cluster = ProcessCluster::start(&[]).await;
    cluster.write(3, 10).await;
    cluster.kill_nodes().await;
    let other = format!("{}-other", cluster.zk);
    check(init(&other, "1,2"), 0, "").await;
    let zk = std::mem::replace(&mut cluster.nodes[0].zk, other);
    let written = cluster.nodes[0].refused().await;
    assert!(written.contains("other cluster: local uuid="), "{written}");
    cluster.nodes[0].zk = zk;
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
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
