//! What one node or administrator presents to ZooKeeper and to snapshot stores.

use std::sync::Arc;

use std::fmt;

#[cfg(feature = "object-store")]
use bequest_recovery::store::{Client, ClientError, Location, Settings as StoreSettings};
use bequest_recovery::zookeeper::Security as ZooKeeperSecurity;
use bequest_security::Secret;

/// The credentials and TLS settings with which a node or an administrator reaches ZooKeeper and snapshot stores.
///
/// Pass them to [`NodeBuilder::credentials`](crate::NodeBuilder::credentials), or with a [`ClusterAddress`] to anything
/// else. By default, ZooKeeper is reached in plaintext, and a store as the environment says.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Credentials {
    pub(crate) secret: Option<Secret>,
    zookeeper: ZooKeeperSecurity,
    #[cfg(feature = "object-store")]
    store: Option<StoreSettings>,
    /// Clones share it until their settings for ZooKeeper change. It is `None` without such settings.
    identity: Option<Arc<()>>,
}

impl Credentials {
    /// Returns credentials with no part set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the cluster's secret. It opens ZooKeeper, and gives a node's HTTP port TLS and tokens.
    ///
    /// Whatever else you set for ZooKeeper or for that port replaces the corresponding part of the secret.
    pub fn secret(mut self, secret: Secret) -> Self {
        self.secret = Some(secret);
        self.identity = Some(Arc::new(()));
        self
    }

    /// Sets the TLS settings and credentials for ZooKeeper. Credentials in the address are used in addition.
    pub fn zookeeper(mut self, security: ZooKeeperSecurity) -> Self {
        self.zookeeper = security;
        self.identity = Some(Arc::new(()));
        self
    }

    /// Sets the endpoint and credentials for every snapshot store. They replace the environment's entirely.
    #[cfg(feature = "object-store")]
    pub fn store(mut self, settings: StoreSettings) -> Self {
        self.store = Some(settings);
        self
    }

    /// Returns the settings for ZooKeeper, with those from the secret.
    pub(crate) fn for_zookeeper(&self) -> ZooKeeperSecurity {
        self.secret.iter().fold(self.zookeeper.clone(), ZooKeeperSecurity::with_secret)
    }

    /// Whether both have no settings for ZooKeeper, or have them from the same value.
    pub(crate) fn is_clone_of(&self, other: &Self) -> bool {
        self.identity.as_ref().map(Arc::as_ptr) == other.identity.as_ref().map(Arc::as_ptr)
    }

    /// Returns the part of the settings for ZooKeeper that an untrusted server may see.
    pub(crate) fn without_passwords(&self) -> Self {
        Self::new().zookeeper(self.for_zookeeper().without_passwords())
    }

    #[cfg(feature = "object-store")]
    pub(crate) fn open_store(&self, location: &Location) -> Result<Client, ClientError> {
        Client::open(location, &self.store.clone().unwrap_or_else(StoreSettings::from_env))
    }
}

/// Returns the settings for ZooKeeper, with those from the secret.
pub fn zookeeper_security(credentials: &Credentials) -> ZooKeeperSecurity {
    credentials.for_zookeeper()
}

/// A cluster's ZooKeeper address, and the [`Credentials`] for it. A string converts into one without credentials.
///
/// ```no_run
/// use bequest::security::{ClusterAddress, Credentials, Secret};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let credentials = Credentials::new().secret(Secret::load("/etc/shop/secret")?);
/// let admin = bequest::Admin::connect(ClusterAddress::new("zk://zoo1:2181/shop", credentials)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct ClusterAddress {
    pub(crate) address: String,
    pub(crate) credentials: Credentials,
}

impl ClusterAddress {
    /// Takes an address of the form `zk://host:port,host:port/path`. The call that uses it reports a malformed one.
    pub fn new(address: impl Into<String>, credentials: Credentials) -> Self {
        Self { address: address.into(), credentials }
    }
}

impl<T: AsRef<str> + ?Sized> From<&T> for ClusterAddress {
    fn from(address: &T) -> Self {
        Self::new(address.as_ref(), Credentials::new())
    }
}

/// Hides the address, which may contain a password.
impl fmt::Debug for ClusterAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ClusterAddress").field("credentials", &self.credentials).finish_non_exhaustive()
    }
}
