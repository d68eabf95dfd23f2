//! `bequest backup`, and what `bequest entries`, `bequest restore` and `bequest move` share with it.

mod directory;
mod entries;
mod import;
mod moving;
mod restore;

use std::future::Future;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bequest::backup::{self, BackupInfo, BackupJob, Dropped, ImportJob, Imported, Progress, RescueJob, Rescued, Stage};
use bequest::unstable::with_likely_limits;
use serde_json::Value;

use crate::group::api_name;
use crate::keys::Keys;
use crate::limits::Snapshots;
use crate::logging::{print, print_to_stderr};
use crate::options::{Backup, LimitOptions};
use crate::output::Row;
use crate::{all_groups, limits, signals};
pub(crate) use entries::entries;
pub(crate) use moving::move_group;
pub(crate) use restore::restore;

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
    if !import.live && info.imported.is_some_and(|imported| imported.has_missed_writes || imported.may_miss_revisions) {
        bail!(
            "the file is written, but a move needs every write of etcd; stop its clients and repeat the command, or pass --live"
        );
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

/// Returns what the backup lacks, in a line for each thing.
fn caveats(info: &BackupInfo) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(cause) = &info.retirement {
        lines.push(format!("THE GROUP IS RETIRED, so this backup may lack later writes: {cause}."));
    }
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
