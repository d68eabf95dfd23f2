//! Finds a group and the groups that have replaced it, which may be in other clusters, and retires them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bequest_recovery::address::{self, Address};
use bequest_recovery::admin::{self, AdminError, Change, GroupView};
use bequest_recovery::history::{Cause, Successor};
use bequest_recovery::record::Uuid;

use super::admin::Admin;
use crate::driver::sync::lock;
use crate::security::Credentials;

/// How long to wait for a cluster that may be gone for good.
const REACH_TIMEOUT: Duration = Duration::from_secs(10);
/// Each restore points every group that it reaches at the new one, so real chains are far shorter.
const GROUPS_MAX: usize = 64;

/// The clusters that one command has waited for in vain, with one handle for each address. Clones share them.
///
/// A handle keeps dialling. Until it gets an answer, the command's other groups do not wait for that cluster again.
#[derive(Clone, Debug, Default)]
pub struct SilentClusters(Arc<Mutex<BTreeMap<String, (Admin, AdminError)>>>);

impl SilentClusters {
    async fn reach(&self, admin: &Admin, name: &str) -> Result<GroupView, AdminError> {
        let address = admin.public_address();
        if let Some((_, error)) = lock(&self.0).get(&address).filter(|(first, _)| first.connection.is_silent()) {
            return Err(error.clone());
        }
        let result = reach(admin, name).await;
        if let Err(error) = &result
            && admin.connection.is_silent()
        {
            lock(&self.0).insert(address, (admin.clone(), error.clone()));
        }
        result
    }
}

/// Opens sessions with the clusters that a backup or a ballot names.
pub(super) struct Dialler<'a> {
    /// Handles whose servers and credentials serve for every cluster on their ensembles.
    known: Vec<&'a Admin>,
    /// The credentials for any other ensemble.
    credentials: Credentials,
    login: Option<address::Credentials>,
    silent: SilentClusters,
}

impl<'a> Dialler<'a> {
    /// Returns a dialler for addresses from the cluster of `admin`, whose znodes are trusted. It lends them its passwords.
    pub(super) fn trusting(admin: &'a Admin) -> Self {
        let login = admin.address.as_ref().and_then(|address| address.credentials.clone());
        Self {
            known: vec![admin],
            credentials: admin.connection.credentials().clone(),
            login,
            silent: SilentClusters::default(),
        }
    }

    /// Returns a dialler for addresses from a file. It sends passwords only to the ensemble of `admin`.
    pub(super) fn wary(admin: &'a Admin) -> Self {
        let credentials = admin.connection.credentials().without_passwords();
        Self { known: vec![admin], credentials, login: None, silent: SilentClusters::default() }
    }

    /// Shares the record of the clusters that have not answered.
    pub(super) fn sharing(self, silent: &SilentClusters) -> Self {
        Self { silent: silent.clone(), ..self }
    }

    /// Adds an ensemble that has its own credentials.
    pub(super) fn knowing(mut self, admin: &'a Admin) -> Self {
        self.known.push(admin);
        self
    }

    /// Returns `None` if `address` is none, as that of an in-process ZooKeeper.
    pub(super) fn dial(&self, address: &str) -> Option<Admin> {
        let address: Address = address.parse().ok()?;
        for admin in &self.known {
            let Some(own) = &admin.address else { continue };
            if own.servers.iter().any(|server| address.servers.contains(server)) {
                let address = Address { chroot: address.chroot, ..own.clone() };
                return Some(Admin::open(address, admin.connection.credentials()));
            }
        }
        Some(Admin::open(Address { credentials: self.login.clone(), ..address }, &self.credentials))
    }
}

pub(super) struct Found {
    pub(super) admin: Admin,
    pub(super) view: GroupView,
}

impl Found {
    /// Returns whether a node could lead the group now.
    pub(super) fn may_serve(&self) -> bool {
        let ballot = &self.view.ballot;
        !ballot.is_deleted() && !ballot.is_restoring() && ballot.retirement().is_none()
    }
}

/// A group, followed by its successor, that group's successor, and so on.
#[derive(Default)]
pub(super) struct Lineage {
    pub(super) groups: Vec<Found>,
    /// The address of the next group, and the reason why it could not be read.
    pub(super) unread: Option<(String, AdminError)>,
    /// [`retire`](Self::retire) has changed a group.
    pub(super) is_changed: bool,
}

