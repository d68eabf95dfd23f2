//! Compares the limits of groups with ZooKeeper's hard quotas.
//!
//! A group at its quota cannot store the snapshot that would free space, so its peak must fit. Nothing is reserved in
//! ZooKeeper: concurrent changes can overcommit a quota, which the doctor then reports.
//!
//! ZooKeeper does not show whether `enforceQuota` is set, so every hard quota is assumed to be enforced.

mod record;

use std::collections::VecDeque;

use bequest_recovery::admin::AdminError;
use bequest_recovery::keeper::{Reply, Request};
use bequest_recovery::path::{GROUPS, GroupPaths, NODES};
use bequest_recovery::record::Limits;

use super::connection::Connection;
use super::footprint::{self, Census, Footprint, TreeSize};
use crate::limits::range::{LOWEST, LimitRange};
use crate::limits::usage::Usage;

const UNLIMITED: u64 = u64::MAX;
const SEARCHED_ZNODES_MAX: usize = 256;
const CLUSTER_RECORD_BYTES: u64 = 64;
/// The lowest WAL limit that is suggested to a group with a higher one. etcd's API needs it.
const SUGGESTED_WAL_BYTES_MIN: u64 = 4 << 20;

/// Why a quota, or what counts towards it, could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error("{}", .0.to_string().split("; ").next().unwrap_or_default())]
    Request(#[from] AdminError),
    #[error("{0} is missing or malformed")]
    Record(String),
}

/// A hard quota.
#[derive(Clone, Debug)]
pub(super) struct Quota {
    pub(super) path: String,
    limit: Usage,
}

impl Quota {
    /// Finds the quota of a group, which need not exist. It is as recent as the session's last transaction.
    pub(super) async fn find(zk: &Connection, group: &str) -> Result<Option<Self>, Unreadable> {
        let mut path = group_path(zk, group);
        // ZooKeeper applies only the nearest quota, and none on `/`.
        while let Some(parent_length) = path.rfind('/') {
            let record = format!("/zookeeper/quota{path}/zookeeper_limits");
            if let Some(limits) = read_record(zk, record, ["byteHardLimit", "countHardLimit"]).await? {
                let [bytes, znodes] = limits.map(|limit| limit.unwrap_or(UNLIMITED));
                return Ok((limits != [None; 2]).then_some(Self { path, limit: Usage { bytes, znodes } }));
            }
            path.truncate(parent_length);
        }
        Ok(None)
    }

    /// Returns what counts towards the quota besides the cluster's groups: other clusters at their peaks, and all else
    /// at its present size.
    async fn foreign(&self, zk: &Connection, census: &Census) -> Result<Usage, Unreadable> {
        let genesis = |name: &String| GroupPaths::new(name).genesis().to_owned();
        let covers_only_groups = self.path == zk.path(GROUPS);
        let covers_only_cluster = self.path == zk.root()
            && footprint::children(zk, &self.path).await?.iter().all(|name| is_cluster_child(name));
        if covers_only_groups || covers_only_cluster {
            return Ok(TreeSize::read(zk, census.deleted.iter().map(genesis).collect()).await?.usage);
        }
        let paths = |of: &Census| of.groups.iter().map(|group| genesis(&group.name)).chain([NODES.into()]).collect();
        let before = self.used(zk).await?;
        let mut peaks = Usage::default();
        let mut known = TreeSize::read(zk, paths(census)).await?.usage;
        for cluster in self.other_clusters(zk).await? {
            let census = Box::pin(Census::read(&cluster)).await;
            if let Ok(size) = TreeSize::read(&cluster, paths(&census)).await {
                known = known.plus(size.usage);
            }
            peaks = census.groups.iter().map(Footprint::peak).fold(peaks, Usage::plus);
        }
        // With the lower total, neither an append nor a trim during the measurement looks like foreign data.
        let foreign = before.combine(self.used(zk).await?, u64::min).minus(known).plus(peaks);
        if !census.groups.is_empty() {
            return Ok(foreign);
        }
        // The first group may bring the cluster's record, `groups`, and the znodes down to the cluster's root.
        let levels = zk.root()[self.path.len()..].matches('/').count() as u64;
        Ok(foreign.plus(Usage { bytes: CLUSTER_RECORD_BYTES, znodes: levels + 1 }))
    }

