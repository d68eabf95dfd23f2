//! Creates a cluster and its groups in ZooKeeper. Opening a node or joining a group never creates them.
//!
//! Each step is one idempotent transaction, so a call can be repeated after a crash or a lost reply.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bequest_recovery::address::{Address, AddressError};
use bequest_recovery::genesis::{cluster_parents, cluster_record, found_group};
use bequest_recovery::keeper::{KeeperEvent, Op, Outcome, Reason, Refusal, Reply, Request};
use bequest_recovery::path::{valid_group_name, GroupPaths, GROUPS};
use bequest_recovery::record::{open, Cluster, Genesis, Limits, Record, RecordError, Uuid};
use bequest_recovery::zookeeper::{self, acl, ZooKeeper};
use bytes::Bytes;
use tokio::runtime::Handle;

use super::config::valid_node_id;
use crate::driver::requester::{Requester, Waiting};

/// The maximum number of nodes in a group.
///
/// With seven witnesses beside them, one node and ZooKeeper are a majority.
pub const VOTERS_MAX: usize = 7;

// With less there would be no room between one snapshot and the next.
const WAL_BYTES_MIN: u64 = 64 << 10;
const WAL_SEGMENTS_MIN: u64 = 100;
// Far more than any ZooKeeper holds in its memory.
const LIMIT_MAX: u64 = 1 << 40;
/// Of a larger state no snapshot could be made, as that has a bounded number of chunks; and without one its log would be full for ever.
const STATE_BYTES_MAX: u64 = 1 << 30;

// How long the whole act may take while ZooKeeper does not answer.
const BOOTSTRAP_LIMIT: Duration = Duration::from_secs(30);
const ACL_CHECK_LIMIT: Duration = Duration::from_secs(10);

/// Whether [`bootstrap`] created the group or found it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bootstrapped {
    /// The group was created.
    Created,
    /// The very same group was there already. Nothing was changed.
    AlreadyThere,
}

/// An error from [`bootstrap`]. Creation is atomic and safe to retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BootstrapError {
    /// The address is not one.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The name cannot name a group.
    #[error("bad group name: name={name}; 1 to 64 letters, digits, _ - . and no dot first")]
    Name {
        /// The name.
        name: String,
    },
    /// These nodes cannot be a group.
    #[error("bad voters: voters={voters:?}; 1 to {VOTERS_MAX} different node ids, each 1 or above with the highest bit clear")]
    Voters {
        /// The nodes.
        voters: Vec<u64>,
    },
    /// A limit that no group could live with.
    #[error("bad limit: {what}={given}; {min} to {max}")]
    Limit {
        /// Which one, as in [`Limits`].
        what: &'static str,
        /// The value.
        given: u64,
        /// The least it may be.
        min: u64,
        /// The most it may be.
        max: u64,
    },
    /// The group is there, with other voters.
    #[error(
        "group has other voters: name={name} given={given:?} found={found:?}; choose another name, or join it as it is"
    )]
    OtherVoters {
        /// The name.
        name: String,
        /// The voters asked for.
        given: Vec<u64>,
        /// The voters it has.
        found: Vec<u64>,
    },
    /// The group is there, with other limits.
    #[error("group has other limits: name={name} given={given:?} found={found:?}; they are set once")]
    OtherLimits {
        /// The name.
        name: String,
        /// The limits asked for.
        given: Limits,
        /// The limits it has.
        found: Option<Limits>,
    },
    /// The path holds something that is not a cluster of ours.
    #[error("path is in use: path={path} {error}; choose another path")]
    Foreign {
        /// The znode.
        path: String,
        /// What is wrong with its content.
        error: RecordError,
    },
    /// A part of a cluster is there without the cluster, or belongs to something else.
    #[error("cannot create cluster: znode already exists: path={path}; use another path, or delete it if unused")]
    InTheWay {
        /// The znode.
        path: String,
    },
    /// ZooKeeper refuses.
    #[error("refused by zookeeper: path={path} reason={reason:?}; check the ACL and the credentials in the address")]
    Refused {
        /// The znode.
        path: String,
        /// Why.
        reason: Reason,
    },
    /// ZooKeeper did not answer in time. The group may be there or not: call again.
    #[error("no answer from zookeeper: address={address} last={last}; check that it runs, then try again")]
    NoAnswer {
        /// Where it was looked for, without credentials.
        address: String,
        /// What was heard last.
        last: String,
    },
    /// An earlier release read the address as a different path, and a cluster exists there.
    #[error(
        "ambiguous ZooKeeper address: an earlier release read it as another path, and a cluster exists there; \
         use {existing} on every node to keep that cluster, or {intended} for a separate one"
    )]
    AmbiguousPath {
        /// An unambiguous address of the existing cluster, without the password.
        existing: String,
        /// An unambiguous address of the path as it is read now, without the password.
        intended: String,
    },
}

