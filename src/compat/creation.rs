//! The calls that [`Admin::create`] has superseded.

use bequest_recovery::address::Address;
use bequest_recovery::record::Limits;

use crate::limits::default_limits;
use crate::node::cluster;
use crate::node::running::Node;
use crate::ops::admin::Admin;
use crate::ops::bootstrap::{BootstrapError, Bootstrapped, NewGroup};
use crate::ops::group_builder::GroupBuilder;
use crate::security::Credentials;

type Created = Result<Bootstrapped, BootstrapError>;

/// Superseded by [`Admin::create`] with [`level(1)`](GroupBuilder::level).
pub async fn bootstrap(address: &str, name: &str, voters: &[u64], limits: Limits) -> Created {
    create_at(address, Credentials::new(), GroupBuilder::new(name, voters).limits(limits).level(1)).await
}

/// Superseded by [`Admin::create`].
pub async fn create_group(address: &str, name: &str, members: &[u64], limits: Limits) -> Created {
    create_at(address, Credentials::new(), GroupBuilder::new(name, members).limits(limits)).await
}

/// Superseded by [`Admin::create`] with [`GroupBuilder::api`].
pub async fn create_group_with_api(address: &str, name: &str, members: &[u64], limits: Limits, api: &str) -> Created {
    create_at(address, Credentials::new(), GroupBuilder::new(name, members).limits(limits).api(api)).await
}

/// Superseded by [`Admin::create`] with [`etcd::group_builder`](crate::etcd::group_builder).
#[cfg(feature = "etcd")]
pub async fn create_etcd_group(address: &str, name: &str, members: &[u64], limits: Limits) -> Created {
    create_at(address, Credentials::new(), crate::etcd::group::group_builder(name, members).limits(limits)).await
}

async fn create_at(address: &str, credentials: Credentials, group: GroupBuilder) -> Created {
    // Invalid arguments are reported without waiting for ZooKeeper.
    address.parse::<Address>()?;
    NewGroup::new(&group)?;
    Admin::connect_with(address, credentials).await.map_err(BootstrapError::from_admin)?.create(group).await
}

#[doc(hidden)]
impl Admin {
    /// Superseded by [`create`](Self::create).
    pub async fn create_group(&self, name: &str, members: &[u64], limits: Limits) -> Created {
        self.create(GroupBuilder::new(name, members).limits(limits)).await
    }

    /// Superseded by [`create`](Self::create) with [`GroupBuilder::api`].
    pub async fn create_group_with_api(&self, name: &str, members: &[u64], limits: Limits, api: &str) -> Created {
        self.create(GroupBuilder::new(name, members).limits(limits).api(api)).await
    }
}

#[doc(hidden)]
impl Node {
    /// Superseded by [`Admin::create`] with [`level(1)`](GroupBuilder::level).
    pub async fn bootstrap(&self, name: &str, voters: &[u64]) -> Created {
        self.bootstrap_with(name, voters, default_limits()).await
    }

    /// Superseded by [`Admin::create`] with [`level(1)`](GroupBuilder::level).
    pub async fn bootstrap_with(&self, name: &str, voters: &[u64], limits: Limits) -> Created {
        let group = GroupBuilder::new(name, voters).limits(limits).level(1);
        let done = create_at(&self.settings.zookeeper.0, self.settings.credentials.clone(), group).await?;
        // Another ZooKeeper session created the group, and this node's session may lag behind it.
        tokio::select! {
            () = cluster::wait_for_group(&self.requester, name) => {}
            // The next join reports the cause.
            _ = self.ended() => {}
        }
        Ok(done)
    }
}
