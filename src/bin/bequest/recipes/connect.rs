//! Finds the nodes of an etcd group, and names this process to them.

use std::time::Duration;

use anyhow::{Result, ensure};
use bequest::admin::Admin;
use bequest::etcd::client::{Builder, Client};
use bequest::security::ClientCredentials;

use crate::keys::Keys;
use crate::options::recipes::{Nodes, Presence, Target};

/// How often a long-running command looks for added and moved nodes.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);

pub(super) async fn connect(target: Target, keys: &Keys) -> Result<Client> {
    let builder = secured(keys.client(&target.security)?);
    match target.nodes {
        Nodes::Endpoints(endpoints) => Ok(builder.build(endpoints)?),
        Nodes::ZooKeeper { zk, group } => {
            let admin = keys.admin(&zk).await?;
            let client = builder.build(Box::pin(look_up(&admin, &group)).await?)?;
            tokio::spawn(follow(client.clone(), admin, group));
            Ok(client)
        }
    }
}

/// Returns the settings of a client that follows the files of `credentials`.
pub(crate) fn secured(credentials: ClientCredentials) -> Builder {
    let mut builder = Client::builder();
    if credentials.current_token().is_some() {
        let credentials = credentials.clone();
        builder = builder.token_source(move || credentials.current_token().unwrap_or_default());
    }
    if !credentials.is_tls() {
        return builder;
    }
    builder.connector(move |address| {
        let credentials = credentials.clone();
        async move { credentials.connect(&address, b"h2").await }
    })
}

/// Returns the members' client addresses: the leader's first, and those of stopped nodes last.
async fn look_up(admin: &Admin, group: &str) -> Result<Vec<String>> {
    let mut members = admin.members(group).await?;
    ensure!(
        admin.group(group).await?.api.as_deref() == Some(bequest::etcd::API),
        "group {group} does not serve etcd's API; create one with `bequest init --api etcd --group NAME`"
    );
    members.sort_by_key(|member| (!member.is_leader, !member.is_running()));
    let endpoints: Vec<_> = members.into_iter().filter_map(|member| Some(member.addresses?.client)).collect();
    ensure!(!endpoints.is_empty(), "no node of group {group} has started yet; start one with `bequest serve`");
    Ok(endpoints)
}

async fn follow(client: Client, admin: Admin, group: String) {
    loop {
        tokio::time::sleep(LOOKUP_INTERVAL).await;
        let found = Box::pin(look_up(&admin, &group)).await;
        if let Err(error) = found.and_then(|endpoints| Ok(client.set_endpoints(endpoints)?)) {
            tracing::warn!("cannot look up the nodes; keeping the known addresses: {error:#}");
        }
    }
}

pub(super) fn own_name(presence: &Presence) -> String {
    presence.name.clone().unwrap_or_else(|| {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").or_else(|_| std::env::var("HOSTNAME"));
        format!("{}-{}", host.as_deref().map_or("process", str::trim), std::process::id())
    })
}
