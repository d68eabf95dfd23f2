//! Reads a group's [`Notes`], and changes the operator's part of them.

use super::error::AdminError;
use super::transport::{Transport, get, transact};
use super::view::{ATTEMPTS_MAX, GroupView, read};
use crate::format::notes::Notes;
use crate::format::priority::PRIORITY_OF_COPY;
use crate::zk::keeper::Op;

/// Returns notes that are at least as recent as `view`.
///
/// # Errors
/// If they are corrupt, or ZooKeeper refuses or does not answer.
pub async fn notes(zk: &impl Transport, view: &GroupView) -> Result<Notes, AdminError> {
    let (notes, _) = with_version(zk, view).await?;
    Ok(notes)
}

/// Returns the notes and the version of their znode, which is `None` if the znode does not exist.
async fn with_version(zk: &impl Transport, view: &GroupView) -> Result<(Notes, Option<i32>), AdminError> {
    let path = view.paths().notes();
    let Some((bytes, stat)) = get(zk, &path).await? else { return Ok(Default::default()) };
    let notes = Notes::decode_for(&bytes, view.uuid).map_err(|error| AdminError::Record { path, error })?;
    Ok((notes, Some(stat.version)))
}

/// Sets the version above which the group must not rise. Returns whether the call changed the hold.
///
/// # Errors
/// If the version is 0, the group or its notes cannot be read, or ZooKeeper refuses or does not answer.
pub async fn hold_version(zk: &impl Transport, name: &str, hold: Option<u32>) -> Result<bool, AdminError> {
    check_hold(hold)?;
    update(zk, name, |_, notes| {
        notes.version_hold = hold;
        Ok(())
    })
    .await
}

pub(super) fn check_hold(hold: Option<u32>) -> Result<(), AdminError> {
    if hold == Some(0) {
        return Err(AdminError::Limit { what: "version", given: 0, min: 1, max: u32::MAX.into() });
    }
    Ok(())
}

/// Chooses the state of a member in a divergence, and ends any doubt about it. Returns whether that changed anything.
///
/// # Errors
/// If the node is no member or is getting a new state, only copies have that state, the group or its notes cannot be
/// read, or ZooKeeper refuses or does not answer.
pub async fn accept_state(zk: &impl Transport, name: &str, node: u64) -> Result<bool, AdminError> {
    update(zk, name, |view, notes| {
        if !view.members().contains(&node) {
            return Err(AdminError::NotAMember { node, members: view.members().to_vec() });
        }
        if !notes.accept(node) {
            return Err(AdminError::StateIsBeingReplaced { node });
        }
        let could_lead = |member: &u64| notes.may_lead(*member) && view.ballot.priority(*member) != PRIORITY_OF_COPY;
        if !view.members().iter().any(could_lead) {
            return Err(AdminError::StateOfCopy { node });
        }
        Ok(())
    })
    .await
}

/// Applies `change` to the notes by compare-and-set. Returns `false` if the first read shows that it changes nothing.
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
        // The ballot changes if the group is deleted. A group that is re-created by hand may reach the same versions,
        // so the anchor is checked too.
        let mut ops = vec![view.check_ballot(), write];
        if view.has_anchor {
            ops.push(view.check_anchor());
        }
        if transact(zk, &ops).await?.is_ok() {
            return Ok(true);
        }
    }
    Err(AdminError::Conflict { name: name.to_owned() })
}
