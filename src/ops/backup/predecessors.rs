//! Decides whether a restore replaces the group of its backup or copies it, and retires what it replaces.

use std::time::Duration;

use bequest_recovery::admin::{AdminError, Challenge, GroupView};
use bequest_recovery::backup::{Metadata, Relation, RestoreError, Restored};
use bequest_recovery::epoch::epoch_of;
use bequest_recovery::record::Uuid;

use crate::driver::runtime;
use crate::ops::admin::Admin;
use crate::ops::connection::TIMEOUT;
use crate::ops::lineage::{Dialler, Found, Lineage, SilentClusters, successor};

const ANSWER_POLL: Duration = Duration::from_millis(50);

/// What the caller of a restore has said about the backup's group.
#[derive(Clone, Debug)]
pub(super) enum Intent {
    /// Nothing. The group is replaced, unless it is in service.
    Unstated,
    /// The group is in this cluster, and is replaced.
    Replace(Admin),
    /// The group is replaced, and the caller has seen to its retirement.
    Succeed,
    /// Nothing is replaced.
    Rehearse,
}

impl Intent {
    pub(super) fn is_replacement(&self) -> bool {
        matches!(self, Self::Replace(_) | Self::Succeed)
    }
}

/// What identifies the groups that a restore replaces.
pub(super) struct Search<'a> {
    pub(super) target: &'a Admin,
    /// The new group's name.
    pub(super) name: &'a str,
    pub(super) backup: &'a Metadata,
    /// The backup is of a group, and not of an import.
    pub(super) has_group: bool,
    /// The group that an earlier run of the restore has created.
    pub(super) own: Option<Uuid>,
    pub(super) silent: &'a SilentClusters,
}

impl<'a> Search<'a> {
    /// Returns the dialler for the address that the backup records.
    fn wary(&self) -> Dialler<'a> {
        Dialler::wary(self.target).sharing(self.silent)
    }

    /// Starts at the address that the backup records.
    async fn recorded(&self, dialler: &Dialler<'_>) -> Lineage {
        let Some(source) = dialler.dial(&self.backup.address) else { return Lineage::default() };
        let belongs = |_: &Lineage, view: &GroupView| self.backup.is_related_to(&view.ballot);
        Lineage::read(source, &self.backup.name, dialler, self.own, belongs).await
    }

    /// Starts at the cluster that the caller has named.
    async fn named(&self, source: &Admin) -> Result<Lineage, RestoreError> {
        let dialler = Dialler::trusting(source).knowing(self.target).sharing(self.silent);
        let belongs =
            |so_far: &Lineage, view: &GroupView| so_far.groups.is_empty() || self.backup.is_related_to(&view.ballot);
        let mut lineage = Lineage::read(source.clone(), &self.backup.name, &dialler, self.own, belongs).await;
        if let Some(found) = lineage.groups.first().filter(|found| found.may_serve() && self.is_stranger(&found.view)) {
            let cause = format!(
                "its group is of another history than the backup's: uuid={}; check the address",
                found.view.uuid
            );
            return Err(RestoreError::CannotRetire { address: source.public_address(), cause });
        }
        // The caller may have mistyped the path.
        if lineage.groups.is_empty() && lineage.unread.is_none() {
            lineage = self.recorded(&self.wary().knowing(source)).await;
        }
        match denial(&lineage) {
            Some((address, error)) => {
                Err(RestoreError::CannotRetire { address: address.clone(), cause: error.to_string() })
            }
            None => Ok(lineage),
        }
    }

    /// Returns whether both the backup and the group know their origins, and these differ.
    fn is_stranger(&self, view: &GroupView) -> bool {
        let knows_origin = !self.backup.origin_uuid.is_empty() || epoch_of(self.backup.last_term) == 0;
        self.has_group
            && knows_origin
            && view.ballot.known_origin().is_some()
            && !self.backup.is_related_to(&view.ballot)
    }
}

/// The groups whose place a restored group takes.
#[derive(Default)]
pub(super) struct Predecessors {
    lineage: Lineage,
    is_copy: bool,
    /// They are replaced only because no node runs them.
    must_stay_idle: bool,
}

