//! Chooses the ACL of new znodes. ZooKeeper itself inherits none.
//!
//! | Identity | ACL |
//! |---|---|
//! | Configured credentials | Private to them |
//! | Only a certificate, or a Kerberos ticket that was not asked for | That of the cluster. A new cluster is private. |
//! | None, or the secret of a dedicated ensemble | Open |
//!
//! Identities of the second kind often differ between the nodes and their operator. In an existing cluster, an ACL for
//! the creator alone would lock the others out.

use std::sync::{Arc, OnceLock};

use zookeeper_client::{Acl, AuthId, Client, Error, Permission};

use super::acl::{admits_anyone, creator, lets_anyone_write, whole_acl};
use super::config::Config;
use crate::format::path::NODES;

/// The choice of one client, for all its sessions. Clones share it.
#[derive(Clone)]
pub(super) struct NewAcl {
    config: Arc<Config>,
    known: Arc<OnceLock<Arc<[Acl]>>>,
}

impl NewAcl {
    pub(super) fn new(config: &Config) -> Self {
        Self { config: Arc::new(config.clone()), known: Arc::default() }
    }

    /// Returns the ACL. It waits for ZooKeeper only until it has once read the cluster's.
    pub(super) async fn get(&self, client: &Client) -> Result<Arc<[Acl]>, Error> {
        if let Some(known) = self.known.get() {
            return Ok(Arc::clone(known));
        }
        let acl = if self.config.security.has_credentials(&self.config.address) {
            vec![creator()]
        } else if !self.config.needs_acls() {
            // A later session may have to use a ticket, so this is not kept.
            return Ok(Arc::new([Acl::new(Permission::ALL, AuthId::anyone())]));
        } else {
            let root = self.config.cluster_path.as_deref().unwrap_or("/");
            // A lagging server could show an existing cluster as missing.
            client.sync("/").await?;
            let nodes = format!("{}{NODES}", root.trim_end_matches('/'));
            if matches!(client.check_stat(&nodes).await, Ok(None)) {
                return of_new_cluster(client, root).await;
            }
            whole_acl(client, &nodes).await?.unwrap_or_else(|| vec![creator()])
        };
        Ok(Arc::clone(self.known.get_or_init(|| acl.into())))
    }
}

/// An operator may have created the root, with an ACL that lists the identities of all nodes.
async fn of_new_cluster(client: &Client, root: &str) -> Result<Arc<[Acl]>, Error> {
    let prepared = whole_acl(client, root).await?.filter(|acl| !acl.iter().any(lets_anyone_write));
    let mut acl = prepared.unwrap_or_default();
    // Everybody may be allowed to read the root, which has no data of any group.
    acl.retain(|entry| !admits_anyone(entry));
    Ok(if acl.is_empty() { vec![creator()] } else { acl }.into())
}