    /// Returns the other clusters under the quota. It searches only the first readable znodes there, breadth first.
    async fn other_clusters(&self, zk: &Connection) -> Result<Vec<Connection>, AdminError> {
        let mut open = VecDeque::from([self.path.clone()]);
        let mut clusters = Vec::new();
        for _ in 0..SEARCHED_ZNODES_MAX {
            let Some(path) = open.pop_front() else { break };
            let mut names = match footprint::children(zk, &path).await {
                Err(AdminError::Refused { .. }) => continue,
                names => names?,
            };
            if names.iter().filter(|name| is_cluster_child(name)).count() == 2 {
                names.retain(|name| !is_cluster_child(name));
                if path != zk.root() {
                    clusters.push(zk.at(path.clone()));
                }
            }
            open.extend(names.iter().take(SEARCHED_ZNODES_MAX).map(|name| format!("{path}/{name}")));
        }
        Ok(clusters)
    }

    async fn used(&self, zk: &Connection) -> Result<Usage, Unreadable> {
        let path = format!("/zookeeper/quota{}/zookeeper_stats", self.path);
        match read_record(zk, path.clone(), ["bytes", "count"]).await? {
            Some([Some(bytes), Some(znodes)]) => Ok(Usage { bytes, znodes }),
            _ => Err(Unreadable::Record(path)),
        }
    }

    /// Names those parts of `usage` that the quota limits.
    fn amount(&self, usage: Usage) -> String {
        let parts = [(self.limit.bytes, usage.bytes, "bytes"), (self.limit.znodes, usage.znodes, "znodes")];
        let limited = parts.iter().filter(|(limit, ..)| *limit != UNLIMITED);
        limited.map(|(_, value, unit)| format!("{value} {unit}")).collect::<Vec<_>>().join(" and ")
    }
}

/// What a quota leaves for one group.
#[derive(Debug)]
pub(super) struct Budget {
    pub(super) quota: Quota,
    /// The peaks of the other groups under the quota, and the present size of everything else there.
    taken: Usage,
    /// Other applications may use the quota too.
    is_shared: bool,
    /// Why `taken` may be too low.
    pub(super) unreadable: Option<Unreadable>,
}

impl Budget {
    pub(super) async fn read(zk: &Connection, quota: Quota, group: &str, census: &Census) -> Self {
        let mut taken = Usage::default();
        let mut unreadable = None;
        let is_shared = quota.path.len() < zk.root().len();
        if quota.path != group_path(zk, group) {
            unreadable = census.failure.clone().map(Unreadable::Request);
            match quota.foreign(zk, census).await {
                Ok(foreign) => taken = foreign,
                Err(error) => unreadable = Some(error),
            }
            let others = census.groups.iter().filter(|other| other.name != group);
            taken = others.map(Footprint::peak).fold(taken, Usage::plus);
        }
        Self { quota, taken, is_shared, unreadable }
    }

    /// Returns the group's budget if it is known to have a quota, and logs a warning about anything unreadable.
    pub(super) async fn find(zk: &Connection, group: &Footprint) -> Result<Option<Self>, AdminError> {
        let warn = |cause: &Unreadable| {
            let (message, remedy) = unchecked(group, cause);
            tracing::warn!(group = group.name, "{message}; {remedy}");
        };
        match Quota::find(zk, &group.name).await {
            Ok(Some(quota)) => {
                let budget = Box::pin(Self::read(zk, quota, &group.name, &Box::pin(Census::read(zk)).await)).await;
                if let Some(cause) = &budget.unreadable {
                    warn(cause);
                }
                return Ok(Some(budget));
            }
            Ok(None) => {}
            Err(Unreadable::Request(error @ AdminError::NoAnswer { .. })) => return Err(error),
            Err(cause) => warn(&cause),
        }
        Ok(None)
    }

    fn room(&self) -> Usage {
        self.quota.limit.minus(self.taken)
    }

    pub(super) fn holds(&self, group: &Footprint) -> bool {
        group.peak().fits(self.room())
    }

