//! Admits a state machine to a group without an API label, and records its kind for the joins that follow.

use bequest_recovery::admin::{self, AdminError, GroupView};
use bequest_recovery::keeper::Reason;
use bequest_recovery::kind::{GroupKind, KindRecord};
use bequest_recovery::record::RecordError;

use super::error::JoinError;
use crate::driver::requester::Requester;
use crate::error::GroupError;
use crate::ops::kind::{Depth, examine};
use crate::security::Credentials;
use crate::state_machine::kind::{Evidence, Joiner};

/// The state machine that a join brings.
#[derive(Clone, Copy)]
pub(super) enum Runs<'a> {
    Api(&'a str),
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "this build has no key-value store"))]
    KeyValue,
    Application {
        is_typed: bool,
    },
}

impl<'a> Runs<'a> {
    pub(super) fn api(self) -> Option<&'a str> {
        match self {
            Self::Api(api) => Some(api),
            Self::KeyValue | Self::Application { .. } => None,
        }
    }

    /// Returns `None` for a state machine with an API label.
    pub(super) fn kind(self) -> Option<GroupKind> {
        match self {
            Self::Api(_) => None,
            Self::KeyValue => Some(GroupKind::KeyValue),
            Self::Application { .. } => Some(GroupKind::Application),
        }
    }

    pub(super) fn is_typed(self) -> bool {
        matches!(self, Self::Application { is_typed: true })
    }
}

/// Fails if the group runs another kind. Of two first joins, the one that writes the record wins.
pub(super) async fn admit(
    zk: &Requester,
    credentials: &Credentials,
    view: &GroupView,
    joiner: Joiner,
) -> Result<(), JoinError> {
    let given = joiner.kind;
    loop {
        let stored = admin::stored_kind(zk, view).await.map_err(group_error)?;
        let is_recorded = stored.record.is_some_and(|record| record.kind == given);
        let depth = if is_recorded { Depth::FirstCommand } else { Depth::Store(credentials) };
        let evidence = examine(zk, view, depth).await.map_err(group_error)?;
        if let Some(found) = joiner.conflict(stored.record, evidence) {
            return Err(JoinError::OtherKind { name: view.name.clone(), given, found });
        }
        if is_recorded || !joiner.may_record(evidence) {
            return Ok(());
        }
        match admin::replace_kind(zk, view, stored, KindRecord { kind: given, is_chosen: false }).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            // A full quota must not lock out a running group. Its data keeps the other kind out.
            Err(error @ (AdminError::Refused { .. } | AdminError::Inconsistent { .. }))
                if evidence != Evidence::Empty =>
            {
                tracing::warn!(group = view.name, %error, "cannot record the group's kind; the next join tries again");
                return Ok(());
            }
            Err(AdminError::Deleted { name }) => return Err(GroupError::Deleted { name, uuid: view.uuid }.into()),
            Err(error) => return Err(group_error(error).into()),
        }
    }
}

fn group_error(error: AdminError) -> GroupError {
    match error {
        AdminError::Refused { path, reason: Reason::NoAuth } => GroupError::Denied { path },
        AdminError::Record { path, error: RecordError::UnsupportedFormat { found, max, .. } } => {
            GroupError::UnsupportedFormat { path, found, max }
        }
        error => GroupError::Failed { message: format!("cannot record the group's kind: {error}") },
    }
}
