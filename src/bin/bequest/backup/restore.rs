//! `bequest restore`.

use std::path::Path;

use anyhow::{Context, Result, bail};
use bequest::Admin;
use bequest::backup::{BackupError, BackupInfo, Dropped, RestoreError, RestoreJob, Restored, format_indexes};
use bequest::unstable::{SilentClusters, check_restore, with_silent_clusters};

use super::{caveats, describe_import, directory, log_caveats, log_progress, until_signal, warn};
use crate::all_groups;
use crate::keys::Keys;
use crate::limits::{self, Snapshots};
use crate::logging::print;
use crate::options::{Restore, format_size};
use crate::output::Row;

pub(crate) async fn restore(options: Restore, keys: &Keys) -> Result<()> {
    let Restore { cluster, input, epoch, to_index, group, format, all_groups, .. } = &options;
    let remedy = "repeat the command to finish the restore, with the same backup";
    if *all_groups {
        return until_signal(restore_all(&options, keys), remedy).await;
    }
    let work = async {
        let job = restore_job(&options, old_cluster(&options, keys).await?.as_ref(), input, group.as_deref());
        Ok(job.run(&keys.admin(&cluster.zk).await?.insecure(options.access.insecure)).await?)
    };
    let (restored, info) = until_signal(work, remedy).await?;
    let mut row = describe_restored(&restored, *epoch, &info);
    if let Some((index, Dropped { indexes, entries, commands, .. })) = to_index.zip(info.dropped.as_ref()) {
        row.extend([
            ("to_index", index.to_string().into()),
            ("dropped_indexes", format_indexes(indexes).into()),
            ("dropped_entries", (*entries).into()),
            ("dropped_commands", (*commands).into()),
        ]);
    }
    if format.json {
        row.push("changed", (!restored.was_complete).into());
        print(&row.json().to_string());
    } else if restored.was_complete {
        print(&format!("already restored; nothing changed: {}", row.text()));
    } else {
        print(&format!("restored: {}", row.text()));
        limits::report(&restored.limits, Snapshots::of(restored.snapshot_store.as_deref()));
        print(
            "If the nodes stay in their cluster, keep their data directories: they erase a deleted group by themselves. \
             A node that moves here from another cluster needs a new directory, so restore its other groups first.",
        );
    }
    if restored.snapshot_store.is_none() {
        warn_if_store_dropped(&info, restored.limits.state_bytes, format.json);
    }
    if restored.name != info.name {
        warn(&renamed_caveat(&restored), format.json, print);
    }
    for line in second_group_caveat(&restored, &options, &info).into_iter().chain(caveats(&info)) {
        warn(&line, format.json, print);
    }
    Ok(())
}

/// Returns the warning for a group that was restored under a new name. An embedded node learns at its start which
/// groups list it as a member, and is unready until it runs them all.
fn renamed_caveat(Restored { name, members, .. }: &Restored) -> String {
    format!(
        "Nodes {members:?} are members of the group {name}. From its next start, each of them that embeds the library, \
         such as bequest-sqlite, is unready and fails /health and /readyz until it runs that group too. If they should \
         not run it, delete it with `bequest group delete {name}`, and restore it with other --voters."
    )
}

async fn restore_all(options: &Restore, keys: &Keys) -> Result<()> {
    let Restore { cluster, input: dir, epoch, format, .. } = options;
    let names = directory::read_list(dir)?;
    let admin = keys.admin(&cluster.zk).await?.insecure(options.access.insecure);
    let old = old_cluster(options, keys).await?;
    let silent = SilentClusters::default();
    let job = |name: &str| {
        let job = restore_job(options, old.as_ref(), &directory::file(dir, name), None);
        with_silent_clusters(job, &silent)
    };
    // Check every group before restoring any. The operator must change flags to fix the errors below, and a repetition
    // with other flags would refuse the groups that were already restored.
    let mut obstacle = None;
    for name in &names {
        use RestoreError::{Admin, Epoch, TooLarge};
        let checked = check_restore(job(name), &admin).await;
        if let Err(BackupError::Restore(error @ (Epoch { .. } | TooLarge { .. } | Admin(_)))) = checked {
            obstacle = Some(format!("not attempted, because of group {name}: {error}"));
            break;
        }
    }
    let restore = async |name: &str| {
        if let Some(obstacle) = &obstacle {
            bail!("{obstacle}");
        }
        directory::verify(dir, name).await?;
        let (restored, info) = job(name).run(&admin).await?;
        // The warnings go to the log, because its lines name the group.
        if restored.snapshot_store.is_none() {
            warn_if_store_dropped(&info, restored.limits.state_bytes, true);
        }
        if let Some(line) = second_group_caveat(&restored, options, &info) {
            tracing::warn!("{line}");
        }
        log_caveats(&info);
        let mut row = describe_restored(&restored, *epoch, &info);
        row.push("changed", (!restored.was_complete).into());
        Ok(row)
    };
    all_groups::run(&names, "restored", format.json, restore).await?;
    if !format.json {
        print(
            "A node that moves here from another cluster needs a new data directory. `bequest doctor` checks \
             ZooKeeper's heap.",
        );
    }
    Ok(())
}

