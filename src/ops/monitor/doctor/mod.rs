//! Examines a ZooKeeper ensemble and the cluster on it.
//!
//! It dials only the servers in the address, each on a session of its own. It sends reads, and transactions that change
//! nothing. It also contacts the snapshot store that a group names, where it writes and deletes one scratch object.

mod access;
mod cluster;
mod compression;
mod data;
mod facts;
pub(crate) mod gateway;
pub(crate) mod members;
mod names;
pub(crate) mod nodes;
mod owner;
mod peers;
mod placement;
pub(crate) mod quorum;
mod rebirth;
mod release;
mod report;
mod rules;
mod server;
mod state;
mod store;
mod timers;
mod versions;

use bequest_recovery::address::Address;
use bequest_recovery::admin::{self, GroupView};
use bequest_recovery::zookeeper::uses_sasl_password;
use tokio::sync::oneshot;

use crate::driver::runtime;
use crate::limits::heap::foreign_heap_bytes;
use crate::ops::admin::{Admin, AdminError};
use crate::ops::footprint::{Census, Footprint};
use crate::security::{ClusterAddress, Credentials};
use report::Check;
pub use report::{Diagnosis, Finding, Severity};
use rules::Demands;
use server::Reached;

/// How much [`doctor`] reads from a group's snapshot store.
pub const STORE_READ_BYTES: u64 = 2 << 30;

/// Checks the ensemble at `zk://host:port,host:port/path`, and that its groups can be recovered.
///
/// Every group, or only `group`, is read through each server from its newest snapshot and from the fallback, which takes
/// as long as a rebirth each time. No node has to be running, and no data is changed. Servers that are down are
/// findings, not errors. Dropping the future stops the examination.
///
/// A snapshot store is checked once, with the given credentials. If it holds more than
/// [`STORE_READ_BYTES`], no object may be missing or empty, but only a sample of that size is verified.
///
/// # Errors
/// If the address is malformed or ambiguous.
pub async fn doctor(address: impl Into<ClusterAddress>, group: Option<&str>) -> Result<Diagnosis, AdminError> {
    doctor_with_read_limit(address, group, STORE_READ_BYTES).await
}

/// Like [`doctor`], but reads up to about `store_read_bytes` from each group's snapshot store.
///
/// # Errors
/// As for [`doctor`].
pub async fn doctor_with_read_limit(
    address: impl Into<ClusterAddress>,
    group: Option<&str>,
    store_read_bytes: u64,
) -> Result<Diagnosis, AdminError> {
    let ClusterAddress { address, credentials } = address.into();
    let group = group.map(str::to_owned);
    let (mut sender, result) = oneshot::channel();
    // Hashing whole snapshots would hold up the caller's other tasks.
    runtime::spawn_blocking(move || {
        runtime::block_on(async {
            tokio::select! {
                examined = Box::pin(examine(&address, group.as_deref(), store_read_bytes, &credentials)) => drop(sender.send(examined)),
                () = sender.closed() => {}
            }
        });
    });
    result.await.expect("the examination does not panic")
}

async fn examine(
    address: &str,
    group: Option<&str>,
    store_read_bytes: u64,
    credentials: &Credentials,
) -> Result<Diagnosis, AdminError> {
    let parsed: Address = address.parse()?;
    let mut findings = Vec::new();
    let servers = reach(&parsed, credentials, &mut findings).await;
    if servers.is_empty() {
        findings.push(Check::new("rebirth").unchecked("nothing else was checked", "make a server reachable first"));
    } else {
        // Connecting refuses an address that an earlier release read differently.
        Admin::connect(ClusterAddress::new(address, credentials.clone())).await?;
        let demands = Box::pin(check_cluster(&parsed, &servers, group, store_read_bytes, &mut findings)).await;
        let named: Vec<_> = servers.iter().map(|reached| (reached.server.to_string(), &reached.answers)).collect();
        let tick_max = servers.iter().filter_map(|server| server.answers.conf.number("tickTime")).max().unwrap_or(0);
        findings.extend(named.iter().flat_map(|(name, answers)| rules::server(name, answers, demands, tick_max)));
        if uses_sasl_password(&credentials.for_zookeeper()) {
            findings.extend(named.iter().map(|(name, answers)| release::sasl(name, answers)));
        }
        findings.push(placement::zookeeper_leader(&named));
        findings.extend(peers::check(&named));
        let answers: Vec<_> = servers.iter().map(|server| &server.answers).collect();
        findings.extend(rules::ensemble(&answers, parsed.servers.len()));
    }
    let mut diagnosis = Diagnosis { findings };
    diagnosis.sort();
    Ok(diagnosis)
}

