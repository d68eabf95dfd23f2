//! Restricts every znode of an existing cluster to the current credentials.
//!
//! Each step sets one ACL, and every znode stays accessible with either the previous or the current credentials. An
//! interrupted run can therefore be repeated. Parents are restricted before their children are listed, so a znode that
//! the walk misses was created by a holder of the current credentials.
//!
//! The server's digest algorithm is configurable, so the spelling of the credentials is learned from the ACL of an
//! ephemeral znode. The ACL of each node's `live` znode shows whether that node would be locked out.

use std::future::Future;
use std::path::Path;
use std::time::Duration;

use bequest_security::SecurityError;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{sleep, timeout};
use zookeeper_client::{Acl, Acls, Client, CreateMode, Error, Permission};

use super::config::Config;
use super::search::Ensemble;
use super::security::Security;
use crate::format::path::{self, GROUPS, NODES};
use crate::zk::address::Address;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const ATTEMPTS_MAX: u32 = 5;
/// Few enough to leave the ensemble to the nodes' appends.
const ZNODES_IN_FLIGHT: usize = 16;
const PROBE_PREFIX: &str = "acl-probe-";

/// What the restriction of a cluster's znodes has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Secured {
    /// The number of znodes that were checked.
    pub checked: u64,
    /// The number of znodes whose ACL was replaced.
    pub changed: u64,
    /// Running nodes that have other credentials too, and still grant them access to new znodes.
    pub nodes_with_other_credentials: Vec<u64>,
    /// Whether the cluster's root was left unchanged, because it has children of other applications.
    pub is_root_shared: bool,
}

/// An error from restricting a cluster's znodes. Repeating the call is safe.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecureError {
    /// The file of previous credentials cannot be used.
    #[error(transparent)]
    Previous(#[from] SecurityError),
    /// There are no current credentials.
    #[error(
        "no credentials to secure the cluster with; pass --zk-credentials, --zk-kerberos, or the --secret-file of a \
         shared ensemble"
    )]
    NoCredentials,
    /// There is no cluster at the address.
    #[error("no cluster: address={address}; check the path")]
    #[non_exhaustive]
    NoCluster {
        /// The address, without the password.
        address: String,
    },
    /// Running nodes would lose access. No ACL was changed.
    #[error(
        "running nodes lack these credentials and would be locked out: nodes={nodes:?}; give them the credentials \
         first, or stop them and wait for their sessions to expire"
    )]
    #[non_exhaustive]
    NodesLackCredentials {
        /// The nodes.
        nodes: Vec<u64>,
    },
    /// Neither the current nor the previous credentials may change a znode.
    #[error(
        "access denied by zookeeper: path={path}; pass the credentials that protect it with --previous-credentials"
    )]
    #[non_exhaustive]
    Denied {
        /// The znode.
        path: String,
    },
    /// ZooKeeper is unreachable or fails.
    #[error("cannot use zookeeper: {cause}; fix the cause and repeat the command")]
    #[non_exhaustive]
    Unavailable {
        /// The last failure.
        cause: String,
    },
}

/// Grants the credentials in `security` and `address` all access to the cluster's znodes, and removes everybody else's.
///
/// This secures an open cluster. With `previous`, a [credentials file](Security::with_credentials_file) that has access
/// now, it rotates the credentials. Nodes keep running. Parents of the cluster's path are not changed.
///
/// # Errors
/// See [`SecureError`].
pub async fn secure(address: &Address, previous: Option<&Path>, security: &Security) -> Result<Secured, SecureError> {
    if !security.has_credentials(address) {
        return Err(SecureError::NoCredentials);
    }
    let previous = previous.map(|path| security.clone().with_credentials_file(path)).transpose()?;
    let anonymous = Address { credentials: None, ..address.clone() };
    let mut report = Secured::default();
    let mut attempts = 0;
    loop {
        let current = open(address, security).await?;
        let previous = match &previous {
            Some(security) => Some(open(&anonymous, security).await?),
            None => None,
        };
        attempts += 1;
        match Box::pin(Sessions { address, current, previous }.secure(&mut report)).await {
            Err(SecureError::Unavailable { .. }) if attempts < ATTEMPTS_MAX => sleep(RETRY_DELAY).await,
            result => return result.map(|()| report),
        }
    }
}

