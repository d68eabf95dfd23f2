//! Ownership and permissions in a shared directory, to which nodes and commands write as different users.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use crate::store::client::error::Fault;

const STICKY: u32 = 0o1000;

/// Gives the file or directory at `path`, which is open as `entry`, to those with whom its parent is shared.
///
/// The right to write shows that. So does a group's right to read what others cannot. A parent that everybody can only
/// read is the usual result of `mkdir`, and shares nothing.
///
/// Only root can change an owner, and some file systems have none, so a refusal is not an error. A node reports it if
/// it lacks access.
pub(super) fn inherit(entry: &File, path: &Path) -> io::Result<()> {
    let own = entry.metadata()?;
    let parent = fs::metadata(path.parent().unwrap_or(path))?;
    // Root must not give away what a symbolic link leads to.
    let named = fs::symlink_metadata(path)?;
    if (named.dev(), named.ino()) != (own.dev(), own.ino()) {
        return Ok(());
    }
    let group_writes = parent.mode() & 0o020 != 0 && parent.mode() & STICKY == 0;
    let only_group_reads = parent.mode() & 0o044 == 0o040;
    let is_shared = group_writes || only_group_reads;
    let is_public = parent.mode() & 0o002 != 0 && parent.mode() & STICKY == 0;
    let mut has_group = own.gid() == parent.gid();
    if own.uid() == 0 && parent.uid() != 0 {
        let is_given_away = fchown(entry, Some(parent.uid()), Some(parent.gid())).is_ok();
        if is_given_away {
            has_group = true;
        }
    }
    if is_shared && !has_group {
        has_group = fchown(entry, None, Some(parent.gid())).is_ok();
    }
    let rights = if own.is_dir() { 0o7 } else { 0o4 };
    let shared_rights = if group_writes { rights } else { rights & 0o5 };
    let group_rights = if is_shared && has_group { shared_rights << 3 } else { 0 };
    let public_rights = if is_public { rights } else { 0 };
    let wanted = group_rights | public_rights;
    if own.mode() & wanted != wanted {
        // The new mode omits the setgid bit, which the systemd unit may not set.
        let _ = entry.set_permissions(Permissions::from_mode(own.mode() & 0o777 | wanted));
    }
    Ok(())
}

/// Describes a failed operation on `path`, with its remedy.
pub(super) fn failed<'a>(action: &'a str, path: &'a Path) -> impl FnOnce(io::Error) -> Fault + 'a {
    move |error| {
        let text = format!("cannot {action} {}: {error}", path.display());
        Fault::Other(match error.kind() {
            ErrorKind::ReadOnlyFilesystem => format!(
                "{text}; mount the store for writing; under systemd, restart the node once the directory exists and \
                 is in the unit's ReadWritePaths"
            ),
            ErrorKind::PermissionDenied => format!(
                "{text}{}; the store must belong to the nodes' user: run `chown -R USER` on its directory. \
                 Any other user must be in the nodes' group, and the store needs `chmod -R g+rX,o=`",
                owner(path).unwrap_or_default()
            ),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                return Fault::NoSpace(format!("{text}; free space in the store"));
            }
            _ => return Fault::Unreachable(text),
        })
    }
}

/// Describes the closest part of `path` that this process can see.
fn owner(path: &Path) -> Option<String> {
    let (path, found) = path.ancestors().find_map(|path| Some((path, fs::metadata(path).ok()?)))?;
    Some(format!(
        ", and {} has uid={} gid={} mode={:o}",
        path.display(),
        found.uid(),
        found.gid(),
        found.mode() & 0o7777
    ))
}
