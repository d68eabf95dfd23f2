//! Reads what a cluster keeps in ZooKeeper, and what its limits allow it to keep.

use bequest_recovery::admin::{self, AdminError, GroupView, MoveProgress};
use bequest_recovery::keeper::{Outcome, Refusal, Reply, Request};
use bequest_recovery::record::Limits;
use futures::stream::{self, StreamExt, TryStreamExt};

use super::connection::{Connection, TIMEOUT};
use crate::driver::runtime;
use crate::limits::heap::{heap_bytes_of_groups, zookeeper_share};
use crate::limits::usage::Usage;

const REQUESTS_IN_FLIGHT: usize = 32;

/// What decides a group's size in ZooKeeper.
#[derive(Clone, Debug)]
pub(super) struct Footprint {
    pub(super) name: String,
    pub(super) limits: Limits,
    pub(super) members: usize,
    pub(super) has_store: bool,
    /// The size of its newest snapshot in ZooKeeper, or 0.
    pub(super) snapshot_bytes: u64,
}

impl Footprint {
    pub(super) async fn read(zk: &Connection, view: &GroupView) -> Self {
        // Without a readable manifest, the limits alone decide. The doctor's rebirth check reports it.
        let snapshot_bytes = admin::move_progress(&zk.operation(), view).await.map_or(0, MoveProgress::zookeeper_bytes);
        let members = view.members().len();
        let has_store = view.snapshot_store().is_some();
        Self { name: view.name.clone(), limits: view.limits(), members, has_store, snapshot_bytes }
    }

    pub(super) fn with_limits(&self, limits: &Limits) -> Self {
        Self { limits: limits.clone(), ..self.clone() }
    }

    pub(super) fn peak(&self) -> Usage {
        Usage::peak(&self.share(), self.members)
    }

    /// The limits of what ZooKeeper holds.
    fn share(&self) -> Limits {
        if self.has_store {
            return zookeeper_share(&self.limits, self.snapshot_bytes);
        }
        // A state can exceed a limit that was lowered or is not enforced. A small excess is the snapshot's framing.
        let is_over_limit = self.snapshot_bytes / 5 * 4 > self.limits.state_bytes;
        let state_bytes = if is_over_limit { self.snapshot_bytes } else { self.limits.state_bytes };
        Limits { state_bytes, ..self.limits.clone() }
    }
}

/// All groups of a cluster.
#[derive(Debug, Default)]
pub(super) struct Census {
    pub(super) groups: Vec<Footprint>,
    pub(super) deleted: Vec<String>,
    /// Why some groups may be missing here.
    pub(super) failure: Option<AdminError>,
}

impl Census {
    /// Reads every group of the cluster. A cluster that does not exist yet has no groups.
    pub(super) async fn read(zk: &Connection) -> Self {
        let mut census = Self::default();
        census.failure = census.add_groups(zk).await.err().filter(|error| *error != AdminError::NoSuchCluster);
        census
    }

    async fn add_groups(&mut self, zk: &Connection) -> Result<(), AdminError> {
        let names = admin::list_groups(&zk.operation()).await?;
        let mut result = Ok(());
        self.deleted = names.deleted;
        let read = |name: String| async move {
            let view = admin::read(&zk.operation(), &name).await?;
            Ok((Footprint::read(zk, &view).await, view.ballot.is_deleted()))
        };
        let mut groups = stream::iter(names.existing).map(read).buffered(REQUESTS_IN_FLIGHT);
        while let Some(group) = groups.next().await {
            match group {
                Ok((group, false)) => self.groups.push(group),
                Ok((group, true)) => self.deleted.push(group.name),
                Err(error @ AdminError::NoAnswer { .. }) => return Err(error),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    pub(super) fn heap_bytes(&self) -> u64 {
        heap_bytes_of_groups(self.groups.iter().map(Footprint::share))
    }
}

/// The size of some znodes and of all below them. It is approximate while they change.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TreeSize {
    pub(super) usage: Usage,
    /// The length of the znodes' paths. A server's own total includes the paths, and a quota does not.
    pub(super) path_bytes: u64,
}

impl TreeSize {
    /// Measures the trees at `paths`, which are within the cluster. No data is read.
    pub(super) async fn read(zk: &Connection, mut paths: Vec<String>) -> Result<Self, AdminError> {
        let mut size = Self::default();
        while !paths.is_empty() {
            let level = stream::iter(std::mem::take(&mut paths));
            let mut znodes = level.map(|path| visit(zk, zk.path(&path))).buffer_unordered(REQUESTS_IN_FLIGHT);
            while let Some(znode) = znodes.try_next().await? {
                let Some((path, bytes, children)) = znode else { continue };
                size.usage = size.usage.plus(Usage { bytes, znodes: 1 });
                size.path_bytes += path.len() as u64;
                paths.extend(children.iter().map(|child| format!("{}/{child}", &path[zk.root().len()..])));
            }
        }
        Ok(size)
    }
}

/// Returns a znode's path, size and children, if it exists.
async fn visit(zk: &Connection, path: String) -> Result<Option<(String, u64, Vec<String>)>, AdminError> {
    let Reply::Stat(Some(stat)) = read(zk, &path, |path| Request::Exists { path, watch: false }).await? else {
        return Ok(None);
    };
    let children = if stat.num_children > 0 { children(zk, &path).await? } else { Vec::new() };
    Ok(Some((path, stat.data_length.unsigned_abs().into(), children)))
}

/// Lists an absolute path. A missing znode has no children.
pub(super) async fn children(zk: &Connection, path: &str) -> Result<Vec<String>, AdminError> {
    match read(zk, path, |path| Request::Children { path, watch: false }).await? {
        Reply::Children(Some(names)) => Ok(names),
        _ => Ok(Vec::new()),
    }
}

/// Repeats a read of an absolute path until it is answered.
pub(super) async fn read(zk: &Connection, path: &str, request: fn(String) -> Request) -> Result<Reply, AdminError> {
    let answered = async {
        loop {
            match zk.send(request(path.to_owned())).await {
                Outcome::Ok(reply) => return Ok(reply),
                Outcome::Refused(Refusal { reason, .. }) => {
                    return Err(AdminError::Refused { path: path.into(), reason });
                }
                Outcome::Unknown(_) => {}
            }
        }
    };
    runtime::timeout(TIMEOUT, answered).await.map_err(|_| zk.no_answer())?
}
