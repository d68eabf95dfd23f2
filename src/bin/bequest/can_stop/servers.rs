//! Checks that no node depends on one host's ZooKeeper server. A node uses only the servers that its own `--zk` lists.

use std::collections::BTreeMap;

use anyhow::Result;
use bequest::admin::MemberInfo;
use bequest::monitor::Inspection;
use bequest::security::ClientCredentials;
use futures::future::join_all;

use crate::nodes::Nodes;
use crate::placement::{hosts_of, is_loopback, Placement, Side};

/// Returns an obstacle for each node that `stays` and lists no server beside those on `host`.
///
/// A node that does not show its list is not judged, because the ensemble must be maintainable while the nodes are down.
pub(super) async fn obstacles(
    host: &str,
    groups: &[Inspection],
    credentials: &ClientCredentials,
    stays: impl Fn(&MemberInfo) -> bool,
) -> Result<Vec<String>> {
    let mut members = BTreeMap::new();
    for found in groups {
        for member in found.members.iter().filter(|member| member.is_live && stays(member)) {
            members.entry(member.node).or_insert((&found.group.name, member));
        }
    }
    let lists = join_all(members.values().map(|(group, member)| servers_of(group, member, credentials))).await;
    let placement = Placement::resolve(host, &lists.concat()).await?;
    let mut obstacles = Vec::new();
    for (node, servers) in members.keys().zip(&lists) {
        if !servers.is_empty() && servers.iter().all(|server| placement.side(server) == Side::OnHost) {
            obstacles.push(format!(
                "node {node} uses no ZooKeeper server on another host; list every server in its --zk, and restart it"
            ));
        }
    }
    Ok(obstacles)
}

/// Returns the names of each server that a node lists.
async fn servers_of(group: &str, member: &MemberInfo, credentials: &ClientCredentials) -> Vec<Vec<String>> {
    let nodes = Nodes { group, credentials: credentials.clone() };
    let status = nodes.status(member).await.unwrap_or_default();
    let listed = status["zookeeper"]["hosts"].as_array().into_iter().flatten().filter_map(|host| host.as_str());
    let own = hosts_of(member);
    let is_remote = own.iter().any(|host| !is_loopback(host));
    // A loopback address means the node's own host, and not the one that runs this command.
    listed.map(|host| if is_remote && is_loopback(host) { own.clone() } else { vec![host.to_owned()] }).collect()
}
