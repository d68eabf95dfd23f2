//! Checks who owns a store in a directory. The doctor's own access says nothing if the nodes run as another user.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bequest_recovery::record::Uuid;

use super::report::{Check, Finding};
use crate::ops::store_admin::is_root_only;

/// The directories from a group's down to an object: group, ballot and upload.
const DEPTH: usize = 3;

/// Returns a warning if the nodes' user probably lacks access to the store, or to one of the group's files in it.
///
/// A store that only root may write to is not reported while a node runs, because that node reports its own access.
pub(super) fn check(check: &Check, directory: &Path, group: Uuid, has_live_node: bool) -> Option<Finding> {
    let store = fs::metadata(directory).ok()?;
    let shown = directory.display();
    if is_root_only(&store) {
        let remedy = format!("unless the nodes run as root, run `chown -R USER` with their user on {shown}");
        return (!has_live_node).then(|| check.warning(format!("only root may write to {shown}"), remedy));
    }
    let (path, found) = find_foreign(&store, directory.join(group.to_string()), DEPTH)?;
    let describe = |of: &Metadata| format!("uid={} gid={} mode={:o}", of.uid(), of.gid(), of.mode() & 0o7777);
    let path = path.display();
    let store = describe(&store);
    let found = describe(&found);
    let message = format!("the users of the store ({store}) lack access to {path} ({found})");
    Some(check.warning(message, format!("run `chown -R USER` with the nodes' user, and `chmod -R u+rwX`, on {shown}")))
}

/// Returns the first file or directory, from `path` down to `depth` levels below it, that the store's users cannot use.
fn find_foreign(store: &Metadata, path: PathBuf, depth: usize) -> Option<(PathBuf, Metadata)> {
    let found = fs::metadata(&path).ok()?;
    let rights = if found.is_dir() { 0o7 } else { 0o4 };
    let allows = |shift: u32| found.mode() >> shift & rights == rights;
    // A store that root owns does not show which user the nodes have.
    let is_own = found.uid() != 0 && (store.uid() == 0 || store.uid() == found.uid());
    let allows_owner = is_own && allows(6);
    let allows_group = found.gid() == store.gid() && allows(3);
    let allows_others = allows(0);
    if !(allows_owner || allows_group || allows_others) {
        return Some((path, found));
    }
    let depth = depth.checked_sub(1)?;
    fs::read_dir(path).ok()?.flatten().find_map(|entry| find_foreign(store, entry.path(), depth))
}
