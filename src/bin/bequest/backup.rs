//! `bequest backup`, `bequest entries` and `bequest restore`.

mod directory;
mod entries;
mod import;

use std::future::Future;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bequest::backup::{
    self, BackupError, BackupInfo, BackupJob, Dropped, ImportJob, Imported, Progress, RescueJob, Rescued, RestoreError,
    RestoreJob, Restored, Stage, format_indexes,
};
use bequest::unstable::{check_restore, with_likely_limits};
use serde_json::Value;

use crate::group::api_name;
use crate::keys::Keys;
use crate::limits::Snapshots;
use crate::logging::{print, print_to_stderr};
use crate::options::{Backup, LimitOptions, Restore, format_size};
use crate::output::Row;
use crate::{all_groups, limits, signals};
pub(crate) use entries::entries;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn backup(options: Backup, keys: &Keys) -> Result<()> {
    let Backup {
        cluster,
        group,
        output,
        verify,
        format,
        data_dir,
        limits,
        import,
        all_groups,
        accept_lost_end,
        overwrite,
    } = &options;
    if *all_groups {
        return until_signal(backup_all(&options, keys), "some groups were not reached, so repeat the command").await;
    }
    let print = if output.as_deref().is_some_and(is_stdout) { print_to_stderr } else { print };
    let work = async {
        match (verify, data_dir, cluster, output.clone()) {
            (Some(input), ..) => Ok(("backup is intact", backup::verify(input).await?)),
            (_, Some(dir), _, Some(output)) => Ok(("rescued", rescue(dir, group, output, limits, *overwrite).await?)),
            (.., Some(output)) if !import.from_etcd.is_empty() => {
                let job = ImportJob::new(import::connect(&options).await?, output).name(group).overwrite(*overwrite);
                Ok(("imported", job.on_progress(log_progress()).run().await?))
            }
            (_, _, Some(cluster), Some(output)) => {
                let admin = keys.admin(&cluster.zk).await?;
                let job = BackupJob::new(group, output).accept_lost_end(*accept_lost_end).overwrite(*overwrite);
                Ok(("backed up", job.on_progress(log_progress()).run(&admin).await?))
            }
            _ => bail!("pass --output with --zk, --data-dir or --from-etcd, or pass --verify"),
        }
    };
    let (outcome, info) = until_signal(work, "no backup was written").await?;
    let row = describe(&info);
    print(&if format.json { row.json().to_string() } else { format!("{outcome}: {}", row.text()) });
    for line in caveats(&info) {
        warn(&line, format.json, print);
    }
    Ok(())
}

async fn backup_all(Backup { cluster, output, verify, format, overwrite, .. }: &Backup, keys: &Keys) -> Result<()> {
    if let Some(dir) = verify {
        let verify = async |name: &str| {
            let info = directory::verify(dir, name).await?;
            log_caveats(&info);
            Ok(describe(&info))
        };
        return all_groups::run(&directory::read_list(dir)?, "verified", format.json, verify).await;
    }
    let (Some(cluster), Some(dir)) = (cluster, output) else { bail!("pass --output with --zk, or pass --verify") };
    let admin = keys.admin(&cluster.zk).await?;
    let mut names = all_groups::names(&admin).await?;
    let lost = if *overwrite { Vec::new() } else { directory::lost_groups(dir, &names, &admin).await? };
    names.extend_from_slice(&lost);
    directory::write_list(dir, &names)?;
    let save = async |name: &str| {
        if lost.iter().any(|lost| lost == name) {
            bail!(
                "the cluster lacks this group and has not deleted it, so its backup is kept: path={}; restore the \
                 group, or move the file away",
                directory::file(dir, name).display()
            );
        }
        let job = BackupJob::new(name, directory::file(dir, name)).overwrite(*overwrite).on_progress(log_progress());
        let info = job.run(&admin).await?;
        log_caveats(&info);
        Ok(describe(&info))
    };
    all_groups::run(&names, "backed up", format.json, save).await
}

/// Returns whether `path` is standard output. It may have any name, such as that of a link, so the files are compared.
fn is_stdout(path: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    identity(path) == identity(Path::new("/dev/stdout")) && (identity(path).is_some() || path.starts_with("/dev"))
}