/// Creates a group, and its cluster if that does not exist.
///
/// Missing parents of the path are created too. Returns when the group is durable in ZooKeeper. Must be called within a
/// tokio runtime. If the future is dropped the group may be there or not; calling again is safe.
///
/// With credentials in the address, the cluster's znodes are private to that user, including an empty root that an
/// operator created with the default ACL. New parents get the ACL of the znode above them. The ACLs of an existing
/// cluster are not changed; a warning is logged if they let anyone write.
///
/// # Errors
/// See [`BootstrapError`]; it never leaves a part of a group.
pub async fn bootstrap(
    address: &str,
    name: &str,
    voters: &[u64],
    limits: Limits,
) -> Result<Bootstrapped, BootstrapError> {
    let legacy = Address::legacy(address);
    let address: Address = address.parse()?;
    if !valid_group_name(name) {
        return Err(BootstrapError::Name { name: name.to_owned() });
    }
    let voters = check_voters(voters)?;
    check_limits(&limits)?;
    let setup = Setup::connect(address.clone());
    let create = async {
        if let Some(legacy) = &legacy {
            setup.refuse_cluster_at(legacy).await?;
        }
        setup.create_cluster().await?;
        setup.create_group(name, &voters, limits).await
    };
    let done = tokio::time::timeout(BOOTSTRAP_LIMIT, create).await.map_err(|_| setup.no_answer())??;
    warn_if_unprotected(address).await;
    Ok(done)
}

/// Fails if an earlier release read `address` as another path and a cluster exists there.
///
/// Waits for ZooKeeper without a time limit, but only if the two paths differ.
pub(crate) async fn check_legacy_path(address: &str) -> Result<(), BootstrapError> {
    match Address::legacy(address) {
        Some(legacy) => Setup::connect(address.parse()?).refuse_cluster_at(&legacy).await,
        None => Ok(()),
    }
}

/// Logs a warning if the address has credentials but anyone may modify the cluster's znodes.
pub(crate) async fn warn_if_unprotected(address: Address) {
    if address.credentials.is_none() {
        return;
    }
    match tokio::time::timeout(ACL_CHECK_LIMIT, Box::pin(acl::find_unprotected(&address))).await {
        Ok(None) => {}
        Ok(Some(path)) => tracing::warn!(
            path,
            "znode is writable by anyone although the ZooKeeper address has credentials; give every node the \
             credentials, then run `addauth digest USER:PASSWORD` and `setAcl -R PATH auth::cdrwa` in zkCli.sh \
             (only on paths that no other application uses)"
        ),
        Err(_) => tracing::warn!(%address, "could not check the cluster's ACLs: ZooKeeper did not answer in time"),
    }
}

fn check_voters(voters: &[u64]) -> Result<Vec<u64>, BootstrapError> {
    let mut sorted = voters.to_vec();
    sorted.sort_unstable();
    sorted.dedup();
    let valid = sorted.len() == voters.len()
        && (1..=VOTERS_MAX).contains(&sorted.len())
        && sorted.iter().all(|voter| valid_node_id(*voter));
    if valid {
        Ok(sorted)
    } else {
        Err(BootstrapError::Voters { voters: voters.to_vec() })
    }
}

fn check_limits(limits: &Limits) -> Result<(), BootstrapError> {
    let Limits { wal_bytes, wal_segments, state_bytes } = *limits;
    for (what, given, min, max) in [
        ("wal_bytes", wal_bytes, WAL_BYTES_MIN, LIMIT_MAX),
        ("wal_segments", wal_segments, WAL_SEGMENTS_MIN, LIMIT_MAX),
        ("state_bytes", state_bytes, 1, STATE_BYTES_MAX),
    ] {
        if !(min..=max).contains(&given) {
            return Err(BootstrapError::Limit { what, given, min, max });
        }
    }
    Ok(())
}

/// A session without a chroot, since the parents of the cluster's path are created too.
struct Setup {
    address: Address,
    _keeper: Arc<ZooKeeper>,
    requester: Requester,
    /// The prefix of all paths: the chroot, or empty for `/`.
    root: String,
    failures: Arc<Mutex<Failures>>,
}

/// The latest causes, for [`BootstrapError::NoAnswer`].
#[derive(Default)]
struct Failures {
    connection: Option<String>,
    request: Option<String>,
}

