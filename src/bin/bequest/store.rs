//! `bequest group store`: moves a group to a snapshot store, shows how far the move is, and reclaims a store.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bequest::Limits;
use bequest::admin::{Admin, GroupInfo, MoveProgress};

use crate::keys::Keys;
use crate::limits::{self, Snapshots};
use crate::logging::print;
use crate::options::{Place, Store};

const POLL: Duration = Duration::from_millis(250);
/// Polls between two log lines: 30 s.
const POLLS_PER_REMINDER: u64 = 120;

pub(crate) async fn store(options: Store, keys: &Keys) -> Result<()> {
    let Store { url, wait, reclaim, place: Place { cluster, group } } = options;
    let admin = keys.admin(&cluster.zk).await?;
    if reclaim {
        print(&if admin.reclaim_store(&group).await? {
            format!("group {group} has reclaimed its snapshot store, and deletes objects again")
        } else {
            format!("group {group} shares no snapshot store with a clone; nothing changed")
        });
        return Ok(());
    }
    let is_moved = match &url {
        Some(url) => admin.move_to_store(&group, url).await?,
        None => false,
    };
    let GroupInfo { snapshot_store, limits, is_deleted, .. } = admin.group(&group).await?;
    ensure!(!is_deleted, "group was deleted: name={group}");
    let Some(store) = snapshot_store else {
        let text = format!("group {group} has no snapshot store; move it to one with `bequest group store URL`");
        if wait {
            bail!(text);
        }
        print(&text);
        return Ok(());
    };
    if is_moved {
        print(&format!("group {group} now keeps its snapshots and older WAL in {store}"));
        print("Every node needs access to the store. To raise the state limit, use `bequest group limits`.");
    } else if url.is_some() {
        print(&format!("group {group} has this snapshot store; nothing changed"));
    }
    let progress = if wait { wait_for_snapshot(&admin, &group).await? } else { admin.move_progress(&group).await? };
    report_settings(Some(&store), &limits);
    if let Some(progress) = progress {
        print(describe(progress));
    }
    Ok(())
}

/// Prints a group's store and limits, and the heap that they need.
pub(crate) fn report_settings(store: Option<&str>, limits: &Limits) {
    if let Some(url) = store {
        print(&format!("snapshot store: {url}"));
    }
    limits::report(limits, Snapshots::of(store));
}

/// Like [`report_settings`], for a group that may still be moving and then needs more heap.
pub(crate) async fn report(admin: &Admin, group: &str, store: Option<&str>, limits: &Limits) {
    report_settings(store, limits);
    if store.is_none() {
        return;
    }
    // The caller's change is durable, so a failure of this check must not fail the command.
    if let Ok(Some(progress @ (MoveProgress::Pending { .. } | MoveProgress::Stored { .. }))) =
        admin.move_progress(group).await
    {
        print(describe(progress));
    }
}

async fn wait_for_snapshot(admin: &Admin, group: &str) -> Result<Option<MoveProgress>> {
    let mut polls = 0;
    loop {
        let progress = admin.move_progress(group).await?;
        if !matches!(progress, Some(MoveProgress::NoSnapshot | MoveProgress::Pending { .. })) {
            return Ok(progress);
        }
        if polls % POLLS_PER_REMINDER == 0 {
            tracing::info!(
                group,
                "waiting for the leader's first snapshot in the store; its /status shows any problem"
            );
        }
        polls += 1;
        tokio::time::sleep(POLL).await;
    }
}

fn describe(progress: MoveProgress) -> &'static str {
    match progress {
        MoveProgress::NoSnapshot => {
            "The group has no snapshot yet. Its leader uploads one to the store; `bequest group store --wait` waits for it."
        }
        MoveProgress::Pending { .. } => {
            "The newest snapshot is still in ZooKeeper, so keep the current heap. The leader uploads a new one to \
             the store; `bequest group store --wait` waits for it."
        }
        MoveProgress::Complete => "All snapshots are in the store.",
        _ => {
            "The newest snapshot is in the store. ZooKeeper keeps the previous one until the next upload, so keep the \
             current heap until then."
        }
    }
}
