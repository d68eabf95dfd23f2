//! Which changes are allowed, and what they do to a configuration.

use super::error::AdminError;
use super::view::GroupView;
use crate::format::configuration::{MEMBERS_MAX, STATE_BYTES_MAX, is_node_id};
use crate::format::history::Cause;
use crate::format::priority::{self, Priorities};
use crate::format::record::{Ballot, Limits, Uuid};
use crate::store::Location;

// A smaller WAL would leave no room between one snapshot and the next.
const WAL_BYTES_MIN: u64 = 64 << 10;
const WAL_SEGMENTS_MIN: u64 = 100;
/// Far more than any ZooKeeper holds in memory.
const LIMIT_MAX: u64 = 1 << 40;
/// The leader lists all of a group's objects at once. At this size there are about half a million.
const STORE_STATE_BYTES_MAX: u64 = 1 << 40;
/// Bounds the size of the ballot. A node that misses more deletions of one name keeps its data and refuses to join.
const TOMBSTONES_MAX: usize = 16;

/// A change of a group's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Gives a group at level 1 its configuration. Every other change does that too.
    Upgrade,
    /// Like `Upgrade`, whatever releases the members run. A joining node makes this change, and can take over from them.
    UpgradeToJoin,
    /// Adds a member.
    Add(u64),
    /// Adds a member with this priority. An existing member gets that priority.
    AddWithPriority(u64, u32),
    /// Sets the priority of a member.
    SetPriority(u64, u32),
    /// Removes a member.
    Remove(u64),
    /// Replaces the limits.
    SetLimits(Limits),
    /// Gives the group a snapshot store, unless it has a different one.
    MoveToStore(Location),
    /// Deletes the group, if it has this uuid.
    Delete(Uuid),
    /// Lets the group compress its segments and chunks.
    Compress,
    /// Keeps every node from serving the group, if it has this uuid.
    Retire(Uuid, Box<Cause>),
    /// Ends the retirement of the group, if it has this uuid.
    Reinstate(Uuid),
    /// Records that the group with this uuid is no longer a copy, because its source has been retired.
    Promote(Uuid),
}

