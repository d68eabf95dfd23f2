//! Looks up the cluster and its groups in ZooKeeper, before the core is involved.

use std::time::{Duration, Instant};

use bequest_recovery::address::Address;
use bequest_recovery::admin::{self, AdminError, Change, GroupView, Transport};
use bequest_recovery::history::{Cause, Rollback};
use bequest_recovery::keeper::{Fault, Op, Outcome, Reason, Reply, Request};
use bequest_recovery::path::{GroupPaths, NODES};
use bequest_recovery::record::{self, Genesis, Uuid};
use bytes::Bytes;

use super::error::{JoinError, OpenError};
use crate::driver::requester::Requester;
use crate::driver::runtime;
use crate::error::{GroupError, NodeError};
use crate::state_machine::traits::CHUNK_BYTES_MAX;

// The largest request that a node sends: one chunk or entry, plus overhead.
const REQUEST_BYTES_MAX: usize = CHUNK_BYTES_MAX + 8 * 1024;
// Consecutive failures of a large request, while small ones succeed, before its size is reported as the cause.
const LARGE_ATTEMPTS: usize = 3;
const PAUSE: Duration = Duration::from_millis(200);
const LOG_PAUSE: Duration = Duration::from_secs(5);

/// Waits for ZooKeeper and returns whether the cluster exists. If it does, checks that large requests succeed.
pub(super) async fn cluster_exists(requester: &Requester, address: &Address) -> Result<bool, OpenError> {
    let mut logged: Option<Instant> = None;
    let mut large_attempts = 0;
    loop {
        let cause = match requester.request(Request::Get { path: "/".to_owned(), watch: false }).await {
            Outcome::Ok(Reply::Data(found)) if found.as_ref().is_none_or(|(data, _)| data.is_empty()) => {
                return Ok(false);
            }
            Outcome::Ok(_) => match probe_request_sizes(requester).await {
                (Outcome::Ok(_), _) => return Ok(true),
                (Outcome::Refused(refusal), _) if refusal.reason == Reason::NoAuth => return Err(denied(NODES)),
                // The path holds other data, or the cluster's znodes were deleted.
                (Outcome::Refused(refusal), _) if refusal.reason == Reason::NoNode => {
                    return Err(OpenError::Node(NodeError::NoSuchCluster { path: NODES.to_owned() }));
                }
                (Outcome::Refused(refusal), _) => format!("{refusal:?}"),
                (Outcome::Unknown(cause), is_large) => {
                    // A timeout or a replaced session says nothing about the size.
                    let is_rejected = is_large && cause.fault == Some(Fault::RequestSize);
                    large_attempts = if is_rejected { large_attempts + 1 } else { 0 };
                    if large_attempts >= LARGE_ATTEMPTS {
                        return Err(OpenError::RequestTooLarge { bytes: REQUEST_BYTES_MAX });
                    }
                    cause.text
                }
            },
            Outcome::Refused(refusal) if refusal.reason == Reason::NoAuth => return Err(denied("/")),
            Outcome::Refused(refusal) => format!("{refusal:?}"),
            Outcome::Unknown(cause) => {
                // Small requests fail too, so size is not the cause.
                large_attempts = 0;
                cause.text
            }
        };
        if logged.is_none_or(|logged| logged.elapsed() >= LOG_PAUSE) {
            logged = Some(Instant::now());
            tracing::warn!(%address, cause, "waiting for zookeeper");
        }
        runtime::sleep(PAUSE).await;
    }
}

/// Sends a small request and, if it succeeds, the largest. Returns the last outcome and whether it is the large one's.
async fn probe_request_sizes(requester: &Requester) -> (Outcome, bool) {
    match probe_request(requester, 0).await {
        Outcome::Ok(_) => (probe_request(requester, REQUEST_BYTES_MAX).await, true),
        other => (other, false),
    }
}

/// Creates and deletes a znode of this size in one transaction. It leaves nothing to clean up, but is still replicated
/// between the servers.
async fn probe_request(requester: &Requester, bytes: usize) -> Outcome {
    let path = format!("{NODES}/size-{:016x}", rand::random::<u64>());
    let data = Bytes::from(vec![0; bytes]);
    let create = Op::Create { path: path.clone(), data, ephemeral: false };
    requester.request(Request::Multi(vec![create, Op::Delete { path, version: Some(0) }])).await
}

fn denied(path: &str) -> OpenError {
    OpenError::Node(NodeError::Denied { path: path.to_owned() })
}

/// A node's session waits for ZooKeeper without a timeout.
impl Transport for Requester {
    async fn request(&self, request: Request) -> Result<Outcome, AdminError> {
        let outcome = Requester::request(self, request).await;
        if let Outcome::Unknown(cause) = &outcome {
            tracing::debug!(cause = cause.text, "waiting for zookeeper");
            runtime::sleep(PAUSE).await;
        }
        Ok(outcome)
    }
}

/// Reads a group's current configuration. Returns `None` if that fails: [`read_metadata`] or the core then reports why.
pub(super) async fn read_group(requester: &Requester, name: &str) -> Option<GroupView> {
    admin::read(requester, name).await.ok()
}

