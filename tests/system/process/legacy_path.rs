//! Clusters at paths that an earlier release took literally, such as `/prod # main`.

use crate::support::processes::ProcessCluster;
use crate::support::program::{check, init, refused, run};
use crate::support::zookeeper::ZooKeeper;

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_at_a_literal_path_is_not_replaced_and_stays_usable() {
    let mut cluster = ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await;
    let server = cluster.zookeeper.address();
    let port = server.port();
    let operator = cluster.operator().await;
    let cases = [
        ("/prod # main".to_owned(), "/prod%20%23%20main".to_owned()),
        (format!("/prod,localhost:{port}/prod"), format!("/prod%2Clocalhost%3A{port}/prod")),
    ];
    for (typed, encoded) in cases {
        let (typed, exact) = (format!("zk://{server}{typed}"), format!("zk+exact://{server}{encoded}"));
        check(init(&exact, "1,2"), 0, "").await;
        cluster.nodes[0].zk = typed.clone();
        for output in [refused(init(&typed, "1,2")).await, cluster.nodes[0].refused().await] {
            assert!(output.contains("ambiguous ZooKeeper address") && output.contains(&encoded), "{output}");
        }
        assert!(!operator.exists("///prod").await);
        cluster.nodes.iter_mut().for_each(|node| node.zk = exact.clone());
    }
    cluster.start_nodes().await;
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;

    let (code, output) = run(init(&format!("zk://{server}/prod"), "1,2")).await;
    assert!(code == Some(0) && output.contains("almost the same name"), "{output}");
}
