//! Clusters at paths that an earlier release took literally, such as `/prod # main`.

use crate::process::world::{init, init_command, refused, run, World};

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_at_a_literal_path_is_not_replaced_and_stays_usable() {
    let mut world = World::prepare(&[]).await;
    let server = world.zookeeper.address();
    let port = server.port();
    let operator = world.operator().await;
    let cases = [
        ("/prod # main".to_owned(), "/prod%20%23%20main".to_owned()),
        (format!("/prod,localhost:{port}/prod"), format!("/prod%2Clocalhost%3A{port}/prod")),
    ];
    for (typed, encoded) in cases {
        let (typed, exact) = (format!("zk://{server}{typed}"), format!("zk+exact://{server}{encoded}"));
        init(&exact, "1,2", &[]).await;
        world.nodes[0].zk = typed.clone();
        for output in [refused(init_command(&typed, "1,2")).await, world.nodes[0].refused().await] {
            assert!(output.contains("ambiguous ZooKeeper address") && output.contains(&encoded), "{output}");
        }
        assert!(!operator.exists("///prod").await);
        world.nodes.iter_mut().for_each(|node| node.zk = exact.clone());
    }
    world.start_nodes().await;
    world.write(3, 10).await;
    world.nothing_is_lost().await;

    let (code, output) = run(init_command(&format!("zk://{server}/prod"), "1,2")).await;
    assert!(code == Some(0) && output.contains("almost the same name"), "{output}");
}
