//! Checks that a node keeps a ZooKeeper server without one host.
//!
//! A node uses only the addresses in its own `--zk`. One counts only if it is known to lead to a member of the ensemble
//! that serves on another host, because any other may be retired, mistyped or foreign.

use anyhow::{Result, bail};
use bequest::admin::MemberInfo;
use bequest::unstable::ClientEndpoint;
use serde_json::Value;

use crate::placement::{Placement, hosts_of, is_loopback};

/// A server in a node's `--zk`.
struct Listed {
    hosts: Vec<String>,
    /// Release 0.1.8 does not show it.
    port: Option<u64>,
}

/// Succeeds if the node with this status lists one of the `remaining` servers, or does not show its list.
pub(crate) async fn check(host: &str, member: &MemberInfo, status: &Value, remaining: &[ClientEndpoint]) -> Result<()> {
    let listed = listed_in(status, &hosts_of(member));
    let parts = listed.iter().map(|server| &server.hosts).chain(remaining.iter().map(|server| &server.hosts));
    let placement = Placement::resolve(host, &Vec::from_iter(parts.cloned())).await?;
    let leads_to = |listed: &Listed, server: &ClientEndpoint| {
        let has_port = listed.port.is_none_or(|port| server.ports.contains(&port));
        has_port && placement.are_together(&listed.hosts, &server.hosts)
    };
    if listed.is_empty() || listed.iter().any(|listed| remaining.iter().any(|server| leads_to(listed, server))) {
        return Ok(());
    }
    let known = Vec::from_iter(remaining.iter().map(|server| server.address.as_str())).join(",");
    bail!(
        "node {} uses no ZooKeeper server on another host that is known to serve: serving={known}; list every server \
         in its --zk, and restart it. If it has other addresses for them, use those in this command",
        member.node
    )
}

fn listed_in(status: &Value, own: &[String]) -> Vec<Listed> {
    let zookeeper = &status["zookeeper"];
    let hosts = zookeeper["hosts"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let is_remote = own.iter().any(|host| !is_loopback(host));
    let listed = |(at, host): (usize, &str)| Listed {
        // A loopback address means the node's own host, and not the one that runs this command.
        hosts: if is_remote && is_loopback(host) { own.to_vec() } else { vec![host.to_lowercase()] },
        port: zookeeper["ports"][at].as_u64(),
    };
    hosts.enumerate().map(listed).collect()
}