impl Setup {
    fn connect(address: Address) -> Self {
        let (waiting, failures) = (Arc::<Waiting>::default(), Arc::<Mutex<Failures>>::default());
        let sink = {
            let (waiting, failures) = (waiting.clone(), failures.clone());
            move |event| {
                let failure = match waiting.sift(event) {
                    Some(KeeperEvent::Trouble(cause)) => Some(cause),
                    Some(KeeperEvent::Connected { .. }) => None,
                    _ => return,
                };
                failures.lock().unwrap_or_else(PoisonError::into_inner).connection = failure;
            }
        };
        let config = zookeeper::Config::new(Address { chroot: "/".to_owned(), ..address.clone() });
        let keeper = Arc::new(ZooKeeper::start(config, sink, &Handle::current()));
        let root = address.chroot.trim_end_matches('/').to_owned();
        Self { address, requester: Requester::new(&keeper, waiting), _keeper: keeper, root, failures }
    }

    fn no_answer(&self) -> BootstrapError {
        let failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let last = failures.connection.as_deref().or(failures.request.as_deref()).unwrap_or("timed out").to_owned();
        BootstrapError::NoAnswer { address: self.address.to_string(), last }
    }

    async fn refuse_cluster_at(&self, legacy: &Address) -> Result<(), BootstrapError> {
        // A read may be stale, so only a transaction proves that no cluster exists. A denied znode exists.
        let path = format!("{}{GROUPS}", legacy.chroot.trim_end_matches('/'));
        match self.multi(vec![Op::Check { path, version: 0 }]).await {
            Err(Refusal { reason: Reason::NoNode | Reason::BadArguments, .. }) => Ok(()),
            _ => {
                Err(BootstrapError::AmbiguousPath { existing: legacy.to_string(), intended: self.address.to_string() })
            }
        }
    }

    /// Warns about siblings such as `prod,b:2181` or `prod # main` next to a new cluster `prod`. They result from a
    /// different spelling of the address, which [`Self::refuse_cluster_at`] cannot know.
    async fn warn_about_similar_paths(&self) {
        let Some((parent, name)) = self.root.rsplit_once('/') else { return };
        let path = if parent.is_empty() { "/" } else { parent }.to_owned();
        let listed = self.requester.request(Request::Children { path: path.clone(), watch: false }).await;
        let Outcome::Ok(Reply::Children(Some(siblings))) = listed else { return };
        let mut suffixes = siblings.iter().filter_map(|sibling| sibling.strip_prefix(name));
        if suffixes.any(|suffix| suffix.starts_with([',', ' ', '"', '\''])) {
            // The sibling's name is a fragment of an address and may contain a password.
            tracing::warn!(
                parent = path,
                name,
                "creating a new cluster next to a znode of almost the same name; if an earlier release created a \
                 cluster there, use a zk+exact:// address to keep its data"
            );
        }
    }

    async fn create_parents(&self) -> Result<(), BootstrapError> {
        if self.address.credentials.is_some() {
            Box::pin(acl::prepare_root(&self.address)).await;
        }
        // After `prepare_root` these exist, unless ZooKeeper refuses them; the reason is then reported here.
        for (end, _) in self.root.match_indices('/').skip(1) {
            let path = &self.root[..end];
            match self.multi(vec![create(path.to_owned(), Bytes::new())]).await {
                // Who may not create or read here may still be allowed to use what lies below; what is missing is told then.
                Ok(()) | Err(Refusal { reason: Reason::NodeExists | Reason::NoAuth, .. }) => {}
                Err(refusal) => return Err(refused(path, refusal)),
            }
        }
        Ok(())
    }

    async fn create_cluster(&self) -> Result<(), BootstrapError> {
        let record = cluster_record(random_uuid());
        let path = if self.root.is_empty() { "/" } else { &self.root };
        let mut before = None;
        loop {
            let found = self.get(path).await?;
            let first = match found {
                None => create(path.to_owned(), record.clone()),
                // Made by an operator, for instance to set its ACL.
                Some((data, version)) if data.is_empty() => {
                    Op::Set { path: path.to_owned(), data: record.clone(), version }
                }
                Some((data, _)) => return open_record::<Cluster>(path, &data, None).map(drop),
            };
            if before.is_none() {
                self.warn_about_similar_paths().await;
                self.create_parents().await?;
            }
            let ops: Vec<_> = std::iter::once(first).chain(self.below_root(cluster_parents())).collect();
            match self.multi(ops.clone()).await {
                Ok(()) => return Ok(()),
                // Somebody else did it at the same time, or an attempt of this one whose answer was lost: the next look tells. What is
                // still in the way then is something else.
                Err(refusal @ Refusal { reason: Reason::NodeExists | Reason::BadVersion | Reason::NoNode, .. })
                    if before.replace(refusal) != Some(refusal) => {}
                Err(Refusal { op, reason: Reason::NodeExists }) => {
                    let path = ops.get(op).map_or(path, Op::path).to_owned();
                    return Err(BootstrapError::InTheWay { path });
                }
                Err(refusal) => return Err(refused(path, refusal)),
            }
        }
    }

