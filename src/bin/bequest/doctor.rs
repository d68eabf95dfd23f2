//! `bequest doctor`: prints the findings about an ensemble and its groups.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use bequest::admin::Admin;
use bequest::monitor::{self, Diagnosis, Finding, Severity};
use bequest::security::{ClientCredentials, ClusterAddress};
use bequest::unstable::{
    Destination, add_foreign_node, add_gateway, add_missing_links, add_node_latencies, add_nodes_without_routes,
    add_store_report,
};
use bytes::Bytes;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use crate::keys::Keys;
use crate::logging::print;
use crate::nodes::{NoRoutes, Nodes, Refused, STATUS_TIMEOUT, parse};
use crate::options::{Doctor, Inspect};

const HAS_WARNINGS: u8 = 3;
const SEVERITIES: [Severity; 4] = [Severity::Error, Severity::Warning, Severity::Unchecked, Severity::Ok];

pub(crate) async fn doctor(options: Doctor, keys: &Keys) -> Result<ExitCode> {
    let Doctor {
        inspect: Inspect { cluster, group, format },
        strict,
        store_read_bytes,
        gateway,
        gateway_endpoints,
        security,
    } = options;
    let store_read_bytes = store_read_bytes.unwrap_or(monitor::STORE_READ_BYTES);
    let address = keys.address(&cluster.zk);
    let credentials = keys.client(&security)?;
    let mut diagnosis = monitor::doctor_with_read_limit(address.clone(), group.as_deref(), store_read_bytes).await?;
    ask_nodes(address.clone(), &credentials, &mut diagnosis).await?;
    if let Some(group) = &group {
        let endpoints = gateway_endpoints.as_deref();
        ask_gateway(address, group, gateway.as_deref(), endpoints, credentials, &mut diagnosis).await?;
    }
    if format.json {
        print(&to_json(&diagnosis).to_string());
    } else {
        for finding in &diagnosis.findings {
            print_finding(finding);
        }
        let counts = SEVERITIES.map(|severity| format!("{}={}", severity.as_str(), diagnosis.count(severity)));
        print("");
        print(&format!("summary: {}", counts.join(" ")));
    }
    Ok(match (diagnosis.count(Severity::Error), diagnosis.count(Severity::Warning)) {
        (1.., _) => ExitCode::FAILURE,
        (0, 1..) if strict => HAS_WARNINGS.into(),
        (0, _) => ExitCode::SUCCESS,
    })
}

/// Asks the members of each group for what only they know: their links, ZooKeeper latency and store access.
async fn ask_nodes(zk: ClusterAddress, credentials: &ClientCredentials, diagnosis: &mut Diagnosis) -> Result<()> {
    let groups_with = |check| -> BTreeSet<_> {
        let findings = diagnosis.findings.iter().filter(|finding| finding.check == check);
        findings.filter_map(|finding| finding.group.clone()).collect()
    };
    let groups = groups_with("members");
    let with_store = groups_with("store");
    if groups.is_empty() {
        return Ok(());
    }
    let admin = Admin::connect(zk).await?;
    let mut without_routes = BTreeMap::new();
    for group in groups {
        // The check `members` has already reported a failure to read the members, and the nodes that are down.
        let all = admin.members(&group).await.unwrap_or_default();
        let uuid = admin.group(&group).await.map(|info| info.uuid.to_string()).ok();
        let leader = all.iter().find(|member| member.is_leader).map(|member| member.node);
        let members: Vec<_> = all.iter().filter(|member| !without_routes.contains_key(&member.node)).collect();
        let nodes = Nodes { group: &group, credentials: credentials.clone() };
        let statuses = futures::future::join_all(members.iter().map(|node| nodes.status(node))).await;
        let mut latencies = Vec::new();
        let mut unlinked = Vec::new();
        for (member, status) in members.iter().zip(statuses) {
            if let Some(NoRoutes(cause)) = status.as_ref().err().and_then(|error| error.downcast_ref()) {
                without_routes.insert(member.node, cause.clone());
                continue;
            }
            let found = status.as_ref().ok().and_then(group_uuid);
            if let (Some(found), Some(expected)) = (&found, &uuid)
                && found != expected
            {
                add_foreign_node(diagnosis, &group, member, found);
                continue;
            }
            let status = status.map_err(|error| format!("{error:#}"));
            if let Ok(status) = &status {
                unlinked.extend(unlinked_peers(status).map(|peer| [member.node, peer]));
            }
            if with_store.contains(&group) {
                add_store_report(diagnosis, &group, member.node, status.clone().and_then(store_problem));
            }
            if member.is_live {
                latencies.push((member.node, status.and_then(zookeeper_latency)));
            }
        }
        add_node_latencies(diagnosis, &group, leader, &latencies);
        add_missing_links(diagnosis, &group, &all, &unlinked);
    }
    add_nodes_without_routes(diagnosis, &without_routes);
    Ok(())
}

