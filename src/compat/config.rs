//! [`NodeConfig`], and the calls that [`NodeBuilder`]'s methods have superseded.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use bequest_recovery::address::Address;

use crate::driver::disk::DiskSync;
use crate::node::builder::NodeBuilder;
use crate::node::error::OpenError;
use crate::node::running::Node;
use crate::node::settings::{ConfigError, RawAddress, Settings};

/// Declares [`NodeConfig`] and its conversions from the fields that have the same name in [`Settings`].
macro_rules! node_config {
    ($($field:ident: $type:ty,)*) => {
        /// Superseded by [`Node::builder`], which has a method for each field.
        #[derive(Clone)]
        #[allow(missing_docs, reason = "the builder documents them")]
        pub struct NodeConfig {
            pub id: u64,
            pub keeper: String,
            $(pub $field: $type,)*
        }

        impl NodeConfig {
            fn of(settings: Settings) -> Self {
                Self { id: settings.id, keeper: settings.zookeeper.0, $($field: settings.$field,)* }
            }

            fn apply_to(self, other: Settings) -> Settings {
                Settings { id: self.id, zookeeper: RawAddress(self.keeper), $($field: self.$field,)* ..other }
            }
        }

        /// Hides the ZooKeeper password.
        impl fmt::Debug for NodeConfig {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                let mut fields = formatter.debug_struct("NodeConfig");
                fields.field("id", &self.id).field("keeper", &RawAddress(self.keeper.clone()));
                fields$(.field(stringify!($field), &self.$field))*.finish()
            }
        }
    };
}

node_config! {
    listen: String,
    advertise: Option<String>,
    client_address: String,
    data_dir: PathBuf,
    session_timeout: Duration,
    beat: Duration,
    election_timeout: Duration,
    poll: Duration,
    segment_bytes: usize,
    segments_in_flight: usize,
    proposals_in_flight: usize,
    proposal_bytes_in_flight: usize,
    reads_in_flight: usize,
    log_cache_bytes: u64,
    disk_sync: DiskSync,
}

impl NodeConfig {
    /// Returns the default settings with the four required values.
    pub fn new(id: u64, keeper: impl Into<String>, listen: impl Into<String>, data_dir: impl Into<PathBuf>) -> Self {
        Self::of(Node::builder(id).zookeeper(keeper).listen(listen).data_dir(data_dir).settings)
    }

    /// Checks every value, and returns ZooKeeper's address.
    pub fn check(&self) -> Result<Address, ConfigError> {
        self.clone().apply_to(Settings::new(self.id)).check()
    }
}

#[doc(hidden)]
impl Node {
    /// Superseded by [`NodeBuilder::open`].
    pub async fn open(config: NodeConfig) -> Result<Self, OpenError> {
        Self::builder(config.id).configure(|defaults| *defaults = config).open().await
    }
}

#[doc(hidden)]
impl NodeBuilder {
    /// Superseded by [`zookeeper`](Self::zookeeper).
    #[must_use]
    pub fn keeper(self, address: impl Into<String>) -> Self {
        self.zookeeper(address)
    }

    /// Superseded by the method for each setting.
    #[must_use]
    pub fn configure(mut self, change: impl FnOnce(&mut NodeConfig)) -> Self {
        let mut config = NodeConfig::of(self.settings.clone());
        change(&mut config);
        self.settings = config.apply_to(self.settings);
        self
    }
}