    async fn create_group(&self, name: &str, voters: &[u64], limits: Limits) -> Result<Bootstrapped, BootstrapError> {
        let uuid = random_uuid();
        let path = self.path(GroupPaths::new(name).genesis());
        loop {
            if let Some((data, _)) = self.get(&path).await? {
                let genesis: Genesis = open_record(&path, &data, None)?;
                // By this very act, if an attempt's answer was lost.
                let mine = Uuid::from_slice(&genesis.uuid) == Some(uuid);
                return check_genesis(name, genesis, voters, limits).map(|()| {
                    if mine {
                        Bootstrapped::Created
                    } else {
                        Bootstrapped::AlreadyThere
                    }
                });
            }
            let Request::Multi(ops) = found_group(name, uuid, voters, limits.clone()) else {
                unreachable!("a group is founded by one transaction");
            };
            match self.multi(self.below_root(ops)).await {
                Ok(()) => return Ok(Bootstrapped::Created),
                Err(Refusal { reason: Reason::NodeExists, .. }) => tokio::task::yield_now().await,
                Err(refusal) => return Err(refused(&path, refusal)),
            }
        }
    }

    fn path(&self, path: &str) -> String {
        format!("{}{path}", self.root)
    }

    /// The same operations, below the cluster's path.
    fn below_root(&self, ops: Vec<Op>) -> Vec<Op> {
        let moved = ops.into_iter().map(|op| match op {
            Op::Create { path, data, ephemeral } => Op::Create { path: self.path(&path), data, ephemeral },
            other => unreachable!("founding only creates: {other:?}"),
        });
        moved.collect()
    }

    /// A transaction, issued again until its outcome is definite.
    async fn multi(&self, ops: Vec<Op>) -> Result<(), Refusal> {
        loop {
            match self.requester.request(Request::Multi(ops.clone())).await {
                Outcome::Ok(_) => return Ok(()),
                Outcome::Refused(refusal) => return Err(refusal),
                Outcome::Unknown(cause) => self.wait(cause).await,
            }
        }
    }

    /// Content and version of a znode.
    async fn get(&self, path: &str) -> Result<Option<(Bytes, i32)>, BootstrapError> {
        loop {
            match self.requester.request(Request::Get { path: path.to_owned(), watch: false }).await {
                Outcome::Ok(Reply::Data(found)) => return Ok(found.map(|(data, stat)| (data, stat.version))),
                Outcome::Ok(other) => unreachable!("a get is answered with data: {other:?}"),
                Outcome::Refused(refusal) => return Err(refused(path, refusal)),
                Outcome::Unknown(cause) => self.wait(cause).await,
            }
        }
    }

    async fn wait(&self, cause: String) {
        const PAUSE: Duration = Duration::from_millis(100);
        tracing::debug!(cause, "zookeeper did not answer, trying again");
        self.failures.lock().unwrap_or_else(PoisonError::into_inner).request = Some(cause);
        tokio::time::sleep(PAUSE).await;
    }
}

fn check_genesis(name: &str, genesis: Genesis, voters: &[u64], limits: Limits) -> Result<(), BootstrapError> {
    let name = name.to_owned();
    if genesis.voters != voters {
        return Err(BootstrapError::OtherVoters { name, given: voters.to_vec(), found: genesis.voters });
    }
    if genesis.limits.as_ref() != Some(&limits) {
        return Err(BootstrapError::OtherLimits { name, given: limits, found: genesis.limits });
    }
    Ok(())
}

fn open_record<R: Record>(path: &str, data: &Bytes, uuid: Option<Uuid>) -> Result<R, BootstrapError> {
    open(data, uuid).map_err(|error| BootstrapError::Foreign { path: path.to_owned(), error })
}

fn create(path: String, data: Bytes) -> Op {
    Op::Create { path, data, ephemeral: false }
}

fn refused(path: &str, refusal: Refusal) -> BootstrapError {
    BootstrapError::Refused { path: path.to_owned(), reason: refusal.reason }
}

fn random_uuid() -> Uuid {
    Uuid(rand::random())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_are_one_to_seven_different_node_ids() {
        assert_eq!(check_voters(&[2, 1]), Ok(vec![1, 2]));
        for bad in [&[][..], &[1, 1], &[0], &[1 << 63], &[1, 2, 3, 4, 5, 6, 7, 8]] {
            assert_eq!(check_voters(bad), Err(BootstrapError::Voters { voters: bad.to_vec() }));
        }
    }
}