/// Asks where a gateway and its endpoints lead.
async fn ask_gateway(
    zk: ClusterAddress,
    group: &str,
    gateway: Option<&str>,
    endpoints: Option<&[String]>,
    credentials: ClientCredentials,
    diagnosis: &mut Diagnosis,
) -> Result<()> {
    // If the check `members` has no finding, the group was not found, and another finding already says why.
    let is_found = diagnosis.findings.iter().any(|finding| finding.check == "members");
    if !is_found || (gateway.is_none() && endpoints.is_none()) {
        return Ok(());
    }
    let info = Admin::connect(zk).await?.group(group).await?;
    let nodes = Nodes { group, credentials };
    let mut addresses = Vec::from_iter(gateway);
    let gateway_count = addresses.len();
    addresses.extend(endpoints.unwrap_or_default().iter().map(String::as_str));
    let asked = addresses.into_iter().map(async |address| (address, destination(&nodes, address).await));
    let found = futures::future::join_all(asked).await;
    let (through, behind) = found.split_at(gateway_count);
    add_gateway(diagnosis, &info, through.first(), behind);
    Ok(())
}

async fn destination(nodes: &Nodes<'_>, address: &str) -> Destination {
    let path = format!("/status?group={}", nodes.group);
    let response = nodes.send_to(address, Method::GET, &path, Bytes::new(), STATUS_TIMEOUT).await;
    let error = match response.and_then(|body| parse::<Value>(&body)) {
        Ok(status) => {
            return match status["node"].as_u64() {
                Some(node) if status["group"] == nodes.group => Destination::Node { node, uuid: group_uuid(&status) },
                _ => Destination::Nowhere("its /status is not that of this group".to_owned()),
            };
        }
        Err(error) => error,
    };
    if let Some(NoRoutes(cause)) = error.downcast_ref() {
        return Destination::Nowhere(cause.clone());
    }
    match error.downcast_ref() {
        Some(Refused { status: StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, .. }) => {
            Destination::Denied(format!("{error:#}"))
        }
        _ => Destination::Nowhere(format!("{error:#}")),
    }
}

/// Returns the UUID of the group that a node runs, or `None` if it has not joined the group yet.
fn group_uuid(status: &Value) -> Option<String> {
    status["group_uuid"].as_str().map(str::to_owned)
}

fn unlinked_peers(status: &Value) -> impl Iterator<Item = u64> + '_ {
    let members = status["members"].as_array().into_iter().flatten();
    members.filter(|member| member["connected"] == false).filter_map(|member| member["node"].as_u64())
}

fn store_problem(status: Value) -> Result<Option<String>, String> {
    let store = status["store"].as_object().ok_or("its status does not show the store")?;
    Ok(store.get("problem").and_then(Value::as_str).map(str::to_owned))
}

fn zookeeper_latency(status: Value) -> Result<Duration, String> {
    let micros = status["zookeeper"]["transaction_us"].as_u64();
    Ok(Duration::from_micros(micros.ok_or("it has not measured it yet")?))
}

fn print_finding(Finding { severity, check, server, group, message, remedy, .. }: &Finding) {
    let group = group.as_ref().map(|name| format!(" group={name}")).unwrap_or_default();
    let server = server.as_ref().map(|name| format!(" server={name}")).unwrap_or_default();
    print(&format!("{:9} {check}{group}{server}: {message}", severity.as_str()));
    if let Some(remedy) = remedy {
        print(&format!("{:9} remedy: {remedy}", ""));
    }
}

fn to_json(diagnosis: &Diagnosis) -> Value {
    let findings =
        diagnosis.findings.iter().map(|Finding { severity, check, server, group, message, remedy, .. }| {
            json!({
                "severity": severity.as_str(),
                "check": check,
                "server": server,
                "group": group,
                "message": message,
                "remedy": remedy,
            })
        });
    let counts = SEVERITIES.map(|severity| (severity.as_str(), diagnosis.count(severity)));
    json!({ "findings": findings.collect::<Value>(), "summary": Value::from_iter(counts) })
}
