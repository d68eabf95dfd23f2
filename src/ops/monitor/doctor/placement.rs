//! Reports where ZooKeeper's leader is, and what a transaction through it costs each node.

use std::time::Duration;

use super::report::{Check, Diagnosis, Finding, ASK_AGAIN};
use super::server::Answers;

/// A smaller difference between two nodes is noise.
const GAIN_MIN: Duration = Duration::from_millis(3);

pub(super) fn zookeeper_leader(servers: &[(String, &Answers)]) -> Finding {
    let check = Check::new("zookeeper_leader");
    match servers.iter().find(|(_, answers)| matches!(answers.mode(), Some("leader" | "standalone"))) {
        Some((name, _)) => check.server(name).ok("every transaction goes through this server"),
        None if servers.iter().any(|(_, answers)| answers.mode().is_none()) => {
            check.unchecked("cannot see which server leads", "add srvr or mntr to 4lw.commands.whitelist")
        }
        None => check.unchecked(
            "none of the servers that answered leads",
            "list every server in the address, and run this again once they all serve",
        ),
    }
}

impl Diagnosis {
    /// Adds the latency of each node's own ZooKeeper transactions, or why the node could not be asked.
    ///
    /// It never warns: a leader's average includes the queueing of its appends, which an idle follower's does not.
    #[doc(hidden)]
    pub fn add_node_latencies(&mut self, group: &str, leader: Option<u64>, nodes: &[(u64, Result<Duration, String>)]) {
        let check = Check::new("node_latency").group(group);
        let of_leader = nodes.iter().find(|(node, _)| Some(*node) == leader).and_then(|(_, time)| time.as_ref().ok());
        self.findings.extend(nodes.iter().map(|(node, latency)| match latency {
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
            Err(cause) => {
                check.unchecked(format!("cannot see the ZooKeeper latency of node {node}: {cause}"), ASK_AGAIN)
            }
        }));
        self.sort();
    }
}

#[cfg(test)]
mod tests {
    use super::super::facts::Facts;
    use super::*;

    #[test]
    fn the_leader_is_found_by_either_command_and_never_guessed() {
        let found = |srvr, mntr| {
            let first = Answers { srvr: Facts::parse("Mode: follower"), ..Answers::default() };
            let second = Answers { srvr: Facts::parse(srvr), mntr: Facts::parse(mntr), ..Answers::default() };
            let finding = zookeeper_leader(&[("a".to_owned(), &first), ("b".to_owned(), &second)]);
            finding.server.unwrap_or(finding.message)
        };
        assert_eq!(found("Mode: leader", ""), "b");
        assert_eq!(found("", "zk_server_state\tleader"), "b");
        assert_eq!(found("", ""), "cannot see which server leads");
        assert_eq!(found("Mode: follower", ""), "none of the servers that answered leads");
    }

    #[test]
    fn only_a_clearly_faster_follower_is_suggested_as_the_leader() {
        for (leader, follower, is_suggested) in [(22, 12, true), (12, 22, false), (2, 1, false), (40, 33, false)] {
            let latencies = [(1, leader), (2, follower)].map(|(node, ms)| (node, Ok(Duration::from_millis(ms))));
            let mut diagnosis = Diagnosis::default();
            diagnosis.add_node_latencies("kv", Some(1), &latencies);
            let found = diagnosis.findings;
            assert!(found[0].message.contains(&format!("{leader}.0ms per ZooKeeper transaction; it leads")));
            assert_eq!(found[1].message.contains("--lead-near-zookeeper"), is_suggested, "{found:?}");
        }
    }
}
