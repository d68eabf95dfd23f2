//! Judges a listing of a group's snapshot store by its [claims](crate::format::claims), and ends a clone's hold on it.

use super::error::AdminError;
use super::transport::{Transport, get, transact};
use super::view::{GroupView, read};
use crate::format::claims::{Claim, Claims};
use crate::format::pack::ObjectName;
use crate::format::record::Uuid;
use crate::zk::keeper::Op;

/// A group's record of claims and its ballot, as one transaction has confirmed them.
#[derive(Debug)]
pub struct StoredClaims {
    view: GroupView,
    claims: Claims,
    version: i32,
}

impl StoredClaims {
    /// Reads them. The result can judge only objects that were listed before this call.
    ///
    /// # Errors
    /// If the name belongs to another group, a newer release has written the record, or ZooKeeper refuses or does not
    /// answer.
    pub async fn read(zk: &impl Transport, name: &str, uuid: Uuid) -> Result<Self, AdminError> {
        loop {
            let view = read(zk, name).await?;
            if view.uuid != uuid {
                return Err(AdminError::OtherGroup { name: view.name, expected: uuid, found: view.uuid });
            }
            let path = view.paths().claims();
            let Some((bytes, stat)) = get(zk, &path).await? else {
                return Ok(Self { view, claims: Claims::default(), version: 0 });
            };
            let check = Op::Check { path: path.clone(), version: stat.version };
            if transact(zk, &[view.check_ballot(), check]).await?.is_ok() {
                let claims = Claims::decode_for(&bytes, uuid).map_err(|error| AdminError::Record { path, error })?;
                return Ok(Self { view, claims, version: stat.version });
            }
        }
    }

    /// Whether an object was written with another ZooKeeper.
    pub fn is_foreign(&self, name: &ObjectName) -> bool {
        self.claims.is_foreign(Claim::start(&self.view.ballot), name)
    }

    /// Returns an object that shows a clone: the one that a leader has found, or else one of `listed`.
    pub fn evidence<'a>(&self, listed: impl IntoIterator<Item = &'a ObjectName>) -> Option<ObjectName> {
        self.claims.foreign.or_else(|| listed.into_iter().copied().find(|name| self.is_foreign(name)))
    }

    /// Forgets the object that a leader has found. Does nothing if the record or the ballot has changed since they were
    /// read, so the caller must read them again.
    ///
    /// # Errors
    /// If ZooKeeper refuses or does not answer.
    pub async fn forget_evidence(mut self, zk: &impl Transport) -> Result<(), AdminError> {
        if self.claims.foreign.take().is_none() {
            return Ok(());
        }
        let data = self.claims.encode_for(self.view.uuid);
        let write = Op::Set { path: self.view.paths().claims(), data, version: self.version };
        transact(zk, &[self.view.check_ballot(), write, self.view.check_anchor()]).await.map(drop)
    }
}
