//! The credentials that the global options give to every command.

use anyhow::Result;
use bequest::admin::{Admin, AdminError};
use bequest::security::{ClientCredentials, ClusterAddress, Credentials, Secret};

use crate::options::ClientSecurity;

/// Loaded once, because a file may be a pipe.
#[derive(Clone)]
pub(crate) struct Keys {
    pub(crate) credentials: Credentials,
    pub(crate) secret: Option<Secret>,
}

impl Keys {
    pub(crate) fn address(&self, zk: &str) -> ClusterAddress {
        ClusterAddress::new(zk, self.credentials.clone())
    }

    pub(crate) async fn admin(&self, zk: &str) -> Result<Admin, AdminError> {
        Admin::connect(self.address(zk)).await
    }

    /// Returns the credentials for the nodes' client ports.
    pub(crate) fn client(&self, options: &ClientSecurity) -> Result<ClientCredentials> {
        let (credentials, _) = options.load(self.secret.as_ref())?;
        Ok(credentials)
    }
}
