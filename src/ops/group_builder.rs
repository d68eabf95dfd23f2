//! Creates a group with optional settings.

use bequest_recovery::genesis::{DEFAULT_LIMITS, DEFAULT_LIMITS_WITH_STORE};
use bequest_recovery::record::Limits;
use bequest_recovery::store::Location;

use super::bootstrap::{BootstrapError, Level, NewGroup};

/// Returns the default limits of a group with a snapshot store. They differ from
/// [`default_limits`](crate::default_limits) only in the state limit, which is 100 GiB.
pub fn default_limits_with_store() -> Limits {
    DEFAULT_LIMITS_WITH_STORE
}

/// Describes a new group at level 2, for [`Admin::create`](crate::admin::Admin::create).
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use bequest::admin::{Admin, GroupBuilder};
///
/// let admin = Admin::connect("zk://zoo1:2181/shop").await?;
/// admin.create(GroupBuilder::new("orders", &[1, 2]).snapshot_store("s3://shop/bequest")).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct GroupBuilder {
    name: String,
    members: Vec<u64>,
    limits: Option<Limits>,
    api: Option<String>,
    /// Parsed at once, so that credentials in a refused URL are not kept.
    store: Option<Result<Location, BootstrapError>>,
}

impl GroupBuilder {
    /// Describes a group with default limits, whose snapshots are in ZooKeeper.
    pub fn new(name: impl Into<String>, members: &[u64]) -> Self {
        Self { name: name.into(), members: members.to_vec(), limits: None, api: None, store: None }
    }

    /// Sets the limits. The default is [`default_limits`](crate::default_limits), or [`default_limits_with_store`].
    pub fn limits(self, limits: Limits) -> Self {
        Self { limits: Some(limits), ..self }
    }

    /// Sets the [API label](crate::admin::create_group_with_api).
    pub fn api(self, label: impl Into<String>) -> Self {
        Self { api: Some(label.into()), ..self }
    }

    /// Keeps snapshots and older WAL in `s3://bucket/prefix` or `file:///shared/dir`, for the group's whole life.
    ///
    /// The state limit can then be up to 1 TiB. This process and every node need the feature `object-store` and access
    /// to the store. Credentials come from each process's environment.
    pub fn snapshot_store(self, url: &str) -> Self {
        Self { store: Some(Location::parse(url).map_err(BootstrapError::StoreUrl)), ..self }
    }

    pub(super) fn validate(&self) -> Result<NewGroup<'_>, BootstrapError> {
        let store = self.store.clone().transpose()?;
        let defaults = if store.is_some() { DEFAULT_LIMITS_WITH_STORE } else { DEFAULT_LIMITS };
        let level = self.api.as_deref().map_or(Level::Two, Level::Labelled);
        NewGroup::with_store(&self.name, &self.members, self.limits.clone().unwrap_or(defaults), level, store)
    }
}