impl Predecessors {
    /// Finds them, and changes no group.
    pub(super) async fn find(intent: &Intent, search: &Search<'_>) -> Result<Self, RestoreError> {
        match intent {
            Intent::Rehearse => Ok(Self::of_copy()),
            Intent::Succeed => Ok(Self::default()),
            Intent::Replace(source) => Ok(Self { lineage: search.named(source).await?, ..Self::default() }),
            Intent::Unstated if search.name != search.backup.name => Ok(Self::of_copy()),
            Intent::Unstated => {
                let lineage = search.recorded(&search.wary()).await;
                if denial(&lineage).is_some() || is_any_in_service(&lineage).await {
                    return Ok(Self::of_copy());
                }
                Ok(Self { lineage, is_copy: false, must_stay_idle: true })
            }
        }
    }

    fn of_copy() -> Self {
        Self { is_copy: true, ..Self::default() }
    }

    /// Returns the highest epoch that they know to have been used, apart from that of the group `own`.
    pub(super) fn epoch_max(&self, own: Option<Uuid>) -> u64 {
        self.lineage.epoch_max(own)
    }

    /// Retires them in favour of the claimed group. Returns how that relates to them if it has all of the backup.
    pub(super) async fn retire(
        &mut self,
        target: &Admin,
        claimed: &GroupView,
        epoch: u64,
        backup: &Metadata,
    ) -> Result<Relation, AdminError> {
        // A node that has started since it was asked has changed the ballot.
        if self.must_stay_idle && !self.lineage.retire_if_unchanged().await? {
            *self = Self::of_copy();
        }
        if self.is_copy {
            return Ok(Relation::Copy);
        }
        self.lineage.retire(0, &successor(target, claimed, epoch)).await?;
        let Some(Found { view, .. }) = self.lineage.groups.first() else { return Ok(Relation::Replacement) };
        let is_whole = !view.ballot.is_deleted() && !view.ballot.is_rolled_back();
        if is_whole && self.lineage.is_latest(0, Some(claimed.uuid)) && backup.has_every_write_of(&view.ballot) {
            return Ok(Relation::Continuation);
        }
        Ok(Relation::Replacement)
    }

    /// Adds them to the restore's result.
    pub(super) fn describe(self, restored: &mut Restored) {
        let retired = self.lineage.groups.iter().filter(|found| !found.view.ballot.is_deleted());
        restored.was_complete &= !self.lineage.is_changed;
        restored.retired = retired.map(|found| found.admin.public_address()).collect();
        if let Some((address, error)) = self.lineage.unread {
            tracing::warn!(address, %error, "cannot read the group that the restore replaces");
            restored.unreachable = Some(address);
        }
    }
}

/// Returns the address and the error of a cluster that answers, and does not let this process see its group.
fn denial(lineage: &Lineage) -> Option<&(String, AdminError)> {
    lineage.unread.as_ref().filter(|(_, error)| matches!(error, AdminError::Refused { .. }))
}

/// Returns `false` only if ZooKeeper shows that no node runs any of the groups.
async fn is_any_in_service(lineage: &Lineage) -> bool {
    for Found { admin, view } in lineage.groups.iter().filter(|found| found.may_serve()) {
        if has_running_member(admin, &view.name).await.unwrap_or(true) {
            return true;
        }
    }
    false
}

async fn has_running_member(admin: &Admin, name: &str) -> Result<bool, AdminError> {
    let zk = admin.connection.operation();
    for member in admin.members(name).await?.iter().filter(|member| member.is_running()) {
        let challenge = Challenge::write(&zk, member.node, rand::random()).await?;
        let answer = async {
            loop {
                match challenge.is_running(&zk).await.transpose() {
                    Some(is_running) => return is_running,
                    None => runtime::sleep(ANSWER_POLL).await,
                }
            }
        };
        let is_running = admin.connection.timeout(TIMEOUT, answer).await;
        challenge.remove(&zk).await?;
        if is_running?? {
            return Ok(true);
        }
    }
    Ok(false)
}