/// Checks that `node` may join the group. `stored` is the group of that name on its disk.
pub(super) fn check_membership(view: &GroupView, node: u64, stored: Option<Uuid>) -> Result<(), GroupError> {
    if view.ballot.is_deleted() {
        return Err(GroupError::Deleted { name: view.name.clone(), uuid: view.uuid });
    }
    if view.ballot.is_restoring() {
        return Err(GroupError::Restoring { name: view.name.clone() });
    }
    if let Some(error) = GroupError::retired(&view.name, &view.ballot) {
        return Err(error);
    }
    let members = view.members().to_vec();
    match stored {
        _ if members.contains(&node) => Ok(()),
        None => Err(GroupError::NotAVoter { node, voters: members }),
        Some(local) if local == view.uuid => Err(GroupError::Removed { node, members }),
        Some(local) => Err(GroupError::OtherGroup { name: view.name.clone(), local, found: view.uuid }),
    }
}

/// Retires a group that a rollback has brought back in place of a later one. Returns the error to fail the join with.
pub(super) async fn retire_rolled_back(requester: &Requester, view: &GroupView, evidence: Rollback) -> GroupError {
    let error =
        GroupError::WentBackwards { what: "restore", seen: evidence.seen.clone(), found: evidence.found.clone() };
    let change = Change::Retire(view.uuid, Box::new(Cause::Rollback(evidence)));
    if !view.ballot.is_deleted()
        && let Err(error) = Box::pin(admin::change(requester, &view.name, &change, rand::random())).await
    {
        tracing::error!(group = view.name, %error, "cannot retire a group that was rolled back");
    }
    error
}

/// Raises a group that is stored at level 1, before its replica starts. That fences the leader, which may run at level 1.
pub(super) async fn migrate(requester: &Requester, view: &GroupView) -> Result<(), GroupError> {
    if view.ballot.config.is_some() {
        return Ok(());
    }
    match Box::pin(admin::change(requester, &view.name, &Change::UpgradeToJoin, rand::random())).await {
        Ok(_) => {
            tracing::info!(group = view.name, "migrated the group from level 1 to level 2");
            Ok(())
        }
        Err(AdminError::Deleted { name }) => Err(GroupError::Deleted { name, uuid: view.uuid }),
        Err(AdminError::Refused { path, reason: Reason::NoAuth }) => Err(GroupError::Denied { path }),
        // A full quota must not lock out a running group. The replica takes the members and limits from the genesis.
        Err(error @ (AdminError::Refused { .. } | AdminError::Inconsistent { .. })) => {
            tracing::warn!(
                group = view.name,
                %error,
                "cannot migrate the group to level 2; run `bequest upgrade` once ZooKeeper accepts writes"
            );
            Ok(())
        }
        Err(error) => Err(GroupError::Failed { message: format!("cannot migrate the group to level 2: {error}") }),
    }
}

impl GroupError {
    /// Whether the node is not meant to run the group, as opposed to being unable to.
    pub(crate) fn releases_node(&self) -> bool {
        use GroupError::*;
        matches!(
            self,
            Left | Removed { .. }
                | NotAVoter { .. }
                | Deleted { .. }
                | Retired { .. }
                | NoSuchGroup { .. }
                | Restoring { .. }
        )
    }
}

/// What a join needs to know about a group.
pub(super) struct Metadata {
    pub(super) uuid: Uuid,
    pub(super) genesis: Genesis,
    /// `None` if the group's ballot cannot be read. The replica then stops, and reports why.
    pub(super) view: Option<Box<GroupView>>,
}

/// Reads a group's metadata. Waits for ZooKeeper without a timeout.
pub(super) async fn read_metadata(requester: &Requester, name: &str) -> Result<Metadata, JoinError> {
    let path = GroupPaths::new(name).genesis().to_owned();
    loop {
        match requester.request(Request::Get { path: path.clone(), watch: false }).await {
            Outcome::Ok(Reply::Data(Some((data, _)))) => {
                let damaged = |what| GroupError::Damaged { path: path.clone(), index: 0, what };
                let genesis: Genesis = record::open(&data, None).map_err(|error| damaged(error.to_string()))?;
                let uuid = Uuid::from_slice(&genesis.uuid).ok_or_else(|| damaged("uuid".to_owned()))?;
                return Ok(Metadata { uuid, genesis, view: None });
            }
            // A server may lag, so only a transaction proves that a znode does not exist.
            Outcome::Ok(_) if is_missing(requester, NODES).await => {
                return Err(NodeError::NoSuchCluster { path: NODES.to_owned() }.into());
            }
            Outcome::Ok(_) if is_missing(requester, &path).await => return Err(GroupError::NoSuchGroup { path }.into()),
            Outcome::Refused(_) => return Err(GroupError::Denied { path }.into()),
            Outcome::Ok(_) => {}
            Outcome::Unknown(cause) => tracing::debug!(cause = cause.text, "waiting for zookeeper"),
        }
        runtime::sleep(PAUSE).await;
    }
}

/// Whether a transaction says that the znode does not exist.
async fn is_missing(requester: &Requester, path: &str) -> bool {
    let check = Op::Check { path: path.to_owned(), version: 0 };
    let outcome = requester.request(Request::Multi(vec![check])).await;
    matches!(outcome, Outcome::Refused(refusal) if refusal.reason == Reason::NoNode)
}
