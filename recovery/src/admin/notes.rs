//! Reads a group's [`Notes`], and changes the operator's part of them.

use super::error::AdminError;
use super::transport::{get, transact, Transport};
use super::view::{read, GroupView, ATTEMPTS_MAX};
use crate::format::notes::Notes;
use crate::zk::keeper::Op;

/// Returns notes that are at least as recent as `view`.
///
/// # Errors
/// If they are corrupt, or ZooKeeper refuses or does not answer.
pub async fn notes(zk: &impl Transport, view: &GroupView) -> Result<Notes, AdminError> {
    Ok(with_version(zk, view).await?.0)
}

async fn with_version(zk: &impl Transport, view: &GroupView) -> Result<(Notes, Option<i32>), AdminError> {
    let path = view.paths().notes();
    let Some((bytes, stat)) = get(zk, &path).await? else { return Ok(Default::default()) };
    let notes = Notes::decode_for(&bytes, view.uuid).map_err(|error| AdminError::Record { path, error })?;
    Ok((notes, Some(stat.version)))
}

/// Sets the version above which the group must not rise. Returns whether that was another one before.
///
/// # Errors
/// If the version is 0, the group or its notes cannot be read, or ZooKeeper refuses or does not answer.
pub async fn hold_version(zk: &impl Transport, name: &str, hold: Option<u32>) -> Result<bool, AdminError> {
    if hold == Some(0) {
        return Err(AdminError::Limit { what: "version", given: 0, min: 1, max: u32::MAX.into() });
    }
    update(zk, name, |_, notes| {
        notes.version_hold = hold;
        Ok(())
    })
    .await
}

/// Chooses the state of a member as the right one of a divergence. Returns whether that changed anything.
///
/// # Errors
/// If the node is no member, the group or its notes cannot be read, or ZooKeeper refuses or does not answer.
pub async fn accept_state(zk: &impl Transport, name: &str, node: u64) -> Result<bool, AdminError> {
    update(zk, name, |view, notes| {
        notes.accept(node);
        let members = view.members().to_vec();
        members.contains(&node).then_some(()).ok_or(AdminError::NotAMember { node, members })
    })
    .await
}

async fn update(
    zk: &impl Transport,
    name: &str,
    change: impl Fn(&GroupView, &mut Notes) -> Result<(), AdminError>,
) -> Result<bool, AdminError> {
    for attempt in 0..ATTEMPTS_MAX {
        let view = read(zk, name).await?;
        view.require_usable()?;
        let (mut notes, version) = with_version(zk, &view).await?;
        let before = notes.clone();
        change(&view, &mut notes)?;
        if notes == before {
            return Ok(attempt > 0);
        }
        let path = view.paths().notes();
        let data = notes.encode_for(view.uuid);
        let write = match version {
            Some(version) => Op::Set { path, data, version },
            None => Op::Create { path, data, ephemeral: false },
        };
        // The ballot changes if the group is deleted. One that is re-created by hand may reach the same versions.
        let mut ops = vec![view.check_ballot(), write];
        ops.extend(view.has_anchor.then(|| view.check_anchor()));
        if transact(zk, &ops).await?.is_ok() {
            return Ok(true);
        }
    }
    Err(AdminError::Conflict { name: name.to_owned() })
}
