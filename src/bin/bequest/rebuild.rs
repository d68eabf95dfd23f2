//! `bequest rebuild`: replaces one replica's state with a snapshot of another's.

use std::future::Future;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bequest::admin::MemberInfo;
use bytes::Bytes;
use hyper::Method;
use serde::Deserialize;
use serde_json::json;

use crate::keys::Keys;
use crate::logging::{print, print_to_stderr};
use crate::nodes::{Nodes, parse};
use crate::options::{MemberChange, Rebuild};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The command gives up after this many polls in a row that show no rebuild, which take five to ten minutes.
const MISSES_MAX: u32 = 60;

#[derive(Deserialize)]
struct Rebuilt {
    snapshot_index: String,
}

#[derive(Deserialize)]
struct Status {
    role: String,
    reason: String,
}

pub(crate) async fn rebuild(
    Rebuild { member: MemberChange { node, place }, security }: Rebuild,
    keys: &Keys,
) -> Result<()> {
    let nodes = Nodes { group: &place.group, credentials: keys.client(&security)? };
    let members = keys.admin(&place.cluster.zk).await?.members(&place.group).await?;
    let ids: Vec<_> = members.iter().map(|member| member.node).collect();
    let member = members.iter().find(|member| member.node == node);
    let member = member.with_context(|| format!("not a member: node={node} members={ids:?}; choose one of them"))?;
    ensure!(member.is_live, "node {node} is not running; start it first");
    let body = json!({ "group": place.group, "node": node }).to_string().into();
    // A rebuild takes as long as a snapshot and its restore, so only the node knows whether it is still running.
    let request = nodes.send(member, Method::POST, "/rebuild", body, Duration::MAX);
    let response = while_rebuilding(request, || activity(&nodes, member), POLL_INTERVAL).await;
    let response = response.with_context(|| format!("node {node} did not confirm the rebuild"))?;
    let Rebuilt { snapshot_index } = parse(&response)?;
    let index: u64 = snapshot_index.parse().context("unexpected response")?;
    print(&format!("rebuilt node {node} from the snapshot at index {index}"));
    Ok(())
}

/// Returns what the node is doing, if it is replacing its state.
async fn activity(nodes: &Nodes<'_>, member: &MemberInfo) -> Result<String> {
    let path = format!("/status?group={}", nodes.group);
    let Status { role, reason } = parse(&nodes.send(member, Method::GET, &path, Bytes::new(), POLL_INTERVAL).await?)?;
    // A node that takes over in the middle of its restore continues it as a candidate.
    ensure!(["birth", "successor"].contains(&role.as_str()), "it is not rebuilding: role={role:?}");
    Ok(reason)
}

/// Waits for `response` for as long as `activity` shows a rebuild, and prints each new activity.
async fn while_rebuilding<T, A: Future<Output = Result<String>>>(
    response: impl Future<Output = Result<T>>,
    activity: impl Fn() -> A,
    interval: Duration,
) -> Result<T> {
    let watch = async {
        let mut misses = 0;
        let mut shown = String::new();
        loop {
            tokio::time::sleep(interval).await;
            match activity().await {
                Ok(current) => {
                    misses = 0;
                    if current != shown {
                        print_to_stderr(&current);
                    }
                    shown = current;
                }
                Err(_) if misses + 1 < MISSES_MAX => misses += 1,
                Err(error) => bail!("{error:#}; the rebuild may continue or have ended, so see `bequest status`"),
            }
        }
    };
    tokio::select! {
        biased;
        response = response => response,
        given_up = watch => given_up,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::sync::Notify;

    use super::*;

    /// Waits for a response that arrives after two hours of polls. Returns the result, and the number of polls.
    async fn wait(is_rebuilding: impl Fn(u32) -> bool) -> (Result<(), String>, u32) {
        let polls = Cell::new(0);
        let rebuilt = Notify::new();
        let activity = || async {
            polls.set(polls.get() + 1);
            if POLL_INTERVAL * polls.get() == Duration::from_secs(2 * 3600) {
                rebuilt.notify_one();
                std::future::pending::<()>().await;
            }
            ensure!(is_rebuilding(polls.get()), "no response");
            Ok("restoring".to_owned())
        };
        let response = async {
            rebuilt.notified().await;
            Ok(())
        };
        let result = while_rebuilding(response, activity, Duration::ZERO).await;
        (result.map_err(|error| error.to_string()), polls.get())
    }

    #[tokio::test]
    async fn a_rebuild_is_awaited_for_as_long_as_the_node_shows_it() {
        assert_eq!(wait(|_| true).await, (Ok(()), 1440));
        assert_eq!(wait(|poll| poll % MISSES_MAX == 0).await, (Ok(()), 1440));
        let (result, polls) = wait(|poll| poll <= 100).await;
        assert_eq!(polls, 100 + MISSES_MAX);
        assert!(result.as_ref().is_err_and(|error| error.starts_with("no response; the rebuild may")), "{result:?}");
    }
}