fn restore_job(options: &Restore, old: Option<&Admin>, input: &Path, group: Option<&str>) -> RestoreJob {
    let Restore { epoch, to_index, voters, snapshot_store, cap, .. } = options;
    let mut job = RestoreJob::new(input, *epoch)
        .compression(options.compression)
        .zk_bytes_per_second(cap.zk_bytes_per_second)
        .zk_transactions_per_second(cap.zk_transactions_per_second)
        .on_progress(log_progress());
    if let Some(old) = old {
        job = job.replaces(old);
    }
    if options.already_retired {
        job = job.already_retired();
    }
    if options.rehearsal {
        job = job.rehearsal();
    }
    if let Some(index) = to_index {
        job = job.up_to(*index);
    }
    if let Some(name) = group {
        job = job.name(name);
    }
    if !voters.is_empty() {
        job = job.members(&voters.concat());
    }
    if let Some(url) = snapshot_store {
        job = job.snapshot_store(url);
    }
    job
}

fn describe_restored(restored: &Restored, epoch: u64, info: &BackupInfo) -> Row {
    let mut row = Row(vec![
        ("name", restored.name.clone().into()),
        ("members", restored.members.clone().into()),
        ("epoch", epoch.into()),
        ("first_index", restored.first_index.to_string().into()),
        ("backup_index", info.index.to_string().into()),
        ("uuid", restored.uuid.to_string().into()),
        ("snapshot_store", restored.snapshot_store.clone().into()),
        ("compressed", restored.is_compressed.into()),
        ("copy", restored.is_copy.into()),
        ("retired", restored.retired.clone().into()),
    ]);
    row.extend(describe_import(info));
    row
}

fn warn_if_store_dropped(source: &BackupInfo, state_bytes: u64, is_json: bool) {
    let lowered = match source.limits.state_bytes {
        before if before > state_bytes => {
            format!(", so its state limit is {} instead of {}", format_size(state_bytes), format_size(before))
        }
        _ if source.snapshot_store.is_some() => String::new(),
        _ => return,
    };
    let line = format!(
        "Unlike its source, the group has no snapshot store{lowered}. `bequest group store URL` moves it to one."
    );
    warn(&line, is_json, print);
}

/// Returns the warning for a restore after which the backup's group may still serve.
fn second_group_caveat(restored: &Restored, options: &Restore, info: &BackupInfo) -> Option<String> {
    let name = &info.name;
    if let Some(address) = &restored.unreachable {
        return Some(format!(
            "THE OLD GROUP IS NOT RETIRED, because it could not be read. If it returns, repeat this command with \
             --replaces {address} before any node can reach it."
        ));
    }
    let is_unknown = info.address.is_none() && info.imported.is_none() && !options.already_retired;
    if !restored.is_copy && restored.retired.is_empty() && (is_unknown || options.replaces.is_some()) {
        return Some(format!(
            "No old group was retired. If the group {name} still exists anywhere, repeat this command with --replaces and its \
             ZooKeeper address."
        ));
    }
    if !restored.is_copy || options.rehearsal || restored.name != *name {
        return None;
    }
    Some(
        "THIS IS A COPY: the backup's group is in service or denies access, and was not retired. Its nodes refuse the copy. \
         To replace that group, repeat the command with --replaces and the old ZooKeeper address."
            .to_owned(),
    )
}

/// Connects to the cluster of --replaces.
async fn old_cluster(options: &Restore, keys: &Keys) -> Result<Option<Admin>> {
    let Some(zk) = &options.replaces else { return Ok(None) };
    Ok(Some(keys.admin(zk).await.context("cannot use --replaces")?))
}
