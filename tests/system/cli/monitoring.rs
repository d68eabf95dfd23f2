//! Metrics, the status page, `bequest status`, `bequest doctor`, `bequest drill` and `bequest rebuild`.

mod balancer;
mod browser;
pub(crate) mod doctor;
mod drill;
mod embedded;
mod etcd;
mod failover;
mod metrics;
mod page;
mod quorum_tls;
mod replicas;
mod status;
mod store;

use std::net::SocketAddr;

use crate::support::http::{get_until, send};

/// Limits under which [`write_until_two_snapshots`] is quick.
const SMALL_LIMITS: [&str; 4] = ["--wal-bytes", "256KiB", "--state-bytes", "4MiB"];

/// Leaves a group with two snapshots and a few segments after the newest.
async fn write_until_two_snapshots(leader: SocketAddr) {
    let mut seen = vec![0];
    for number in 0.. {
        assert!(number < 10_000, "snapshots seen: {seen:?}");
        // A write may be busy while a snapshot is taken.
        send(leader, "PUT", &format!("/kv/key-{}", number % 50), &[], format!("{number:8192}").as_bytes()).await;
        seen.extend(send(leader, "GET", "/status", &[], b"").await.json()["snapshot"].as_u64());
        seen.dedup();
        if seen.len() > 2 {
            break;
        }
    }
    get_until(leader, "/leader", |response| response.status == 200).await;
}