impl Change {
    pub(super) fn validate(&self) -> Result<(), AdminError> {
        match *self {
            Self::Add(node) | Self::AddWithPriority(node, _) | Self::SetPriority(node, _) | Self::Remove(node)
                if !is_node_id(node) =>
            {
                Err(AdminError::NodeId { node })
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the group lacks this change, without making it.
    ///
    /// # Errors
    /// If the group's configuration does not allow it.
    pub fn is_needed(&self, view: &GroupView) -> Result<bool, AdminError> {
        if self.is_in_force(view) {
            return Ok(false);
        }
        self.apply(view, 0).map(|_| true)
    }

    pub(super) fn is_in_force(&self, view: &GroupView) -> bool {
        match self {
            Self::Delete(uuid) => view.ballot.has_tombstone(*uuid),
            _ if view.ballot.is_deleted() || self.uuid().is_some_and(|uuid| uuid != view.uuid) => false,
            Self::Retire(_, cause) => cause.is_recorded_in(&view.ballot),
            Self::Reinstate(_) => view.ballot.retirement().is_none(),
            Self::Promote(_) => view.ballot.copied_origin().is_none(),
            Self::Upgrade | Self::UpgradeToJoin => view.ballot.config.is_some(),
            Self::Add(node) => view.members().contains(node),
            Self::AddWithPriority(node, priority) | Self::SetPriority(node, priority) => {
                view.members().contains(node) && view.ballot.priority(*node) == *priority
            }
            Self::Remove(node) => !view.members().contains(node),
            Self::SetLimits(limits) => view.limits() == *limits,
            Self::Compress => view.ballot.is_compressed(),
            Self::MoveToStore(store) => view.snapshot_store() == Some(&store.to_string()),
        }
    }

    /// The group that the change is meant for, if it names one.
    fn uuid(&self) -> Option<Uuid> {
        match *self {
            Self::Delete(uuid) | Self::Retire(uuid, _) | Self::Reinstate(uuid) | Self::Promote(uuid) => Some(uuid),
            _ => None,
        }
    }

    /// The node that the change makes a member.
    pub(super) fn new_member(&self, view: &GroupView) -> Option<u64> {
        match *self {
            Self::Add(node) | Self::AddWithPriority(node, _) if !view.members().contains(&node) => Some(node),
            _ => None,
        }
    }

    /// Returns the next ballot. The change must not be in force yet.
    pub(super) fn apply(&self, view: &GroupView, change_id: u64) -> Result<Ballot, AdminError> {
        let name = view.name.clone();
        if view.ballot.is_deleted() {
            return Err(AdminError::Deleted { name });
        }
        if view.ballot.is_restoring() && !matches!(self, Self::Delete(_) | Self::Retire(..)) {
            return Err(AdminError::Restoring { name });
        }
        if let Some(expected) = self.uuid().filter(|uuid| *uuid != view.uuid) {
            return Err(AdminError::OtherGroup { name, expected, found: view.uuid });
        }
        let mut config = view.configuration();
        if let Some(node) = self.new_member(view) {
            if config.members.len() >= MEMBERS_MAX {
                return Err(AdminError::TooManyMembers { members: config.members });
            }
            config.members.push(node);
        }
        match *self {
            Self::Upgrade | Self::UpgradeToJoin | Self::Add(_) => {}
            Self::SetPriority(node, _) if !config.members.contains(&node) => {
                return Err(AdminError::NotAMember { node, members: config.members });
            }
            Self::AddWithPriority(node, priority) | Self::SetPriority(node, priority) => {
                config.priorities.insert(node, priority);
            }
            Self::Remove(node) if config.members == [node] => return Err(AdminError::LastMember { node }),
            Self::Remove(node) => config.members.retain(|member| *member != node),
            Self::SetLimits(ref limits) => {
                let check = if view.snapshot_store().is_some() { check_limits_with_store } else { check_limits };
                check(limits).map_err(|BadLimit { what, given, min, max }| AdminError::Limit {
                    what,
                    given,
                    min,
                    max,
                })?;
                if limits.state_bytes != config.limits.state_bytes {
                    config.logs_state_limit = true;
                }
                config.limits = limits.clone();
            }
            Self::MoveToStore(_) if view.snapshot_store().is_some() => {
                return Err(AdminError::OtherStore { name, found: config.snapshot_store });
            }
            Self::MoveToStore(ref store) => config.snapshot_store = store.to_string(),
            Self::Compress => config.is_compressed = true,
            Self::Retire(_, ref cause) => cause.record_in(&mut config),
            Self::Reinstate(_) => config.retirement = None,
            Self::Promote(_) if view.ballot.has_had_leader() => return Err(AdminError::CopyHasServed { name }),
            Self::Promote(_) => config.is_copy = false,
            Self::Delete(uuid) => {
                // Nodes of every release must be able to read the tombstone.
                config.retirement = None;
                config.priorities = Priorities::new();
                config.tombstones.push(uuid.to_bytes());
                config.tombstones.drain(..config.tombstones.len().saturating_sub(TOMBSTONES_MAX));
            }
        }
        config.members.sort_unstable();
        config.priorities = priority::trimmed(&config.priorities, &config.members);
        if !priority::has_candidate(&config.priorities, &config.members) {
            return Err(AdminError::OnlyCopies { copies: config.members });
        }
        Ok(view.ballot.changed(config, change_id))
    }

    /// The nodes that must be able to run the group once it has the ballot `next`.
    pub(super) fn new_readers(&self, view: &GroupView, next: &Ballot) -> Vec<u64> {
        let changes_format = match self {
            Self::UpgradeToJoin | Self::Retire(..) => return Vec::new(),
            Self::MoveToStore(_) | Self::Compress => true,
            _ => view.ballot.config.is_none() || (next.has_priorities() && !view.ballot.has_priorities()),
        };
        let mut nodes = if changes_format { view.members().to_vec() } else { Vec::new() };
        nodes.extend(self.new_member(view));
        nodes
    }
}

/// A limit that is out of range.
#[derive(Clone, Copy, Debug)]
pub struct BadLimit {
    /// The name of the limit.
    pub what: &'static str,
    /// The value.
    pub given: u64,
    /// The minimum.
    pub min: u64,
    /// The maximum.
    pub max: u64,
}

/// Checks that a group without a snapshot store can work with these limits.
///
/// # Errors
/// The first limit that is out of range.
pub fn check_limits(limits: &Limits) -> Result<(), BadLimit> {
    check_limits_up_to(limits, STATE_BYTES_MAX)
}

/// Like [`check_limits`], for a group with a snapshot store.
///
/// # Errors
/// The first limit that is out of range.
pub fn check_limits_with_store(limits: &Limits) -> Result<(), BadLimit> {
    check_limits_up_to(limits, STORE_STATE_BYTES_MAX)
}

fn check_limits_up_to(limits: &Limits, state_bytes_max: u64) -> Result<(), BadLimit> {
    let Limits { wal_bytes, wal_segments, state_bytes } = *limits;
    for (what, given, min, max) in [
        ("wal_bytes", wal_bytes, WAL_BYTES_MIN, LIMIT_MAX),
        ("wal_segments", wal_segments, WAL_SEGMENTS_MIN, LIMIT_MAX),
        ("state_bytes", state_bytes, 1, state_bytes_max),
    ] {
        if !(min..=max).contains(&given) {
            return Err(BadLimit { what, given, min, max });
        }
    }
    Ok(())
}
