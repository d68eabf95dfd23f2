//! Sets and inspects the ACLs around a cluster.
//!
//! The module `new_acl` chooses the ACL of each znode that is created through the `Keeper`. This one handles the others:
//! shared parents, a root that an operator created, and znodes written before credentials were added.
//!
//! Each public function opens its own session and retries until ZooKeeper answers. The caller sets the time limit.

use std::collections::VecDeque;
use std::future::Future;
use std::time::Duration;

use tracing::{debug, warn};
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Error, Permission};

use super::config::Config;
use super::search::Ensemble;
use super::security::Security;
use crate::format::path::{GROUPS, NODES};
use crate::format::record::{self, Registration};
use crate::zk::address::Address;
use crate::zk::keeper::Op;

const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Bounds the load that [`find_unprotected`] puts on ZooKeeper each time a node starts.
const INSPECTED_MAX: usize = 256;

/// Prepares the path of a new cluster that is to be private.
///
/// Missing parents get the ACL of the znode above them, so whoever could use that znode can use them too. An existing
/// root without data or children is closed to anonymous writers. A step that ZooKeeper denies is skipped: creating the
/// cluster then fails, or [`find_unprotected`] reports the root.
pub async fn prepare_root(address: &Address, security: &Security) {
    let root = address.chroot.as_str();
    with_session(address, security, |client| async move {
        let mut above = "/";
        for (end, _) in root.match_indices('/').skip(1) {
            unless_refused(create_parent(&client, above, &root[..end]).await)?;
            above = &root[..end];
        }
        unless_refused(protect_root(&client, root).await).map(drop)
    })
    .await;
}

/// Returns a znode below the root that anyone may read or modify, or else the root if anyone may modify that. Searches a
/// bounded number of znodes, breadth first.
pub async fn find_unprotected(address: &Address, security: &Security) -> Option<String> {
    inspect(address, security).await.ok().flatten()
}

/// Like [`find_unprotected`], but does not take an unreadable ACL for a safe one.
///
/// # Errors
/// The path of a znode whose ACL cannot be read, unless another is unprotected.
pub async fn inspect(address: &Address, security: &Security) -> Result<Option<String>, String> {
    let root = address.chroot.as_str();
    with_session(address, security, |client| async move {
        // Other children of the root are not part of the cluster.
        let prefix = root.trim_end_matches('/');
        let mut queue = VecDeque::from([root.to_owned(), format!("{prefix}{GROUPS}"), format!("{prefix}{NODES}")]);
        let mut budget = INSPECTED_MAX - queue.len();
        let mut result = Ok(None);
        let mut open_root = None;
        while let Some(path) = queue.pop_front() {
            let read = client.get_acl(&path).await;
            if matches!(read, Err(Error::NoAuth)) {
                result = Err(path.clone());
            }
            let Some((acl, stat)) = unless_refused(read)? else { continue };
            if path == root {
                open_root = acl.iter().any(lets_anyone_write).then_some(path);
                continue;
            }
            if acl.iter().any(admits_anyone) {
                return Ok(Ok(Some(path)));
            }
            if stat.num_children > 0 && budget > 0 {
                let mut children = unless_refused(client.list_children(&path).await)?.unwrap_or_default();
                children.truncate(budget);
                budget -= children.len();
                queue.extend(children.iter().map(|child| format!("{path}/{child}")));
            }
        }
        Ok(if open_root.is_some() { Ok(open_root) } else { result })
    })
    .await
}

async fn create_parent(client: &Client, above: &str, path: &str) -> Result<(), Error> {
    let mut acl = unless_refused(client.get_acl(above).await)?.map(|(acl, _)| acl).unwrap_or_default();
    let incomplete = acl.is_empty() || acl.iter().any(is_masked);
    acl.retain(|entry| !is_masked(entry));
    // An entry for the creator would show the password's digest to everyone with the admin permission.
    if !acl.contains(&Acl::new(Permission::ALL, AuthId::anyone())) {
        acl.push(creator());
    }
    client.create(path, &[], &CreateMode::Persistent.with_acls(Acls::new(&acl))).await?;
    if incomplete {
        warn!(path, from = above, "could not copy the whole ACL to a new parent znode; set it if the znode is shared");
    }
    Ok(())
}

/// The ACL for a transaction that creates a node's placeholder, which is that of the registrations' parent.
///
/// The node must replace the placeholder, and may have another identity than the operator. Returns `None` for any other
/// transaction, or if this session cannot read the whole ACL.
pub(super) async fn of_placeholder(client: &Client, ops: &[Op]) -> Result<Option<Vec<Acl>>, Error> {
    let parent = ops.iter().find_map(|op| {
        let Op::Create { path, data, .. } = op else { return None };
        let parent = path.rsplit_once('/').map(|(parent, _)| parent).filter(|parent| parent.ends_with(NODES))?;
        record::open::<Registration>(data, None).is_ok_and(|found| !found.has_started()).then_some(parent)
    });
    let Some(parent) = parent else { return Ok(None) };
    whole_acl(client, parent).await
}

/// Returns the ACL of a znode, or `None` if it is missing, or this session cannot read all of it.
pub(super) async fn whole_acl(client: &Client, path: &str) -> Result<Option<Vec<Acl>>, Error> {
    let acl = unless_refused(client.get_acl(path).await)?.map(|(acl, _)| acl);
    Ok(acl.filter(|acl| !acl.is_empty() && !acl.iter().any(is_masked)))
}

async fn protect_root(client: &Client, root: &str) -> Result<(), Error> {
    let (mut acl, stat) = client.get_acl(root).await?;
    // A znode with data or children may be in use by another application.
    if stat.data_length == 0 && stat.num_children == 0 && acl.iter().any(lets_anyone_write) {
        acl.retain(|entry| !lets_anyone_write(entry));
        acl.push(creator());
        client.set_acl(root, &acl, Some(stat.aversion)).await?;
    }
    Ok(())
}

pub(super) fn creator() -> Acl {
    Acl::new(Permission::ALL, AuthId::authed())
}

pub(super) fn admits_anyone(entry: &Acl) -> bool {
    *entry.auth_id() == AuthId::anyone()
}

pub(super) fn lets_anyone_write(entry: &Acl) -> bool {
    admits_anyone(entry) && !Permission::READ.has(entry.permission())
}

/// ZooKeeper hides password digests from readers without the admin permission.
fn is_masked(entry: &Acl) -> bool {
    entry.scheme() == "digest" && entry.id().ends_with(":x")
}

/// Turns a refusal that a retry would not change into `None`.
fn unless_refused<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Error::NoNode | Error::NodeExists | Error::NoAuth | Error::InvalidAcl | Error::QuotaExceeded) => Ok(None),
        Err(Error::NoChildrenForEphemerals | Error::BadArguments(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Repeats idempotent `work`, each time on a new session without a chroot, until it succeeds.
async fn with_session<T, F>(address: &Address, security: &Security, work: impl Fn(Client) -> F) -> T
where
    F: Future<Output = Result<T, Error>>,
{
    let root = Address { chroot: "/".to_owned(), ..address.clone() };
    let ensemble = Ensemble::new(Config { security: security.clone(), ..Config::new(root) });
    loop {
        let mut search = ensemble.search();
        let client = loop {
            match search.next().await {
                Ok(opened) => break opened.client,
                Err(outage) => debug!(?outage, "cannot connect to ZooKeeper, retrying"),
            }
        };
        drop(search);
        match work(client).await {
            Ok(output) => return output,
            Err(error) => debug!(%error, "ACL request failed, retrying"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