async fn open(address: &Address, security: &Security) -> Result<Client, SecureError> {
    let mut search = Ensemble::new(Config { security: security.clone(), ..Config::new(address.clone()) }).search();
    let mut cause = "no response".to_owned();
    let attempts = async {
        loop {
            let outage = match search.next().await {
                Ok(opened) => return Some(opened.client),
                Err(outage) => outage,
            };
            cause = format!("{}: {}", outage.problem, outage.details);
            if outage.is_rejection {
                return None;
            }
        }
    };
    let client = timeout(CONNECT_TIMEOUT, attempts).await.ok().flatten();
    client.ok_or_else(|| SecureError::Unavailable { cause: format!("address={address}, {cause}") })
}

struct Sessions<'a> {
    address: &'a Address,
    current: Client,
    previous: Option<Client>,
}

impl Sessions<'_> {
    async fn secure(&self, report: &mut Secured) -> Result<(), SecureError> {
        self.current.sync("/").await.map_err(|error| self.error("/", error))?;
        let children = self.children("/").await?;
        if ![GROUPS, NODES].iter().all(|part| children.iter().any(|child| child == part)) {
            return Err(SecureError::NoCluster { address: self.address.to_string() });
        }
        let wanted = self.current_acl().await?;
        report.nodes_with_other_credentials = self.check_nodes(&wanted).await?;
        let is_foreign =
            |child: &String| ![GROUPS, NODES].contains(&child.as_str()) && !child[1..].starts_with(PROBE_PREFIX);
        report.is_root_shared = children.iter().any(is_foreign);
        report.checked = 0;
        if !report.is_root_shared {
            let (is_changed, _) = self.restrict("/", &wanted).await?;
            report.changed += u64::from(is_changed);
            report.checked += 1;
        }
        let mut level = vec![GROUPS.to_owned(), NODES.to_owned()];
        while !level.is_empty() {
            let wanted = &wanted;
            let visits =
                stream::iter(std::mem::take(&mut level)).map(|path| async move { self.restrict(&path, wanted).await });
            let mut visits = visits.buffer_unordered(ZNODES_IN_FLIGHT);
            while let Some((is_changed, children)) = visits.try_next().await? {
                report.checked += 1;
                report.changed += u64::from(is_changed);
                // A `live` znode ends with its session, and until then shows that session's credentials.
                level.extend(
                    children.into_iter().filter(|child| !(child.starts_with(NODES) && child.ends_with("/live"))),
                );
            }
        }
        Ok(())
    }

    /// Asks ZooKeeper how it spells the current credentials in an ACL. Its digest algorithm is configurable.
    async fn current_acl(&self) -> Result<Vec<Acl>, SecureError> {
        let probe = &format!("/{PROBE_PREFIX}{:016x}", rand::random::<u64>());
        let options = &CreateMode::Ephemeral.with_acls(Acls::anyone_all());
        self.either("/", |client| client.create(probe, &[], options)).await?;
        let expanded = async {
            self.current.set_acl(probe, &Acls::creator_all(), Some(0)).await?;
            self.current.get_acl(probe).await
        };
        let (acl, stat) = expanded.await.map_err(|error| self.error(probe, error))?;
        self.either(probe, |client| client.delete(probe, None)).await?;
        let acl = without_certificates(acl);
        if acl.is_empty() || stat.aversion != 1 {
            let cause = "it does not use these credentials in ACLs; check its authProvider settings".to_owned();
            return Err(SecureError::Unavailable { cause });
        }
        Ok(acl)
    }

    /// Fails if a running node has none of the `wanted` identities. Returns the nodes that have others as well.
    async fn check_nodes(&self, wanted: &[Acl]) -> Result<Vec<u64>, SecureError> {
        let mut lacking = Vec::new();
        let mut with_others = Vec::new();
        let mut nodes: Vec<u64> =
            self.children(NODES).await?.iter().filter_map(|node| path::number(&node[NODES.len() + 1..], 20)).collect();
        nodes.sort_unstable();
        for node in nodes {
            match self.current.get_acl(&path::live(node)).await.map(|(acl, _)| without_certificates(acl)) {
                Ok(acl) if acl.iter().all(|entry| wanted.contains(entry)) => {}
                Ok(acl) if acl.iter().any(|entry| wanted.contains(entry)) => with_others.push(node),
                Ok(_) | Err(Error::NoAuth) => lacking.push(node),
                Err(Error::NoNode) => {}
                Err(error) => return Err(self.error(&path::live(node), error)),
            }
        }
        if lacking.is_empty() { Ok(with_others) } else { Err(SecureError::NodesLackCredentials { nodes: lacking }) }
    }

    /// Gives one znode the `wanted` ACL. Returns whether that changed it, and its children.
    async fn restrict(&self, path: &str, wanted: &[Acl]) -> Result<(bool, Vec<String>), SecureError> {
        let is_wanted = |acl: Vec<Acl>| {
            let acl = without_certificates(acl);
            acl.iter().all(|entry| wanted.contains(entry)) && wanted.iter().all(|entry| acl.contains(entry))
        };
        let (is_changed, stat) = match self.current.get_acl(path).await.map(|(acl, stat)| (is_wanted(acl), stat)) {
            Ok((true, stat)) => (false, Some(stat)),
            Ok((false, _)) | Err(Error::NoAuth) => {
                let stat = self.either(path, |client| client.set_acl(path, wanted, None)).await?;
                (stat.is_some(), stat)
            }
            // The leader has trimmed the znode.
            Err(Error::NoNode) => (false, None),
            Err(error) => return Err(self.error(path, error)),
        };
        if stat.is_none_or(|stat| stat.num_children == 0) {
            return Ok((is_changed, Vec::new()));
        }
        // The other session may have set the ACL, on a server that is ahead of this one.
        self.current.sync(path).await.map_err(|error| self.error(path, error))?;
        Ok((is_changed, self.children(path).await?))
    }

    async fn children(&self, path: &str) -> Result<Vec<String>, SecureError> {
        let names = self.either(path, |client| client.list_children(path)).await?.unwrap_or_default();
        Ok(names.iter().map(|name| format!("{}/{name}", path.trim_end_matches('/'))).collect())
    }

    /// Sends a request with the current credentials and, if denied, with the previous ones. `None` if the znode is
    /// gone.
    async fn either<'s, T, F>(&'s self, path: &str, request: impl Fn(&'s Client) -> F) -> Result<Option<T>, SecureError>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let result = match (request(&self.current).await, &self.previous) {
            (Err(Error::NoAuth), Some(previous)) => request(previous).await,
            (result, _) => result,
        };
        match result {
            Ok(output) => Ok(Some(output)),
            Err(Error::NoNode) => Ok(None),
            Err(error) => Err(self.error(path, error)),
        }
    }

    fn error(&self, path: &str, error: Error) -> SecureError {
        let root = self.address.chroot.trim_end_matches('/');
        let path = if path == "/" { self.address.chroot.clone() } else { format!("{root}{path}") };
        match error {
            Error::NoAuth => SecureError::Denied { path },
            error => SecureError::Unavailable { cause: format!("path={path} error={error}") },
        }
    }
}

/// ZooKeeper adds the creator's TLS certificate to an ACL. Those entries differ between nodes, and are not compared.
fn without_certificates(mut acl: Vec<Acl>) -> Vec<Acl> {
    acl.retain(|entry| entry.scheme() != "x509" || entry.permission() != Permission::ALL);
    acl
}
