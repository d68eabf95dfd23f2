//! `bequest rebuild`: replaces one replica's state with a snapshot of another's.

use std::time::Duration;

use anyhow::{ensure, Context, Result};
use bequest::admin::Admin;
use hyper::Method;
use serde::Deserialize;
use serde_json::json;

use crate::drill::{parse, Nodes};
use crate::logging::print;
use crate::options::{MemberChange, Rebuild};

/// A rebuild takes as long as a snapshot and its restore. It continues without this command.
const TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Deserialize)]
struct Rebuilt {
    snapshot_index: String,
}

pub(crate) async fn rebuild(Rebuild { member: MemberChange { node, place }, security }: Rebuild) -> Result<()> {
    let nodes = Nodes { group: &place.group, credentials: security.load()? };
    let members = Admin::connect(&place.cluster.zk).await?.members(&place.group).await?;
    let ids: Vec<_> = members.iter().map(|member| member.node).collect();
    let member = members.iter().find(|member| member.node == node);
    let member = member.with_context(|| format!("not a member: node={node} members={ids:?}; choose one of them"))?;
    ensure!(member.is_live, "node {node} is not running; start it first");
    let body = json!({ "group": place.group, "node": node }).to_string().into();
    let response = nodes.send(member, Method::POST, "/rebuild", body, TIMEOUT).await;
    let response = response.with_context(|| format!("node {node} did not confirm the rebuild"))?;
    let Rebuilt { snapshot_index } = parse(&response)?;
    let index: u64 = snapshot_index.parse().context("unexpected response")?;
    print(&format!("rebuilt node {node} from the snapshot at index {index}"));
    Ok(())
}
