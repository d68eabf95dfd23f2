//! Findings from what each node reports on its HTTP port.

use std::collections::BTreeMap;
use std::time::Duration;

use super::report::{ASK_AGAIN, Check, Diagnosis};
use crate::ops::monitor::advice::NO_ROUTES_REMEDY;

/// A smaller difference between two nodes is noise.
const GAIN_MIN: Duration = Duration::from_millis(3);

/// Adds the latency of each node's own ZooKeeper transactions, or why the node could not be asked.
///
/// It never warns: a leader's average includes the queueing of its appends, which an idle follower's does not.
pub fn add_node_latencies(
    diagnosis: &mut Diagnosis,
    group: &str,
    leader: Option<u64>,
    nodes: &[(u64, Result<Duration, String>)],
) {
    let check = Check::new("node_latency").group(group);
    let of_leader = nodes.iter().find(|(node, _)| Some(*node) == leader).and_then(|(_, time)| time.as_ref().ok());
    diagnosis.findings.extend(nodes.iter().map(|(node, latency)| match latency {
        Ok(latency) => {
            let effect = match of_leader {
                _ if Some(*node) == leader => "it leads, so every write and linearizable read waits for one",
                Some(slow) if slow.saturating_sub(*latency) >= GAIN_MIN.max(*slow / 4) => {
                    "if the leader is slower even when idle, --lead-near-zookeeper moves leadership here"
                }
                _ => "writes would wait that long if it led",
            };
            check.ok(format!("node {node} takes {latency:.1?} per ZooKeeper transaction; {effect}"))
        }
        Err(cause) => check.unchecked(format!("cannot see the ZooKeeper latency of node {node}: {cause}"), ASK_AGAIN),
    }));
    diagnosis.sort();
}

/// Adds the problem that a node has with its snapshot store, if any, or why the node could not be asked.
pub fn add_store_report(diagnosis: &mut Diagnosis, group: &str, node: u64, problem: Result<Option<String>, String>) {
    let check = Check::new("store").group(group);
    diagnosis.findings.push(match problem {
        Ok(None) => check.ok(format!("node {node} reports no problem with the store")),
        Ok(Some(problem)) => {
            let (cause, remedy) = problem.split_once("; ").unwrap_or((&problem, "restore its access to the store"));
            check.error(format!("node {node} reports: {cause}"), remedy)
        }
        Err(cause) => check
            .unchecked(format!("node {node} may have other access to the store than this process: {cause}"), ASK_AGAIN),
    });
    diagnosis.sort();
}

/// Adds one finding for all nodes that could not be asked about any group, each with its cause.
pub fn add_nodes_without_routes(diagnosis: &mut Diagnosis, causes: &BTreeMap<u64, String>) {
    let causes: Vec<_> = causes.iter().map(|(node, cause)| format!("node {node} ({cause})")).collect();
    if !causes.is_empty() {
        let message = format!("cannot see the ZooKeeper latency or the store access of {}", causes.join(", "));
        diagnosis.findings.push(Check::new("node_latency").unchecked(message, NO_ROUTES_REMEDY));
        diagnosis.sort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clearly_faster_follower_is_suggested_as_the_leader() {
        for (leader, follower, is_suggested) in [(22, 12, true), (12, 22, false), (2, 1, false), (40, 33, false)] {
            let latencies = [(1, leader), (2, follower)].map(|(node, ms)| (node, Ok(Duration::from_millis(ms))));
            let mut diagnosis = Diagnosis::default();
            add_node_latencies(&mut diagnosis, "kv", Some(1), &latencies);
            let found = diagnosis.findings;
            assert!(found[0].message.contains(&format!("{leader}.0ms per ZooKeeper transaction; it leads")));
            assert_eq!(found[1].message.contains("--lead-near-zookeeper"), is_suggested, "{found:?}");
        }
    }
}
