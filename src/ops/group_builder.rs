//! The description of a new group.

use bequest_recovery::priority::Priorities;
use bequest_recovery::record::Limits;
use bequest_recovery::store::{Location, LocationError};

/// Describes a new group, for [`Admin::create`](crate::Admin::create).
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use bequest::admin::GroupBuilder;
/// use bequest::Admin;
///
/// let admin = Admin::connect("zk://zoo1:2181/shop").await?;
/// admin.create(GroupBuilder::new("orders", &[1, 2]).snapshot_store("s3://shop/bequest")).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct GroupBuilder {
    pub(crate) name: String,
    pub(super) members: Vec<u64>,
    pub(super) priorities: Priorities,
    pub(super) limits: Option<Limits>,
    /// How far `limits` may be lowered.
    pub(super) limits_min: Limits,
    pub(super) api: Option<String>,
    /// Parsed at once, so that credentials in a refused URL are not kept.
    pub(super) store: Option<Result<Location, LocationError>>,
    pub(super) wants_compression: bool,
    /// The smallest WAL limit with which the group's API works.
    pub(crate) wal_bytes_min: u64,
}

impl GroupBuilder {
    /// Describes a group with default limits, whose snapshots are in ZooKeeper.
    pub fn new(name: impl Into<String>, members: &[u64]) -> Self {
        let name = name.into();
        let members = members.to_vec();
        Self {
            name,
            members,
            priorities: Priorities::new(),
            limits: None,
            limits_min: Limits::default(),
            api: None,
            store: None,
            wants_compression: true,
            wal_bytes_min: 0,
        }
    }

    /// Sets the *priority* of a member. The default is 1.
    ///
    /// The ready member with the highest priority leads. No failover waits for it: any member takes over, and transfers
    /// the leadership once the preferred one is ready. If that keeps failing, the pause between such transfers doubles from
    /// 5 s to 10 minutes. A leadership that you transfer yourself stays for five minutes.
    ///
    /// A member with the priority 0 is a *copy*. It applies the log and answers clients, but never leads. At least one
    /// member must be no copy. Release 0.1.8 cannot run a group with priorities.
    pub fn priority(mut self, node: u64, priority: u32) -> Self {
        self.priorities.insert(node, priority);
        self
    }

    /// Sets the limits. The default is [`default_limits`](crate::limits::default_limits), or
    /// [`default_limits_with_store`](crate::limits::default_limits_with_store), lowered to fit a hard quota in
    /// ZooKeeper. Limits that are set here are never lowered.
    pub fn limits(self, limits: Limits) -> Self {
        with_limits_between(self, limits.clone(), limits)
    }

    /// Sets the *API label*, which names the group's state machine and never changes. It has the form of a group's name.
    ///
    /// Only [`Node::join_api`](crate::Node::join_api) and [`Node::host`](crate::Node::host) with the same label can join the group, so no node applies its
    /// log to another state machine.
    pub fn api(self, label: impl Into<String>) -> Self {
        Self { api: Some(label.into()), ..self }
    }

    /// Sets whether a new group compresses its WAL and snapshots in ZooKeeper. The default is `true`.
    ///
    /// An existing group keeps its setting; see [`Admin::compress`](crate::Admin::compress).
    pub fn compression(self, is_wanted: bool) -> Self {
        Self { wants_compression: is_wanted, ..self }
    }

    /// Keeps snapshots and older WAL in `s3://bucket/prefix` or `file:///shared/dir`, for the group's whole life.
    ///
    /// The state limit can then be up to 1 TiB. This process and every node need the feature `object-store` and access
    /// to the store. See [`Credentials`](crate::security::Credentials).
    ///
    /// Nodes retry a failed request with exponential back-off, without limit. Backups and restores retry for 2 minutes,
    /// and other commands for 30 s. Until one of its requests has succeeded, a command gives up after 20 s, or after
    /// 2 s if it cannot connect. If a follower can write, the leader transfers its leadership 3 s after the store has
    /// refused a request. If the store hangs instead, it does so 6 s after the WAL has filled.
    ///
    /// Objects in a directory are private to their owner, whatever the umask. A process that runs as root gives each the
    /// owner of its directory. If that is writable by its group or by everyone, and is not sticky, new objects grant the
    /// same users access. If only its owner and its group can read it, the group can read them too.
    ///
    /// A node restores from the store by installing a snapshot and then applying the log that follows it. If it crashes
    /// during the second step, it downloads the snapshot again, because it has not stored the hash that would prove how
    /// far its state matches the log.
    pub fn snapshot_store(self, url: &str) -> Self {
        Self { store: Some(Location::parse(url)), ..self }
    }
}

/// Sets limits that are lowered, at most to `min`, to suit a small state or a hard quota.
pub fn with_limits_between(group: GroupBuilder, min: Limits, max: Limits) -> GroupBuilder {
    GroupBuilder { limits: Some(max), limits_min: min, ..group }
}
