//! The backup of all groups: a directory with an ordinary backup of each, and a list of their names.
//!
//! The list is written first. A restore therefore notices a missing file, and ignores that of a deleted group.
//! A group therefore leaves the list only if it is known to be deleted, or has no file.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io::{Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bequest::admin::{Admin, AdminError};
use bequest::backup::BackupInfo;
use bequest_recovery::path::valid_group_name;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

const LIST: &str = "groups.json";
const FORMAT: u32 = 1;
/// Room for 250,000 of the longest names, which is more than ZooKeeper can list.
const LIST_BYTES_MAX: usize = 16 << 20;

#[derive(Serialize, Deserialize)]
struct List {
    format: u32,
    groups: Vec<String>,
}

/// Returns the groups that `dir` lists and has a file of, but that the cluster neither has nor has deleted. ZooKeeper may
/// have lost them. `existing` names the cluster's groups.
///
/// # Errors
/// If the list cannot be read, or the cluster knows none of its groups.
pub(super) async fn lost_groups(dir: &Path, existing: &[String], admin: &Admin) -> Result<Vec<String>> {
    const REMEDY: &str = "choose another directory, or replace its list and files with --overwrite";
    if !dir.join(LIST).exists() {
        return Ok(Vec::new());
    }
    let mut listed = read_list(dir).with_context(|| format!("the directory is kept; {REMEDY}"))?;
    listed.retain(|name| !matches!(file(dir, name).try_exists(), Ok(false)));
    let existing = BTreeSet::from_iter(existing);
    let mut lost = Vec::new();
    for name in listed.iter().filter(|name| !existing.contains(name)) {
        match admin.group(name).await {
            Ok(_) => {}
            Err(AdminError::NoSuchGroup { .. }) => lost.push(name.clone()),
            Err(error) => return Err(error.into()),
        }
    }
    ensure!(
        lost.is_empty() || lost.len() < listed.len(),
        "the directory is kept, because this cluster knows none of its groups: path={} first={}; {REMEDY}",
        dir.display(),
        lost[0]
    );
    Ok(lost)
}

/// Creates `dir` if its parent exists, and durably replaces its list.
pub(super) fn write_list(dir: &Path, groups: &[String]) -> Result<()> {
    let write = || -> Result<()> {
        if !dir.is_dir() {
            DirBuilder::new().mode(0o700).create(dir)?;
            File::open(dir.join(".."))?.sync_all()?;
        }
        let mut file = NamedTempFile::with_prefix_in(".bequest-backup-", dir)?;
        writeln!(file, "{}", serde_json::to_string(&List { format: FORMAT, groups: groups.to_vec() })?)?;
        file.as_file().sync_all()?;
        file.persist(dir.join(LIST))?;
        Ok(File::open(dir)?.sync_all()?)
    };
    write().with_context(|| format!("--all-groups needs a writable directory: path={}", dir.display()))
}

pub(super) fn read_list(dir: &Path) -> Result<Vec<String>> {
    let path = dir.join(LIST);
    let read = || {
        let mut text = Vec::new();
        File::open(&path)?.take(LIST_BYTES_MAX as u64 + 1).read_to_end(&mut text)?;
        ensure!(text.len() <= LIST_BYTES_MAX, "the list is too large: limit={LIST_BYTES_MAX} bytes");
        let List { format, groups } = serde_json::from_slice(&text)?;
        ensure!(format == FORMAT, "unknown format={format}, expected {FORMAT}; use a newer release");
        ensure!(!groups.is_empty(), "it lists no group");
        for name in &groups {
            ensure!(valid_group_name(name), "bad group name: name={name:?}");
        }
        Ok(groups)
    };
    read().with_context(|| format!("expected a directory from `bequest backup --all-groups`: path={}", path.display()))
}

pub(super) fn file(dir: &Path, group: &str) -> PathBuf {
    dir.join(format!("{group}.backup"))
}

/// Checks that a group's file is intact, and is not that of another group.
pub(super) async fn verify(dir: &Path, group: &str) -> Result<BackupInfo> {
    let path = file(dir, group);
    let info = bequest::backup::verify(&path).await?;
    ensure!(
        info.name == group,
        "backup is of another group: path={} found={}; replace it with a backup of {group}",
        path.display(),
        info.name
    );
    Ok(info)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blanks_count_towards_the_limit_on_the_list() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let list = r#"{"format":1,"groups":["a"]}"#;
        let read = |bytes: usize| {
            std::fs::write(dir.path().join(LIST), " ".repeat(bytes - list.len()) + list)?;
            read_list(dir.path())
        };
        assert_eq!(read(LIST_BYTES_MAX)?, ["a"]);
        let error = read(LIST_BYTES_MAX + 1).expect_err("too large");
        assert!(format!("{error:#}").contains("limit=16777216"), "{error:#}");
        Ok(())
    }
}