impl Lineage {
    /// Starts at the group `name`, and ends before the first group that `belongs` rejects. A group that its predecessor names
    /// by UUID need not pass that test. The group `own` and what follows it are left out.
    pub(super) async fn read(
        mut admin: Admin,
        name: &str,
        dialler: &Dialler<'_>,
        own: Option<Uuid>,
        belongs: impl Fn(&Self, &GroupView) -> bool,
    ) -> Self {
        let mut lineage = Self::default();
        let mut named: Option<Successor> = None;
        while lineage.groups.len() < GROUPS_MAX {
            let name = named.as_ref().map_or(name, |successor| &successor.name);
            let view = match dialler.silent.reach(&admin, name).await {
                Ok(view) => view,
                Err(AdminError::NoSuchCluster | AdminError::NoSuchGroup { .. }) => break,
                Err(error) => {
                    lineage.unread = Some((admin.public_address(), error));
                    break;
                }
            };
            let is_named = named.is_some_and(|successor| successor.uuid == view.ballot.uuid);
            let is_new = Some(view.uuid) != own && lineage.groups.iter().all(|found| found.view.uuid != view.uuid);
            if !is_new || !(is_named || belongs(&lineage, &view)) {
                break;
            }
            // A reinstated group has its place back.
            named = if view.ballot.is_deleted() { view.ballot.successor() } else { view.ballot.replacement() }.cloned();
            lineage.groups.push(Found { admin, view });
            let Some(next) = named.as_ref().and_then(|successor| dialler.dial(&successor.address)) else { break };
            admin = next;
        }
        lineage
    }

    /// Returns the highest epoch that these groups know to have been used, apart from that of the group `own`.
    pub(super) fn epoch_max(&self, own: Option<Uuid>) -> u64 {
        let used = self.groups.iter().map(|Found { view, .. }| match view.ballot.successor() {
            Some(successor) if Uuid::from_slice(&successor.uuid) == own => view.ballot.own_epoch_max(),
            _ => view.ballot.epoch_max(),
        });
        used.max().unwrap_or(0)
    }

    /// Returns whether it is certain that no group but `own` has served in place of the one at `position`.
    pub(super) fn is_latest(&self, position: usize, own: Option<Uuid>) -> bool {
        let Some(successor) = self.groups[position].view.ballot.replacement() else { return true };
        if !successor.is_direct {
            return false;
        }
        if Uuid::from_slice(&successor.uuid) == own {
            return true;
        }
        let Some(Found { view, .. }) = self.groups.get(position + 1) else { return false };
        view.ballot.uuid == successor.uuid && !view.ballot.has_had_leader() && self.is_latest(position + 1, own)
    }

    /// Retires the groups from `start` on in favour of `successor`, and reads them again.
    ///
    /// The last one goes first. After a crash, each group that is not retired yet can therefore still be found.
    pub(super) async fn retire(&mut self, start: usize, successor: &Successor) -> Result<(), AdminError> {
        for position in (start..self.groups.len()).rev() {
            let is_direct = self.is_latest(position, Uuid::from_slice(&successor.uuid));
            let successor = Successor { is_direct, ..successor.clone() };
            let Found { admin, view } = &mut self.groups[position];
            let zk = admin.connection.operation();
            if view.ballot.is_deleted() {
                admin::name_successor(&zk, &view.name, view.uuid, &successor).await?;
                continue;
            }
            let change = Change::Retire(view.uuid, Box::new(Cause::Replacement(successor)));
            self.is_changed |= admin.change(&view.name, change).await?;
            *view = admin::read(&zk, &view.name).await?;
        }
        Ok(())
    }

    /// Retires each group unless its ballot has changed since it was read. Returns whether all are retired now.
    pub(super) async fn retire_if_unchanged(&mut self) -> Result<bool, AdminError> {
        for Found { admin, view } in self.groups.iter_mut().rev().filter(|found| found.may_serve()) {
            let zk = admin.connection.operation();
            admin::change_if_unchanged(&zk, view, &Change::Retire(view.uuid, Box::new(Cause::Operator))).await?;
            *view = admin::read(&zk, &view.name).await?;
            if view.ballot.retirement().is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Describes the group in `view` as a successor.
pub(super) fn successor(admin: &Admin, view: &GroupView, epoch: u64) -> Successor {
    let address = admin.public_address();
    Successor { address, name: view.name.clone(), uuid: view.uuid.to_bytes(), epoch, is_direct: false }
}

async fn reach(admin: &Admin, name: &str) -> Result<GroupView, AdminError> {
    let zk = &admin.connection;
    zk.timeout(REACH_TIMEOUT, admin::read(&zk.operation(), name)).await?
}
