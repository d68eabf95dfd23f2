//! Ends a group's retirement, without leaving a second group in service.

use bequest_recovery::admin::{self, AdminError, Change};
use bequest_recovery::epoch::epoch_of;

use super::admin::Admin;
use super::lineage::{Dialler, Lineage, successor};

/// What to do if a later history exists, or may exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LaterWrites {
    Refuse,
    Abandon,
}

pub(super) async fn reinstate(admin: &Admin, name: &str, later: LaterWrites) -> Result<bool, AdminError> {
    let view = admin::read(&admin.connection.operation(), name).await?;
    let change = Change::Reinstate(view.uuid);
    if !change.is_needed(&view)? {
        return Ok(false);
    }
    let cause = view.ballot.retirement_cause().unwrap_or_default();
    let refuse = |cause: String| match later {
        LaterWrites::Refuse => Err(AdminError::LaterHistory { name: name.to_owned(), cause }),
        LaterWrites::Abandon => Ok(()),
    };
    if view.ballot.is_rolled_back() {
        refuse(cause.clone())?;
    }
    if view.ballot.replacement().is_some() {
        let dialler = Dialler::trusting(admin);
        let mut lineage = Lineage::read(admin.clone(), name, &dialler, None, |_, found| {
            found.ballot.origin() == view.ballot.origin()
        })
        .await;
        let require_latest = |lineage: &Lineage| match &lineage.unread {
            Some((_, error)) => refuse(format!("{cause}, and cannot be read ({error})")),
            None if !lineage.groups.is_empty() && lineage.is_latest(0, Some(view.uuid)) => Ok(()),
            None => refuse(format!("{cause}, and may have served")),
        };
        require_latest(&lineage)?;
        lineage.retire(1, &successor(admin, &view, epoch_of(view.ballot.term))).await?;
        // A node may have taken the successor's ballot just before that was retired.
        require_latest(&lineage)?;
        if let Some((address, error)) = &lineage.unread {
            tracing::warn!(address, %error, "cannot retire the group that replaced this one; run `bequest group retire` there");
        }
    }
    admin.change(name, change).await
}
