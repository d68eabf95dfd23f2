//! `bequest can-stop`: checks that the cluster keeps serving without one host. Whatever it cannot see is an obstacle.

mod group;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bequest::admin::MemberInfo;
use bequest::monitor::Inspection;
use bequest::security::ClientCredentials;
use bequest::unstable::{ClientEndpoint, Ensemble, Sizes, inspect_all_with};
use futures::future::join_all;
use futures::{StreamExt, stream};

use crate::keys::Keys;
use crate::logging::print;
use crate::nodes::Nodes;
use crate::options::{CanStop, Part};
use crate::placement::{Placement, Side, hosts_of};
use crate::survivor::servers;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const GROUPS_AT_ONCE: usize = 16;

struct Verdict {
    /// What would be stopped, so that the operator can see whether the host was understood.
    parts: Vec<String>,
    obstacles: Vec<String>,
}

pub(crate) async fn can_stop(options: CanStop, keys: &Keys) -> Result<ExitCode> {
    let credentials = keys.client(&options.security)?;
    // Reject a malformed address at once, because waiting cannot correct it.
    options.cluster.zk.parse::<bequest::config::Address>()?;
    let host = &options.host;
    let began = Instant::now();
    let mut logged = Vec::new();
    loop {
        let verdict = Box::pin(judge(&options, &credentials, keys)).await;
        let Verdict { parts, obstacles } =
            verdict.unwrap_or_else(|error| Verdict { parts: Vec::new(), obstacles: vec![format!("{error:#}")] });
        if obstacles.is_empty() {
            let parts = if parts.is_empty() { "it has no such part".to_owned() } else { parts.join(", ") };
            print(&format!("{host} can be stopped: {parts}"));
            return Ok(ExitCode::SUCCESS);
        }
        let time_left = options.wait.unwrap_or_default().saturating_sub(began.elapsed());
        if time_left.is_zero() {
            print(&format!("{host} cannot be stopped:"));
            obstacles.iter().for_each(|obstacle| print(&format!("  {obstacle}")));
            return Ok(ExitCode::FAILURE);
        }
        for obstacle in obstacles.iter().filter(|obstacle| !logged.contains(*obstacle)) {
            tracing::info!("waiting: {obstacle}");
        }
        logged = obstacles;
        tokio::time::sleep(POLL_INTERVAL.min(time_left)).await;
    }
}

async fn judge(
    CanStop { host, cluster, only, .. }: &CanStop,
    credentials: &ClientCredentials,
    keys: &Keys,
) -> Result<Verdict> {
    let stops_zookeeper = *only != Some(Part::Node);
    let stops_nodes = *only != Some(Part::Zookeeper);
    let ensemble = Ensemble::ask(&keys.address(&cluster.zk)).await?;
    if let Some(outage) = ensemble.outage() {
        bail!(outage);
    }
    let servers = ensemble.hosts();
    let has_server = |placement: &Placement| servers.iter().any(|part| placement.side(part) == Side::OnHost);
    let mut placement = Placement::resolve(host, &servers).await?;
    let groups = read_groups(&cluster.zk, *only, keys).await?;
    // Without a server on the host, only a node can show that the host belongs to the cluster.
    if stops_nodes || !has_server(&placement) {
        let nodes = groups.iter().flat_map(|group| &group.members).map(hosts_of);
        let parts = Vec::from_iter(servers.iter().cloned().chain(nodes));
        placement = Placement::resolve(host, &parts).await?;
        if parts.iter().all(|part| placement.side(part) != Side::OnHost) {
            let known = Vec::from_iter(BTreeSet::from_iter(parts.into_iter().flatten())).join(", ");
            bail!("no ZooKeeper server and no node of the cluster is on {host}; name one of its hosts: {known}");
        }
    }
    let mut verdict = Verdict { parts: Vec::new(), obstacles: Vec::new() };
    if stops_zookeeper {
        let stops = |part: &[String]| placement.side(part) != Side::Elsewhere;
        verdict.obstacles = ensemble.obstacles(stops);
        if has_server(&placement) {
            verdict.parts.push("ZooKeeper".to_owned());
            let stays = |member: &MemberInfo| !stops_nodes || placement.side(&hosts_of(member)) == Side::Elsewhere;
            verdict.obstacles.extend(cut_off(host, &groups, &ensemble.remaining(stops), credentials, stays).await);
        }
    }
    if stops_nodes {
        judge_groups(&groups, &placement, credentials, &mut verdict).await;
    }
    Ok(verdict)
}

async fn read_groups(zk: &str, only: Option<Part>, keys: &Keys) -> Result<Vec<Inspection>> {
    let found: Result<_> = async { Ok(inspect_all_with(&keys.admin(zk).await?, Sizes::Skip).await?) }.await;
    if only == Some(Part::Zookeeper) {
        // An ensemble can be maintained before it has a cluster, and while a group is unreadable.
        let groups = found.unwrap_or_default();
        return Ok(groups.into_iter().filter_map(|(_, group)| group.ok()).collect());
    }
    let groups = found?;
    ensure!(!groups.is_empty(), "the cluster has no groups; check the ZooKeeper path, or pass --only zookeeper");
    let in_service =
        groups.into_iter().filter(|(_, found)| !found.as_ref().is_ok_and(|it| it.group.retirement.is_some()));
    in_service.map(|(name, group)| group.with_context(|| format!("cannot read group {name}"))).collect()
}

/// Returns an obstacle for each node that `stays` and would be left without a ZooKeeper server.
///
/// A node that does not show its list is not judged, because the ensemble must be maintainable while the nodes are down.
async fn cut_off(
    host: &str,
    groups: &[Inspection],
    remaining: &[ClientEndpoint],
    credentials: &ClientCredentials,
    stays: impl Fn(&MemberInfo) -> bool,
) -> Vec<String> {
    let mut members = BTreeMap::new();
    for found in groups {
        // A node has a status only for the groups that it runs.
        for member in found.members.iter().filter(|member| member.is_running() && stays(member)) {
            members.entry(member.node).or_insert((found.group.name.as_str(), member));
        }
    }
    let checks = members.into_values().map(|(group, member)| async move {
        let status = Nodes { group, credentials: credentials.clone() }.status(member).await.unwrap_or_default();
        servers::check(host, member, &status, remaining).await.err()
    });
    join_all(checks).await.into_iter().flatten().map(|error| format!("{error:#}")).collect()
}

async fn judge_groups(
    groups: &[Inspection],
    placement: &Placement,
    credentials: &ClientCredentials,
    verdict: &mut Verdict,
) {
    let mut checks = Vec::new();
    for found in groups {
        let started = found.members.iter().filter(|member| member.addresses.is_some());
        let stopping = started.filter(|member| placement.side(&hosts_of(member)) != Side::Elsewhere);
        let stopping = Vec::from_iter(stopping.map(|member| member.node));
        if stopping.is_empty() {
            continue;
        }
        let name = &found.group.name;
        for node in &stopping {
            let role = if found.leader() == Some(*node) { " (its leader)" } else { "" };
            verdict.parts.push(format!("node {node} of group {name}{role}"));
        }
        checks.push(async move {
            let nodes = Nodes { group: name, credentials: credentials.clone() };
            let obstacles = group::obstacles(&nodes, found, &stopping).await;
            Vec::from_iter(obstacles.iter().map(|obstacle| format!("group {name}: {obstacle}")))
        });
    }
    verdict.obstacles.extend(stream::iter(checks).buffered(GROUPS_AT_ONCE).concat().await);
}
