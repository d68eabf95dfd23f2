//! Keeps the reports on this node's replicas in its `live` znode, for tools that can reach only ZooKeeper.
//!
//! The core creates that znode empty in each session. A node that has nothing to report sends no request.

use std::time::{Duration, Instant};

use bequest_recovery::keeper::{Op, Outcome, Reply, Request};
use bequest_recovery::path;
use bequest_recovery::replicas;
use bytes::Bytes;
use tokio::sync::watch;

use super::handle::Monitor;
use super::replica_report::absent;
use crate::driver::event_loop::state::NodeState;
use crate::driver::requester::Requester;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// How often unchanged reports are compared with the znode. A new session empties it, and a write whose outcome was
/// unknown can still change it.
const VERIFY_INTERVAL: Duration = Duration::from_secs(1);
/// The time that a node has for its first join before it reports that it has no replica.
const JOIN_TIME: Duration = Duration::from_secs(3);

/// Runs until the node ends.
pub(crate) async fn publish(node: u64, monitor: Monitor, requester: Requester, state: watch::Receiver<NodeState>) {
    let opened_at = Instant::now();
    // What the znode last held. The time is `None` until there is something to report.
    let mut stored = Bytes::new();
    let mut verified_at = None::<Instant>;
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let identity = match *state.borrow() {
            NodeState::Starting => continue,
            NodeState::Registered(identity) => identity,
            NodeState::ShutDown | NodeState::Failed(_) => return,
        };
        let mut reports = monitor.reports();
        // A node without replicas has no links, so no peer could report it.
        if opened_at.elapsed() >= JOIN_TIME && monitor.has_no_replica() {
            reports.push((replicas::OTHER_GROUPS.to_owned(), absent("the node has not joined any group")));
        }
        let data = replicas::encode(identity.cluster, identity.incarnation.0, reports);
        if data != stored || verified_at.is_some_and(|at| at.elapsed() >= VERIFY_INTERVAL) {
            verified_at = Some(Instant::now());
            if store(&requester, path::live(node), &data).await {
                stored = data;
            }
        }
    }
}

/// Returns whether the znode now holds `data`.
async fn store(requester: &Requester, path: String, data: &Bytes) -> bool {
    let read = requester.request(Request::Get { path: path.clone(), watch: false }).await;
    let Outcome::Ok(Reply::Data(Some((found, stat)))) = read else { return false };
    if found == data {
        return true;
    }
    let set = Op::Set { path, data: data.clone(), version: stat.version };
    matches!(requester.request(Request::Multi(vec![set])).await, Outcome::Ok(_))
}
