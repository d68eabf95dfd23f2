//! The calls of [`Admin`] that concern whom a cluster admits.

use std::path::Path;
use std::time::Duration;

use bequest_recovery::admin::{self, AdminError};
use bequest_recovery::zookeeper::{acl, secure};

use super::admin::Admin;
use crate::driver::runtime;
use crate::security::{ClusterAccess, SecureError, Secured};

const INSPECTION_TIMEOUT: Duration = Duration::from_secs(30);

impl Admin {
    /// Returns whom the cluster is meant to admit, or `None` if release 0.1.8 or earlier has created it, and nobody has
    /// chosen since. Such a cluster works like an insecure one.
    ///
    /// # Errors
    /// If the cluster does not exist.
    pub async fn access(&self) -> Result<Option<ClusterAccess>, AdminError> {
        admin::access(&self.connection.operation()).await
    }

    /// Records whom the cluster is meant to admit. It causes no failover, and protects nothing by itself: it makes nodes
    /// refuse to serve without protection.
    ///
    /// # Errors
    /// [`AdminError::NodesExposed`] if the cluster is to be closed while a running node lacks protection, and
    /// [`AdminError::ZnodeExposed`] while its znodes do.
    pub async fn set_access(&self, access: ClusterAccess) -> Result<bool, AdminError> {
        if access == ClusterAccess::Closed {
            self.require_private_znodes().await?;
        }
        admin::set_access(&self.connection.operation(), access).await
    }

    /// Only an identity can make znodes private. The root may belong to other applications too, and has no group's data.
    async fn require_private_znodes(&self) -> Result<(), AdminError> {
        let Some((address, config)) = self.address.as_ref().zip(self.connection.config()) else { return Ok(()) };
        if !config.security.has_credentials(address) {
            return Ok(());
        }
        let search = runtime::within(Box::pin(acl::find_unprotected(address, &config.security)));
        match self.connection.timeout(INSPECTION_TIMEOUT, search).await? {
            Some(path) if path != address.chroot => Err(AdminError::ZnodeExposed { path }),
            _ => Ok(()),
        }
    }

    /// Grants this handle's ZooKeeper credentials all access to the cluster's znodes, and removes everybody else's.
    ///
    /// With `previous`, a [credentials file](crate::security::ZooKeeperSecurity::with_credentials_file) that has access
    /// now, it rotates the credentials. Nodes keep running. Parents of the cluster's path are not changed.
    ///
    /// # Errors
    /// See [`SecureError`].
    pub async fn secure(&self, previous: Option<&Path>) -> Result<Secured, SecureError> {
        let (address, config) =
            self.address.as_ref().zip(self.connection.config()).ok_or(SecureError::NoCredentials)?;
        runtime::within(Box::pin(secure(address, previous, &config.security))).await
    }
}
