//! Large values that are written together outlive whatever dies meanwhile.

use std::collections::BTreeMap;

use tokio::task::JoinSet;

use crate::support::http::ask;
use crate::support::noise::noise;
use crate::support::processes::{Member, ProcessCluster};

const BYTES: usize = 200_000;
const TOGETHER: usize = 24;

/// What was acknowledged: the letter from which the value is derived.
type Acknowledged = BTreeMap<String, u8>;

/// Begins to write so many values at once; each write gives its key if it was acknowledged.
fn begin(node: &Member, round: u8) -> JoinSet<Option<(String, u8)>> {
    let http = node.http;
    let write = move |at| async move {
        let (key, letter) = (format!("large/{round}/{at}"), b'a' + round % 26);
        let answer = ask(http, "PUT", &format!("/kv/{key}"), &noise(letter.into(), BYTES)).await;
        answer.filter(|answer| answer.status == 200).map(|_| (key, letter))
    };
    (0..TOGETHER).map(write).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn large_values_written_together_outlive_both_nodes() {
    let mut cluster = ProcessCluster::start(&[]).await;
    let mut acknowledged = Acknowledged::new();
    for round in 0..5 {
        let (leader, _) = cluster.settled().await;
        let mut writes = begin(&cluster.nodes[leader], round);
        acknowledged.extend(writes.join_next().await.expect("there are some").expect("no panic"));
        cluster.kill_nodes().await;
        acknowledged.extend(writes.join_all().await.into_iter().flatten());
        cluster.start_nodes().await;
    }
    let (leader, _) = cluster.settled().await;
    for (key, letter) in acknowledged {
        let answer = cluster.nodes[leader].ask("GET", &format!("/kv/{key}"), b"").await.expect("an answer");
        assert!(answer.status == 200 && answer.body == noise(letter.into(), BYTES), "{key}: {}", answer.head);
    }
    cluster.write(1, 10).await;
    cluster.nothing_is_lost().await;
    for node in &cluster.nodes {
        let log = node.log();
        assert!(!log.contains("moved aside"), "{log}");
    }
}
