//! Describes a cluster's groups from ZooKeeper alone.

use std::collections::BTreeSet;

use bequest_recovery::admin::{self, SnapshotInfo, WalUsage};
use bequest_recovery::kind::GroupKind;
use bequest_recovery::notes::Notes;

use super::advice::holding_back;
use crate::ops::admin::{Admin, AdminError, GroupInfo, MemberInfo};
use crate::ops::kind;

/// Whether to describe the WAL and the snapshots, which takes a request for each of their znodes.
#[derive(Clone, Copy, Debug)]
pub enum Sizes {
    /// Describe them.
    Measure,
    /// Leave them empty.
    Skip,
}

/// A group as ZooKeeper shows it. Its parts are read one after another, so they can differ slightly under load.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspection {
    /// Its identity, limits and ballot holder.
    pub group: GroupInfo,
    /// The ballot's term.
    pub term: u64,
    /// Its members, sorted by id.
    pub members: Vec<MemberInfo>,
    /// The size of its WAL.
    pub wal: WalUsage,
    /// Its newest snapshot and the one before it, as far as they exist.
    pub snapshots: Vec<SnapshotInfo>,
    /// The first index at which two replicas were found to differ, until that is resolved. No node has to run.
    pub diverged_index: Option<u64>,
    /// The members that have failed and not recovered since, with the causes, unless they report a stop themselves.
    pub failures: Vec<(u64, String)>,
    /// The members whose state was reported as corrupt, or descends from such a state, until it is rebuilt or accepted.
    pub in_doubt: Vec<u64>,
    /// The version above which an operator has [forbidden a rise](Admin::hold_version).
    pub version_hold: Option<u32>,
    /// Its [kind](Admin::kind), if it has no API label.
    pub kind: Option<GroupKind>,
}

impl Inspection {
    /// Returns the ballot's holder if its replica runs. After a crash, it seems to until its session expires.
    pub fn leader(&self) -> Option<u64> {
        self.members.iter().find(|member| member.is_leader && member.is_running()).map(|member| member.node)
    }

    /// Returns the version of the group's state machine, or `None` if no member reports it.
    pub fn version(&self) -> Option<u32> {
        version(&self.members)
    }

    /// Returns the members that keep the version from rising, although another member supports a higher one.
    pub fn version_held_back_by(&self) -> Vec<u64> {
        version_held_back_by(&self.members)
    }
}

pub(super) fn version(members: &[MemberInfo]) -> Option<u32> {
    members.iter().filter_map(|member| Some(member.replica.as_ref()?.version)).max()
}

pub(super) fn version_held_back_by(members: &[MemberInfo]) -> Vec<u64> {
    let highest = members.iter().map(|member| (member.node, member.replica.as_ref().map(|report| report.version_max)));
    holding_back(version(members).unwrap_or(1), highest)
}

/// Returns each difference between two replicas, earliest first. The members' reports count until the notes have one.
pub(super) fn divergences(notes: &Notes, members: &[MemberInfo]) -> BTreeSet<(u64, [u64; 2])> {
    let reported = members.iter().filter_map(|MemberInfo { node, replica, .. }| {
        let (index, peer) = replica.as_ref().and_then(|report| report.diverged_index.zip(report.diverged_peer))?;
        Some((index, [peer.min(*node), peer.max(*node)]))
    });
    let stored = BTreeSet::from_iter(notes.divergences.iter().map(|known| (known.index, [known.low, known.high])));
    // A report can outlast the end of the divergence by a moment.
    let is_open = |(index, pair): &(u64, [u64; 2])| pair.iter().all(|node| notes.state_floor(*node) < *index);
    if stored.is_empty() { reported.filter(is_open).collect() } else { stored }
}

pub(super) fn failures(notes: &Notes, members: &[MemberInfo]) -> Vec<(u64, String)> {
    let silent = members.iter().filter(|member| member.stopped().is_none());
    silent.filter_map(|member| Some((member.node, notes.failures.get(&member.node)?.cause.clone()))).collect()
}

/// Describes one group. No node has to be running. The data is not verified;
/// [`doctor`](crate::monitor::doctor()) does that.
///
/// # Errors
/// If the group does not exist, has been deleted or cannot be read.
pub async fn inspect(admin: &Admin, name: &str) -> Result<Inspection, AdminError> {
    inspect_with(admin, name, Sizes::Measure).await
}

/// Like [`inspect`], but it can leave out the sizes.
pub async fn inspect_with(admin: &Admin, name: &str, sizes: Sizes) -> Result<Inspection, AdminError> {
    let group = admin.group(name).await?;
    let members = admin.members(name).await?;
    let zk = admin.connection.operation();
    let view = admin::read(&zk, name).await?;
    let (wal, snapshots) = match sizes {
        Sizes::Measure => (admin::wal_usage(&zk, &view).await?, admin::snapshots(&zk, &view).await?),
        // A group without its pointer must still count as unreadable.
        Sizes::Skip => admin::pointer(&zk, &view).await.map(|_| Default::default())?,
    };
    let notes = admin::notes(&zk, &view).await?;
    let term = view.ballot.term;
    let diverged_index = divergences(&notes, &members).first().map(|(index, _)| *index);
    let failures = failures(&notes, &members);
    let is_in_doubt = |node: &u64| notes.report(*node).is_some() || notes.state_doubt(*node).recovered_from > 0;
    let in_doubt = members.iter().map(|member| member.node).filter(is_in_doubt).collect();
    let version_hold = notes.version_hold;
    let kind = kind::find(&zk, &view).await?;
    Ok(Inspection { group, term, members, wal, snapshots, diverged_index, failures, in_doubt, version_hold, kind })
}

/// Describes every group that has not been deleted, sorted by name. A corrupt group does not hide the others.
///
/// # Errors
/// If the cluster does not exist, or ZooKeeper refuses or does not answer.
pub async fn inspect_all(admin: &Admin) -> Result<Vec<(String, Result<Inspection, AdminError>)>, AdminError> {
    inspect_all_with(admin, Sizes::Measure).await
}

/// Like [`inspect_all`], but it can leave out the sizes.
pub async fn inspect_all_with(
    admin: &Admin,
    sizes: Sizes,
) -> Result<Vec<(String, Result<Inspection, AdminError>)>, AdminError> {
    let mut groups = Vec::new();
    for name in admin::list_groups(&admin.connection.operation()).await?.existing {
        match inspect_with(admin, &name, sizes).await {
            Err(AdminError::Deleted { .. }) => {}
            Err(error @ AdminError::NoAnswer { .. }) => return Err(error),
            result => groups.push((name, result)),
        }
    }
    Ok(groups)
}
