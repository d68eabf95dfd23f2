//! The commands of the program `bequest`, on the example's nodes.

use bequest_harness::StoreKind;
use serde_json::json;

use crate::deployment::Deployment;

/// Runs a command that must succeed and print `part`.
async fn bequest(deployment: &Deployment, line: &str, part: &str) {
    let output = deployment.bequest(line).await.unwrap_or_else(|output| panic!("{line}: {output}"));
    assert!(output.contains(part), "{line}: {output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_operators_commands_work() {
    let mut deployment = Deployment::without_group(StoreKind::File, 1).await;
    let init = "init --api sqlite --voters 1,2 --state-bytes 4MiB --wal-bytes 1MiB";
    bequest(&deployment, init, "API label sqlite").await;
    (0..2).for_each(|node| deployment.spawn(node, 3));
    deployment.leader().await;
    deployment.api.execute(0, "CREATE TABLE IF NOT EXISTS t AS SELECT 7 AS v").await.unwrap();
    let file = deployment.data_dir(0).with_extension("backup");
    for (line, part) in [
        (init, "nothing changed"),
        ("status", "sqlite"),
        ("leader", "client=127."),
        ("drill", "leads again"),
        ("doctor", "node 2 takes"),
        ("rebuild 2", "rebuilt node 2"),
        (&format!("backup --output {}", file.display()), "sqlite"),
        (&format!("restore --input {} --group copy --epoch 1", file.display()), "copy"),
        ("member add 3", "3"),
        ("member list", "node=3"),
        ("member remove 3", "3"),
        ("group list", "sqlite"),
    ] {
        bequest(&deployment, line, part).await;
    }
    assert_eq!(deployment.api.query(1, "SELECT v FROM t", json!([])).await, json!([[7]]));
}