/// Returns the servers that answer.
async fn reach(address: &Address, credentials: &Credentials, findings: &mut Vec<Finding>) -> Vec<Reached> {
    let mut reached = Vec::new();
    for (server, attempt) in address.servers.iter().zip(server::connect_all(address, credentials).await) {
        let check = Check::new("server").server(server);
        match attempt {
            Ok(server) => {
                findings.push(check.ok(format!("serves as {}", server.answers.mode().unwrap_or("a member"))));
                findings.extend(server.check_session().await);
                findings.extend([server.check_latency().await, server.check_request_size(address).await]);
                reached.push(server);
            }
            Err(cause) => {
                let remedy = "start it, and check its quorum, the address, the credentials and the TLS options";
                findings.push(check.error(format!("does not serve: {cause}"), remedy));
                let rebirth = Check::new("rebirth").server(server);
                findings
                    .push(rebirth.unchecked("its data and settings were not read", "run this again once it serves"));
            }
        }
    }
    reached
}

async fn check_cluster(
    address: &Address,
    servers: &[Reached],
    only: Option<&str>,
    store_read_bytes: u64,
    findings: &mut Vec<Finding>,
) -> Demands {
    let mut names = cluster::group_names(servers, &address.chroot, findings).await;
    if names.is_empty() && only.is_none() {
        let remedy = "fix the errors about the cluster, or create a group with `bequest init`";
        findings.push(Check::new("rebirth").unchecked("no group was found, so no data or ACL was checked", remedy));
        return Demands::default();
    }
    names.extend(only.map(str::to_owned));
    let mut demands = Demands::default();
    let mut census = Census::default();
    // After a failure, the loop reads every group and reports the cause.
    let listed = admin::list_groups(&servers[0].connection.operation()).await.unwrap_or_default();
    for name in listed.deleted {
        if only != Some(&name) && names.contains(&name) {
            names.remove(&name);
            census.deleted.push(name);
        }
    }
    for name in &names {
        let is_wanted = only.is_none_or(|only| only == name);
        match read_group(servers, name).await {
            Ok((_, view)) if view.ballot.is_deleted() && only != Some(name) => census.deleted.push(view.name),
            Ok((server, view)) => {
                // The heap must hold all groups, including those that are not examined.
                census.groups.push(Footprint::read(&server.connection, &view).await);
                if is_wanted {
                    check_group(server, &view, findings).await;
                    findings.extend(rebirth::check(servers, &view, store_read_bytes).await);
                }
            }
            Err(error) => {
                if is_wanted {
                    findings.push(Check::new("rebirth").group(name).failed(&error));
                }
                census.failure = Some(error);
            }
        }
    }
    if !census.groups.is_empty() {
        findings.extend(Box::pin(cluster::quotas(&servers[0], &census, only)).await);
        demands.has_unread_group = census.failure.is_some();
        let foreign = Box::pin(data::check(servers, &census, findings)).await;
        demands.heap_bytes = Some(census.heap_bytes());
        demands.foreign_heap_bytes = foreign.map(foreign_heap_bytes);
    }
    findings.push(Check::new("rebirth").unchecked(
        "the data is not loaded into a state machine",
        "to test a whole recovery, replace a follower's data as the runbook shows under \"Replace a node\"",
    ));
    let reached = Address { servers: servers.iter().map(|server| server.server.clone()).collect(), ..address.clone() };
    findings.extend(Box::pin(access::check(&reached, servers)).await);
    demands
}

/// Reads a group's metadata through the first server that has it. `servers` must not be empty.
async fn read_group<'a>(servers: &'a [Reached], name: &str) -> Result<(&'a Reached, GroupView), AdminError> {
    let mut failure = AdminError::NoSuchCluster;
    for server in servers {
        match admin::read(&server.connection.operation(), name).await {
            Ok(view) => return Ok((server, view)),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Adds the findings about one group.
async fn check_group(server: &Reached, view: &GroupView, findings: &mut Vec<Finding>) {
    findings.push(cluster::write_access(server, view).await);
    findings.extend(cluster::anchor(server, view).await);
    findings.push(Box::pin(compression::check(server, view)).await);
    if let Some(finding) = cluster::retirement(view) {
        findings.push(finding);
        return;
    }
    let members = admin::members(&server.connection.operation(), &view.name).await;
    match &members {
        Ok(members) => {
            findings.extend(members::check(&view.name, members));
            findings.extend(Box::pin(state::check(server, view, members)).await);
            findings.extend(Box::pin(versions::check(server, view, members)).await);
        }
        Err(error) => findings.push(Check::new("members").group(&view.name).failed(error)),
    }
}