async fn rescue(
    dir: &Path,
    group: &str,
    output: PathBuf,
    limits: &LimitOptions,
    overwrite: bool,
) -> Result<BackupInfo> {
    let given = limits::choose(limits, bequest::limits::default_limits(), Snapshots::InZooKeeper)?;
    tracing::info!(dir = %dir.display(), "copying the data directory");
    let job = RescueJob::open(dir, group, output).await?.overwrite(overwrite).on_progress(log_progress());
    // The group may have had a lower state limit than its heap allowed.
    let job = if limits.state_bytes.is_some() { job.limits(given) } else { with_likely_limits(job, given) };
    Ok(match job.api() {
        None => job.run_key_value().await?,
        Some(bequest::etcd::API) => bequest::etcd::rescue(job).await?,
        Some(api) => bail!("group has a state machine that this program lacks: api={api}; use the library's RescueJob"),
    })
}

pub(crate) async fn restore(options: Restore, keys: &Keys) -> Result<()> {
    let Restore { cluster, input, epoch, to_index, group, format, all_groups, .. } = &options;
    let remedy = "repeat the command to finish the restore, with the same backup";
    if *all_groups {
        return until_signal(restore_all(&options, keys), remedy).await;
    }
    let job = restore_job(&options, input, group.as_deref());
    let work = async { Ok(job.run(&keys.admin(&cluster.zk).await?.insecure(options.access.insecure)).await?) };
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
             A node that moves here from another cluster needs a new directory, so restore its other groups first. \
             Never serve the source group again.",
        );
    }
    if restored.snapshot_store.is_none() {
        warn_if_store_dropped(&info, restored.limits.state_bytes, format.json);
    }
    if restored.name != info.name {
        warn(&renamed_caveat(&restored), format.json, print);
    }
    for line in caveats(&info) {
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
    // Check every group before restoring any. The operator must change flags to fix the errors below, and a repetition
    // with other flags would refuse the groups that were already restored.
    let mut obstacle = None;
    for name in &names {
        use RestoreError::{Admin, Epoch, TooLarge};
        let checked = check_restore(restore_job(options, &directory::file(dir, name), None), &admin).await;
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
        let (restored, info) = restore_job(options, &directory::file(dir, name), None).run(&admin).await?;
        // The warnings go to the log, because its lines name the group.
        if restored.snapshot_store.is_none() {
            warn_if_store_dropped(&info, restored.limits.state_bytes, true);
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
             ZooKeeper's heap. Never serve the source groups again.",
        );
    }
    Ok(())
}

fn restore_job(options: &Restore, input: &Path, group: Option<&str>) -> RestoreJob {
    let Restore { epoch, to_index, voters, snapshot_store, cap, .. } = options;
    let mut job = RestoreJob::new(input, *epoch)
        .compression(options.compression)
        .zk_bytes_per_second(cap.zk_bytes_per_second)
        .zk_transactions_per_second(cap.zk_transactions_per_second)
        .on_progress(log_progress());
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
    ]);
    row.extend(describe_import(info));
    row
}

/// Describes a backup. Indexes and terms are strings, because a JSON number above 2^53 loses digits in many parsers.
fn describe(info: &BackupInfo) -> Row {
    let mut row = Row(vec![
        ("name", info.name.clone().into()),
        ("api", api_name(info.api.as_deref(), info.kind).into()),
        ("members", info.members.clone().into()),
        ("term", info.term.to_string().into()),
        ("index", info.index.to_string().into()),
        ("epoch", info.epoch.into()),
        ("bytes", info.bytes.into()),
        ("uuid", info.uuid.to_string().into()),
        ("snapshot_store", info.snapshot_store.clone().into()),
        ("rescued_from_node", info.rescued.map(|rescued| rescued.node).into()),
        ("committed_index", info.rescued.map_or(Value::Null, |rescued| rescued.committed_index.to_string().into())),
        ("version_hold", info.version_hold.into()),
        ("diverged_index", info.diverged_index.map(|index| index.to_string()).into()),
        ("in_doubt", info.is_in_doubt.into()),
    ]);
    row.extend(describe_import(info));
    row
}

