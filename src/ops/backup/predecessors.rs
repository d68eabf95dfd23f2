//! Decides whether a restore replaces the group of its backup or copies it, and retires what it replaces.

use std::time::Duration;

use bequest_recovery::admin::{AdminError, Challenge, GroupView};
use bequest_recovery::backup::{Metadata, Relation, Restored};
use bequest_recovery::record::Uuid;

use crate::driver::runtime;
use crate::ops::admin::Admin;
use crate::ops::connection::TIMEOUT;
use crate::ops::lineage::{Dialler, Found, Lineage, successor};

const ANSWER_POLL: Duration = Duration::from_millis(50);

/// What the caller of a restore has said about the backup's group.
#[derive(Clone, Debug)]
pub(super) enum Intent {
    /// Nothing. The group is replaced, unless it is in service.
    Unstated,
    /// The group of the backup's name in this cluster is replaced.
    Replace(Admin),
    /// Nothing is replaced.
    Rehearse,
}

/// The groups whose place a restored group takes.
#[derive(Default)]
pub(super) struct Predecessors {
    lineage: Lineage,
    is_copy: bool,
}

impl Predecessors {
    /// Finds them for the group `name` in the cluster `target`, and changes no group. `own` is the group that an earlier run
    /// of the restore has created.
    pub(super) async fn find(
        intent: &Intent,
        target: &Admin,
        name: &str,
        backup: &Metadata,
        own: Option<Uuid>,
    ) -> Result<Self, AdminError> {
        let copy = Self { is_copy: true, ..Self::default() };
        match intent {
            Intent::Rehearse => Ok(copy),
            Intent::Unstated if name != backup.name => Ok(copy),
            Intent::Unstated => {
                // The address is from a file, so no password may be sent there.
                let credentials = target.connection.credentials().without_passwords();
                let dialler = Dialler { known: vec![target], credentials };
                let Some(source) = dialler.dial(&backup.address) else { return Ok(Self::default()) };
                let belongs = |_: &Lineage, view: &GroupView| backup.is_related_to(&view.ballot);
                let lineage = Lineage::read(source, &backup.name, &dialler, own, belongs).await;
                if denial(&lineage).is_some() || is_any_in_service(&lineage).await {
                    return Ok(copy);
                }
                Ok(Self { lineage, is_copy: false })
            }
            Intent::Replace(source) => {
                let dialler =
                    Dialler { known: vec![source, target], credentials: source.connection.credentials().clone() };
                let belongs =
                    |so_far: &Lineage, view: &GroupView| so_far.groups.is_empty() || backup.is_related_to(&view.ballot);
                let lineage = Lineage::read(source.clone(), &backup.name, &dialler, own, belongs).await;
                match denial(&lineage) {
                    Some(error) => Err(error.clone()),
                    None => Ok(Self { lineage, is_copy: false }),
                }
            }
        }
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
        if self.is_copy {
            return Ok(Relation::Copy);
        }
        self.lineage.retire(0, &successor(target, claimed, epoch)).await?;
        let Some(Found { view, .. }) = self.lineage.groups.first() else { return Ok(Relation::Replacement) };
        // A deleted group records no successor, so an earlier restore may have served.
        let is_whole = !view.ballot.is_deleted() && !view.ballot.is_rolled_back();
        if is_whole && self.lineage.is_latest(0, Some(claimed.uuid)) && backup.has_every_write_of(&view.ballot) {
            return Ok(Relation::Continuation);
        }
        Ok(Relation::Replacement)
    }

    /// Adds them to the restore's result.
    pub(super) fn describe(self, restored: &mut Restored) {
        let retired = self.lineage.groups.iter().filter(|found| !found.view.ballot.is_deleted());
        restored.retired = retired.map(|found| found.admin.public_address()).collect();
        if let Some((address, error)) = self.lineage.unread {
            tracing::warn!(address, %error, "cannot read the group that the restore replaces");
            restored.unreachable = Some(address);
        }
    }
}

/// Returns the error of a cluster that answers, and does not let this process see its group.
fn denial(lineage: &Lineage) -> Option<&AdminError> {
    let (_, error) = lineage.unread.as_ref()?;
    matches!(error, AdminError::Refused { .. }).then_some(error)
}

/// Returns `false` only if ZooKeeper shows that no node runs any of the groups.
async fn is_any_in_service(lineage: &Lineage) -> bool {
    for Found { admin, view } in &lineage.groups {
        if view.ballot.is_deleted() || view.ballot.is_restoring() || view.ballot.retirement().is_some() {
            continue;
        }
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
