//! What one node or administrator presents to ZooKeeper and to snapshot stores.

use bequest_recovery::address::Address;
#[cfg(feature = "object-store")]
use bequest_recovery::store::{Client, ClientError, Location, Settings as StoreSettings};
use bequest_recovery::zookeeper::Security as ZooKeeperSecurity;

/// The credentials and TLS settings with which a node or an administrator reaches ZooKeeper and snapshot stores.
///
/// Pass them to [`NodeBuilder::credentials`](crate::NodeBuilder::credentials) or
/// [`Admin::connect_with`](crate::Admin::connect_with). A part that is not set falls back on the settings that are
/// registered in the process. Without those, ZooKeeper is reached in plaintext, and a store as the environment says.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Credentials {
    zookeeper: Option<ZooKeeperSecurity>,
    #[cfg(feature = "object-store")]
    store: Option<StoreSettings>,
}

impl Credentials {
    /// Returns credentials with no part set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the TLS settings and credentials for ZooKeeper. Credentials in the address are used in addition.
    pub fn zookeeper(mut self, security: ZooKeeperSecurity) -> Self {
        self.zookeeper = Some(security);
        self
    }

    /// Sets the endpoint and credentials for every snapshot store. They replace the environment's entirely.
    #[cfg(feature = "object-store")]
    pub fn store(mut self, settings: StoreSettings) -> Self {
        self.store = Some(settings);
        self
    }

    pub(crate) fn for_zookeeper(&self, address: &Address) -> ZooKeeperSecurity {
        self.zookeeper.clone().unwrap_or_else(|| ZooKeeperSecurity::of(&address.servers))
    }

    #[cfg(feature = "object-store")]
    pub(crate) fn open_store(&self, location: &Location) -> Result<Client, ClientError> {
        match &self.store {
            Some(settings) => Client::open(location, settings),
            None => Client::open(location, &StoreSettings::of(location)),
        }
    }
}