/// Returns the additional fields of a backup that was imported from etcd.
fn describe_import(info: &BackupInfo) -> Vec<(&'static str, Value)> {
    let Some(Imported { revision, keys, leases, .. }) = info.imported else { return Vec::new() };
    vec![("revision", revision.to_string().into()), ("keys", keys.into()), ("leases", leases.into())]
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

/// Returns what the backup lacks, in a line for each thing.
fn caveats(info: &BackupInfo) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(index) = info.diverged_index {
        lines.push(format!(
            "THE STATE MAY BE WRONG: the replicas had diverged at index {index}. A group that is restored from this \
             backup reports that until you check its state and run `bequest group accept ID`."
        ));
    }
    if info.is_in_doubt {
        lines.push(
            "THE STATE MAY BE CORRUPT: it stems from a node whose state was reported as corrupt. Check its data, and \
             keep the earlier backups until then. A group that is restored from this backup stays in doubt \
             until you run `bequest group accept ID`."
                .to_owned(),
        );
    }
    if info.has_lost_end {
        lines.push(format!(
            "ACKNOWLEDGED WRITES MAY BE MISSING: ZooKeeper has lost every write after index {}. If a node has kept its \
             disk, `bequest backup --data-dir` may rescue them.",
            info.index
        ));
    }
    lines.extend(rescue_caveats(info));
    if let Some(imported) = info.imported {
        lines.extend(import::caveats(imported));
    }
    if let Some(line) = info.dropped.as_ref().and_then(dropped_caveat) {
        lines.push(line);
    }
    lines
}

fn log_caveats(info: &BackupInfo) {
    for line in caveats(info) {
        tracing::warn!("{line}");
    }
}

fn dropped_caveat(Dropped { indexes, commands, .. }: &Dropped) -> Option<String> {
    if *commands == 0 {
        return None;
    }
    let first = indexes.first()?.start();
    Some(format!(
        "COMMANDS WERE DROPPED: {commands}, from index {first} on. Any that a replica had applied may have been \
         acknowledged. Keep the backup: `bequest entries --input FILE --from {first}` lists them."
    ))
}

fn rescue_caveats(BackupInfo { index, rescued, limits, .. }: &BackupInfo) -> Vec<String> {
    let Some(Rescued { node, committed_index, .. }) = *rescued else { return Vec::new() };
    let mut lines = vec![format!(
        "ACKNOWLEDGED WRITES MAY BE MISSING: every write after index {index}. This backup holds only what node {node} \
         had stored. A follower lacks what it had not received, and after a power failure any node lacks what it had \
         not synced. If other nodes survive, use the rescue with the highest term, then index."
    )];
    if committed_index < *index {
        lines.push(format!(
            "Indexes {} to {index} are included, but node {node} did not know them to be committed: they may hold \
             writes that were never acknowledged.",
            committed_index + 1
        ));
    }
    lines.push(format!(
        "A data directory does not store the members. The backup has the member {node}, which `bequest restore \
         --voters` overrides, and the limits {}.",
        limits::as_flags(limits)
    ));
    lines
}

/// Prints a warning. If the output is JSON, logs the warning instead, so that the output stays parseable.
fn warn(line: &str, is_json: bool, print: fn(&str)) {
    if is_json {
        tracing::warn!("{line}");
    } else {
        print(line);
    }
}

/// Runs `work` until it ends or a signal arrives. A signal becomes an error instead of killing the process, so that
/// destructors delete the temporary files.
async fn until_signal<T>(work: impl Future<Output = Result<T>>, consequence: &str) -> Result<T> {
    let signal = signals::interruption()?;
    tokio::select! {
        result = Box::pin(work) => result,
        () = signal => None.with_context(|| format!("interrupted; {consequence}")),
    }
}

/// Logs the start of each stage, and then a line per second.
fn log_progress() -> impl FnMut(Progress) + Send + 'static {
    let mut last: Option<(Stage, Instant)> = None;
    move |Progress { stage, bytes, total_bytes, .. }| {
        if last.is_some_and(|(logged, at)| logged == stage && at.elapsed() < PROGRESS_INTERVAL) {
            return;
        }
        last = Some((stage, Instant::now()));
        let action = match stage {
            Stage::Verifying => "verifying the backup",
            Stage::Uploading => "uploading the backup",
            Stage::Downloading => "downloading etcd's snapshot",
            _ => "writing the backup",
        };
        let percent = total_bytes.map(|total| bytes * 100 / total.max(1));
        tracing::info!(bytes, total_bytes, percent, "{action}");
    }
}
