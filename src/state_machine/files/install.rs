//! Atomically puts a received copy in the place of a state.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bequest_storage::SyncingWriter;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::{COPY_NAME, FILE, Result, STAGING_NAME, failed, sync, walk};

/// Replaces `target` with `copy`, which must be synced. Whatever is left at `copy` afterwards is garbage.
pub(super) fn install(copy: &Path, target: &Path) -> Result<()> {
    // Collecting the components removes a trailing slash, which would hide a link.
    let mut target: PathBuf = std::path::absolute(target)?.components().collect();
    if target.is_symlink() {
        target = target.canonicalize().map_err(failed("follow the symbolic link", &target))?;
    }
    if target.is_dir() {
        // The walk fails at a symbolic link.
        if let Err(error) = walk(&target, "", &mut |_, _, _| Ok(())) {
            tracing::warn!(%error, "a restore replaces the links inside a state with files; link the whole state instead");
        }
    }
    match replace(copy, &target) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => replace_across_devices(copy, &target),
        moved => moved.map_err(failed("move a received snapshot to", &target)),
    }?;
    target.parent().map_or(Ok(()), sync)
}

fn replace(copy: &Path, target: &Path) -> io::Result<()> {
    // A plain rename can only replace a file with a file.
    match target.exists() && (target.is_dir() || copy.is_dir()) {
        true => Ok(renameat_with(CWD, copy, CWD, target, RenameFlags::EXCHANGE)?),
        false => fs::rename(copy, target),
    }
}

/// Copies `copy` to a directory beside `target`, and replaces `target` from there. That directory's name is fixed, so
/// the next restore deletes what a crash leaves.
fn replace_across_devices(copy: &Path, target: &Path) -> Result<()> {
    let mut dir = target.to_owned();
    dir.as_mut_os_string().push(format!(".{STAGING_NAME}"));
    drop(fs::remove_dir_all(&dir));
    fs::create_dir(&dir).map_err(failed("create", &dir))?;
    let beside = dir.join(COPY_NAME);
    let moved = walk(copy, COPY_NAME, &mut |from, name, kind| {
        let to = dir.join(name);
        let written = if kind == FILE { copy_file(from, &to) } else { fs::create_dir(&to) };
        written.map_err(failed("write", &to))
    })
    .and_then(|()| walk(&beside, "", &mut |path, _, _| sync(path)))
    .and_then(|()| replace(&beside, target).map_err(failed("move a received snapshot to", target)))
    .and_then(|()| target.parent().map_or(Ok(()), sync));
    drop(fs::remove_dir_all(&dir));
    moved
}

fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let from = File::open(from)?;
    let to = File::create_new(to)?;
    to.set_permissions(from.metadata()?.permissions())?;
    SyncingWriter::new(to).copy_from(from).map(drop)
}
