//! Reports how much compression saves in a group.

use bequest_recovery::admin::{self, AdminError, GroupView};

use super::report::{Check, Finding};
use super::server::Reached;

pub(super) async fn check(server: &Reached, view: &GroupView) -> Finding {
    let check = Check::new("compression").group(&view.name);
    if !view.ballot.is_compressed() {
        return check.ok("is off; to shrink the group in ZooKeeper, run `bequest group compress`");
    }
    match measure(server, view).await {
        Ok((bytes, stored)) => {
            check.ok(format!("is on; the WAL and the newest snapshot have bytes={bytes} stored_bytes={stored}"))
        }
        // The check `rebirth` reports data that cannot be read.
        Err(error) => check
            .unchecked(format!("is on, but cannot be measured: {error}"), "fix the other findings, and run this again"),
    }
}

/// Returns the size in ZooKeeper before and after compression.
async fn measure(server: &Reached, view: &GroupView) -> Result<(u64, u64), AdminError> {
    let zk = server.connection.operation();
    let wal = admin::wal_usage(&zk, view).await?;
    let snapshots = admin::snapshots(&zk, view).await?;
    let (bytes, stored) =
        snapshots.first().and_then(|newest| newest.bytes.zip(newest.stored_bytes)).unwrap_or_default();
    Ok((wal.bytes.saturating_add(bytes), wal.stored_bytes + stored))
}
