//! `bequest status`: describes a cluster's groups from ZooKeeper alone.

use std::process::ExitCode;

use anyhow::Result;
use bequest::admin::MemberInfo;
use bequest::monitor::{Inspection, SnapshotInfo, inspect, inspect_all};
use bequest::unstable::{DIVERGED_REMEDY, HELD_BACK_REMEDY, ONLY_COPIES_REMEDY, only_copies_run};
use serde_json::{Value, json};

use crate::group::api_name;
use crate::keys::Keys;
use crate::logging::print;
use crate::member;
use crate::options::Inspect;
use crate::output::Row;
use crate::survivor::check_release;

/// Prints all groups, and then fails if one cannot be read or has lost its last replica to a stop.
pub(crate) async fn status(Inspect { cluster, group, format }: Inspect, keys: &Keys) -> Result<ExitCode> {
    let admin = keys.admin(&cluster.zk).await?;
    let groups = match group {
        Some(name) => vec![(name.clone(), Ok(inspect(&admin, &name).await?))],
        None => inspect_all(&admin).await?,
    };
    let is_ok = groups.iter().all(|(_, found)| found.as_ref().is_ok_and(|found| !has_stopped(&found.members)));
    let reports = groups.into_iter().map(|(name, found)| match found {
        Ok(found) => Report::new(found),
        Err(error) => Report::of(Row(vec![("name", name.into()), ("error", error.to_string().into())])),
    });
    if format.json {
        print(&json!({ "groups": reports.map(|report| report.json()).collect::<Value>() }).to_string());
    } else {
        let lines = Vec::from_iter(reports.map(|report| report.lines())).join(&String::new());
        if lines.is_empty() {
            print("no groups");
        }
        lines.iter().for_each(|line| print(line));
    }
    Ok(if is_ok { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Whether a replica has stopped, and no other one is running.
fn has_stopped(members: &[MemberInfo]) -> bool {
    members.iter().any(|member| member.stopped().is_some()) && !members.iter().any(MemberInfo::is_running)
}

/// Says what is wrong with the replicas. The members' rows have the causes.
fn problems(found: &Inspection) -> Vec<String> {
    let members = || found.members.iter();
    let stopped: Vec<_> = members().filter(|member| member.stopped().is_some()).map(|member| member.node).collect();
    let mut problems = Vec::from_iter(members().filter_map(|member| Some(check_release(member).err()?.to_string())));
    problems.extend(found.group.retirement.iter().map(|cause| format!("the group is retired: {cause}")));
    if !stopped.is_empty() {
        let effect = match members().filter(|member| member.is_running() && !member.is_copy()).count() {
            0 if !members().any(MemberInfo::is_running) => "no replica is running, so no node could take over: ",
            0 | 1 => "no node could take over: ",
            _ => "",
        };
        problems.push(format!("{effect}nodes {stopped:?} have stopped"));
    }
    if only_copies_run(&found.members) {
        problems.push(format!("only copies are running, which never lead; {ONLY_COPIES_REMEDY}"));
    }
    problems.extend(found.failures.iter().map(|(node, cause)| format!("node {node} has failed: {cause}")));
    for (node, report) in members().filter_map(|member| Some((member.node, member.replica.as_ref()?))) {
        if let Some(cause) = &report.unready {
            problems.push(format!("node {node} {cause}"));
        }
        if let Some(cause) = &report.snapshot_problem {
            problems.push(format!("node {node} reports: {cause}"));
        }
    }
    if let Some(index) = found.diverged_index {
        problems.push(format!("replicas have diverged: first index={index}; {DIVERGED_REMEDY}"));
    }
    let behind = found.version_held_back_by();
    if let Some(version) = found.version()
        && !behind.is_empty()
    {
        problems.push(format!("nodes {behind:?} hold the group at version {version}; {HELD_BACK_REMEDY}"));
    }
    problems
}

struct Report {
    group: Row,
    members: Vec<Row>,
    wal: Option<Row>,
    snapshots: Vec<Row>,
    problems: Vec<String>,
}

impl Report {
    fn of(group: Row) -> Self {
        Self { group, members: Vec::new(), wal: None, snapshots: Vec::new(), problems: Vec::new() }
    }

    fn new(found: Inspection) -> Self {
        let leader = found.leader();
        let version = found.version();
        let problems = problems(&found);
        let Inspection { group, term, mut members, wal, snapshots, version_hold, kind, .. } = found;
        // A dead node keeps the ballot until another takes it, but must not be shown as the leader.
        for member in &mut members {
            if !member.is_running() {
                member.is_leader = false;
            }
        }
        let wal = Row(vec![
            ("last_index", wal.last_index.map(exact).into()),
            ("bytes", wal.bytes.into()),
            ("bytes_limit", group.limits.wal_bytes.into()),
            ("segments", wal.segments.into()),
            ("segments_limit", group.limits.wal_segments.into()),
            ("stored_bytes", wal.stored_bytes.into()),
        ]);
        let group = Row(vec![
            ("name", group.name.into()),
            ("leader", leader.into()),
            ("term", exact(term)),
            ("api", api_name(group.api.as_deref(), kind).into()),
            ("level", group.level.into()),
            ("state_bytes_limit", group.limits.state_bytes.into()),
            ("uuid", group.uuid.to_string().into()),
            ("snapshot_store", group.snapshot_store.into()),
            ("restoring", group.is_restoring.then_some(true).into()),
            ("retired", group.retirement.is_some().then_some(true).into()),
            ("version", version.into()),
            ("version_hold", version_hold.into()),
            ("compressed", group.is_compressed.into()),
        ]);
        let members = members.into_iter().map(member_row);
        let snapshots = snapshots.iter().map(snapshot);
        Self { group, members: members.collect(), wal: Some(wal), snapshots: snapshots.collect(), problems }
    }

    fn json(&self) -> Value {
        let mut group = self.group.json();
        if let Some(wal) = &self.wal {
            group["members"] = self.members.iter().map(Row::json).collect();
            group["wal"] = wal.json();
            group["snapshots"] = self.snapshots.iter().map(Row::json).collect();
            group["problems"] = self.problems.clone().into();
        }
        group
    }

    fn lines(&self) -> Vec<String> {
        let Some(wal) = &self.wal else { return vec![format!("group {}", self.group.text())] };
        let note = if self.group.json()["leader"].is_null() { " (no leader)" } else { "" };
        let mut lines = vec![format!("group {}{note}", self.group.text())];
        lines.extend(self.members.iter().map(|member| format!("  member   {}", member.text())));
        lines.push(format!("  wal      {}", wal.text()));
        lines.extend(self.snapshots.iter().map(|snapshot| format!("  snapshot {}", snapshot.text())));
        if self.snapshots.is_empty() {
            lines.push("  snapshot none".to_owned());
        }
        lines.extend(self.problems.iter().map(|problem| format!("  problem  {problem}")));
        lines
    }
}

fn member_row(member: MemberInfo) -> Row {
    let release = member.release.as_deref().unwrap_or("unknown").into();
    let mut row = member::row(member);
    row.push("release", release);
    row
}

fn snapshot(snapshot: &SnapshotInfo) -> Row {
    let mut row = Row(vec![
        ("index", exact(snapshot.index)),
        ("term", exact(snapshot.term)),
        ("bytes", snapshot.bytes.into()),
        ("chunks", snapshot.chunks.into()),
        ("stored_bytes", snapshot.stored_bytes.into()),
    ]);
    if let Some(store) = snapshot.store {
        row.extend([
            ("state_index", exact(store.snapshot_index)),
            ("state_bytes", store.snapshot_bytes.into()),
            ("log_bytes", store.log_bytes.into()),
            ("objects", store.objects.into()),
            ("objects_bytes", store.total_bytes.into()),
        ]);
    }
    row
}

/// Terms and indexes are strings, because after a restore they exceed what many JSON parsers hold exactly.
fn exact(number: u64) -> Value {
    number.to_string().into()
}