    /// Lowers the group's limits until they fit, but not below `low`. Half of a shared quota is left to others.
    pub(super) fn fit(&self, group: &Footprint, low: &Limits) -> Option<Limits> {
        let state_bytes = if group.has_store { u64::MAX } else { low.state_bytes.max(group.snapshot_bytes) };
        let range = LimitRange::new(&Limits { state_bytes, ..low.clone() }, group.limits.clone());
        let peak = |limits: &Limits| group.with_limits(limits).peak();
        let half_of_spare = |room: u64, needed| room - room.saturating_sub(needed) / 2;
        let room = if self.is_shared { self.room().combine(peak(range.low()), half_of_spare) } else { self.room() };
        range.fit(room, peak)
    }

    pub(super) fn describe(&self, group: &Footprint) -> String {
        let path = &self.quota.path;
        let name = &group.name;
        let [limit, peak, taken] = [self.quota.limit, group.peak(), self.taken].map(|usage| self.quota.amount(usage));
        let rest =
            if self.taken.znodes > 0 { format!(", beside {taken} for other groups and data") } else { "".into() };
        format!("{path} has a hard quota of {limit}, and group {name} can need {peak}{rest}")
    }

    /// Says what to do about a group that the budget does not hold.
    pub(super) fn remedy(&self, group: &Footprint) -> String {
        let Quota { path, limit } = &self.quota;
        let needed = self.taken.plus(group.peak());
        let parts = [('B', needed.bytes, limit.bytes), ('N', needed.znodes, limit.znodes)];
        let exceeded = parts.iter().filter(|(_, needed, limit)| needed > limit);
        let commands: Vec<_> =
            exceeded.map(|(flag, needed, _)| format!("`setquota -{flag} {needed} {path}`")).collect();
        let lower = match self.fit(group, &Limits { wal_bytes: SUGGESTED_WAL_BYTES_MIN, ..LOWEST }) {
            Some(Limits { wal_bytes, wal_segments, state_bytes }) => format!(
                ", or use the limits `--state-bytes {state_bytes} --wal-bytes {wal_bytes} --wal-segments {wal_segments}`"
            ),
            None if group.with_limits(&LOWEST).peak().fits(*limit) => {
                ", or lower the limits of the groups there".into()
            }
            None => String::new(),
        };
        format!("ask ZooKeeper's operator for {}{lower}", commands.join(" and "))
    }

    /// Describes the budget, with the remedy if it does not hold the group.
    pub(super) fn report(&self, group: &Footprint) -> String {
        if self.holds(group) {
            return self.describe(group);
        }
        format!("{}; {}", self.describe(group), self.remedy(group))
    }
}

/// Returns the message and the remedy for a quota that could not be checked.
pub(super) fn unchecked(group: &Footprint, cause: &Unreadable) -> (String, String) {
    let Usage { bytes, znodes } = group.peak();
    (
        format!("cannot check whether the limits fit a hard quota: {cause}"),
        format!("ask ZooKeeper's operator whether the group may use {bytes} bytes and {znodes} znodes"),
    )
}

/// Logs a warning if the group does not fit its quota.
pub(super) async fn warn_if_exceeded(zk: &Connection, group: &Footprint) {
    match Box::pin(Budget::find(zk, group)).await {
        Ok(Some(budget)) if !budget.holds(group) => tracing::warn!("writes can stop: {}", budget.report(group)),
        Ok(_) => {}
        Err(error) => tracing::warn!(%error, "could not check ZooKeeper's quota"),
    }
}

fn is_cluster_child(name: &str) -> bool {
    [GROUPS, NODES].iter().any(|path| path[1..] == *name)
}

fn group_path(zk: &Connection, group: &str) -> String {
    zk.path(GroupPaths::new(group).genesis())
}

async fn read_record(zk: &Connection, path: String, names: [&str; 2]) -> Result<Option<[Option<u64>; 2]>, Unreadable> {
    match footprint::read(zk, &path, |path| Request::Get { path, watch: false }).await? {
        Reply::Data(Some((data, _))) => record::values(&data, names).map(Some).ok_or(Unreadable::Record(path)),
        _ => Ok(None),
    }
}
