//! Checks a group's snapshot store: access from here, the objects that the manifest names, and their contents.

use std::collections::BTreeSet;
use std::fmt;
use std::pin::pin;
use std::time::{Duration, Instant};

use bequest_recovery::admin::{self, AdminError, GroupView, StoredClaims};
use bequest_recovery::catalog::{Catalog, Extent, total_bytes};
use bequest_recovery::export::{Defect, ExportError, Part, Route, StoreError, export, fetch};
use bequest_recovery::pack::{ObjectName, UploadId};
use bequest_recovery::store::{Location, Reply, Request};
use futures::TryStreamExt;

use super::owner;
use super::report::{Check, Finding};
use super::server::Reached;
use crate::ops::store_access::StoreAccess;
use crate::ops::store_admin::RETRY_TIME;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const ACCESS: &str =
    "run this with the nodes' credentials and mounts; if it has them, the nodes cannot offload their WAL";
const RECLAIM: &str = "stop one of the two copies for good, then run `bequest group store --reclaim` on the other. Until \
    then no objects are deleted, and the store fills up";
const READ_MORE: &str = "to read them all, raise --store-read-bytes above the size of both snapshots and the log";
const REPLACE: &str = "keep the nodes running: the leader finds the object and replaces it with a new snapshot. If no \
    node runs, keep their data directories and start them";

/// Does nothing for a group without a store. At most about `read_bytes_max` are read.
pub(super) async fn check(server: &Reached, view: &GroupView, read_bytes_max: u64) -> Vec<Finding> {
    let Some(url) = view.ballot.snapshot_store() else { return Vec::new() };
    let examination = Examination {
        server,
        view,
        url,
        store: StoreAccess::new(server.connection.credentials()).with_retry_time(RETRY_TIME),
    };
    let mut findings = Vec::new();
    match examination.run(read_bytes_max, &mut findings).await {
        Ok(()) => {}
        Err(ExportError::Store(StoreError { cause, .. })) => {
            findings.push(examination.check("store").error(format!("cannot read {url}: {cause}"), ACCESS));
            let remedy = "run this again once the store can be read";
            findings.push(examination.check("rebirth").unchecked("the objects in the store were not verified", remedy));
        }
        Err(ExportError::Object(defect)) => {
            findings.push(examination.check("rebirth").error(format!("a rebirth would fail: {defect}"), REPLACE));
        }
        Err(error @ ExportError::Overtaken) => {
            findings.push(examination.check("rebirth").unchecked(error, "run this again under less write load"));
        }
        Err(error) => findings.push(examination.check("rebirth").failed(error)),
    }
    findings
}

struct Examination<'a> {
    server: &'a Reached,
    view: &'a GroupView,
    url: &'a str,
    store: StoreAccess,
}

impl Examination<'_> {
    async fn run(&self, read_bytes_max: u64, findings: &mut Vec<Finding>) -> Result<(), ExportError> {
        let client = self.store.client(self.url)?;
        findings.extend(client.ignored_settings().iter().map(|warning| {
            let (message, remedy) = warning.rsplit_once("; ").unwrap_or((warning, "unset it"));
            self.check("store").warning(message, remedy)
        }));
        // Objects are written before a manifest names them, so the listing must come second.
        let catalog = self.catalog().await?;
        let listed = self.names(client.execute(Request::List(self.view.uuid)).await)?;
        findings.push(match client.check().await {
            Ok(()) => self.check("store").ok(format!("this process may read, write and delete in {}", self.url)),
            Err(error) => self.check("store").warning(format!("can be listed, but: {error}"), ACCESS),
        });
        findings.extend(self.owner().await?);
        findings.extend(self.clone_in(&listed).await?);
        let Some(catalog) = catalog else {
            findings.push(self.check("objects").ok("no manifest names an object yet"));
            return Ok(());
        };
        match self.find(&catalog, "missing", |name| !listed.contains(name)).await? {
            Some(missing) => findings.push(missing),
            None => {
                let count = catalog.extents().map(|extent| u64::from(extent.packs)).sum::<u64>();
                findings.push(self.check("objects").ok(format!("all {count} objects of the newest manifest exist")));
            }
        }
        if total_bytes(catalog.extents()) > read_bytes_max {
            let empty = self.names(client.list_empty(self.view.uuid).await)?;
            findings.extend(self.find(&catalog, "empty", |name| empty.contains(name)).await?);
        }
        let route = Route::newest(&catalog);
        if catalog.bytes() <= read_bytes_max {
            findings.push(Box::pin(self.read_all()).await?);
        } else {
            findings.push(self.sample_newest(&route, read_bytes_max).await?);
        }
        let older: Vec<_> = catalog.extents().filter(|extent| route.extents().all(|used| used != *extent)).collect();
        if !older.is_empty() {
            findings.push(self.read_fallback(&older, read_bytes_max.saturating_sub(catalog.bytes())).await?);
        }
        Ok(())
    }

    fn names(&self, listing: Reply) -> Result<BTreeSet<ObjectName>, StoreError> {
        match listing {
            Reply::Names(names) => Ok(BTreeSet::from_iter(names)),
            Reply::Failed(cause) => Err(StoreError::new(self.url, cause)),
            other => Err(StoreError::new(self.url, format!("unexpected reply: {other:?}"))),
        }
    }

    async fn clone_in(&self, listed: &BTreeSet<ObjectName>) -> Result<Option<Finding>, AdminError> {
        let claims = StoredClaims::read(&self.server.connection.operation(), &self.view.name, self.view.uuid).await?;
        Ok(claims.evidence(listed).map(|name| {
            let message =
                format!("a clone of the group has written {}/{name}, which this ZooKeeper never knew", self.url);
            self.check("store").error(message, RECLAIM)
        }))
    }

    async fn owner(&self) -> Result<Option<Finding>, AdminError> {
        let location = Location::parse(self.url).ok();
        let Some(directory) = location.as_ref().and_then(Location::directory) else { return Ok(None) };
        let members = admin::members(&self.server.connection.operation(), &self.view.name).await?;
        Ok(owner::check(&self.check("store"), directory, self.view.uuid, members.iter().any(|member| member.is_live)))
    }

    /// Reports the objects of the catalog for which `is_bad` holds, as being `what`. Returns `None` if there are none.
    async fn find(
        &self,
        catalog: &Catalog,
        what: &str,
        is_bad: impl Fn(&ObjectName) -> bool,
    ) -> Result<Option<Finding>, AdminError> {
        let check = self.check("objects");
        let kept = self.kept_uploads().await?;
        let named = catalog.extents().filter(|extent| kept.contains(&extent.upload));
        let named: Vec<_> = named.flat_map(|extent| extent.objects(self.view.uuid)).collect();
        let bad: Vec<_> = named.iter().filter(|name| is_bad(name)).collect();
        let route = Route::newest(catalog);
        let needed = bad.iter().find(|name| route.extents().any(|extent| extent.upload == name.upload));
        let describe =
            |name| format!("{} of {} objects are {what}, such as {}/{name}", bad.len(), named.len(), self.url);
        Ok(match needed {
            Some(name) => Some(check.error(describe(name), REPLACE)),
            None => bad
                .first()
                .map(|name| check.warning(format!("the fallback is incomplete: {}", describe(name)), REPLACE)),
        })
    }

    async fn read_all(&self) -> Result<Finding, ExportError> {
        let zk = self.server.connection.operation();
        let mut meter = Meter::new(&self.view.name);
        let mut count = |part: Part<'_>| {
            match part {
                Part::Offloaded(entry) => meter.add(entry.data.len() as u64),
                Part::Chunk(chunk) => meter.add(chunk.len() as u64),
                Part::Start { .. } | Part::Entry(_) => {}
            }
            Ok(())
        };
        let read = export(&zk, Some(&self.store), &self.view.name, None, &mut count).await?;
        let check = self.check("rebirth");
        let base = read.base.index;
        let end = read.end.index;
        Ok(match read.fallback.filter(|defect| defect.is_object) {
            Some(defect) => {
                check.error(format!("a rebirth depends on an older snapshot or manifest: {defect}"), REPLACE)
            }
            None => check.ok(format!(
                "verified the snapshot at index {base} ({} bytes) in {}, and the log up to index {end}",
                read.snapshot_bytes, self.url
            )),
        })
    }

    async fn sample_newest(&self, route: &Route, read_bytes_max: u64) -> Result<Finding, ExportError> {
        let check = self.check("rebirth");
        let extents = Vec::from_iter(route.extents());
        Ok(match self.sample(&extents, read_bytes_max).await? {
            Ok(sample) => check.unchecked(format!("a rebirth reads {sample}"), READ_MORE),
            Err(defect) => check.error(format!("a rebirth cannot use the newest snapshot: {defect}"), REPLACE),
        })
    }

    /// Reads the older snapshot and the log between the two.
    async fn read_fallback(&self, extents: &[&Extent], read_bytes_max: u64) -> Result<Finding, ExportError> {
        let check = self.check("fallback");
        Ok(match self.sample(extents, read_bytes_max).await? {
            Ok(sample) if sample.verified == sample.objects => {
                check.ok(format!("the older snapshot and its log have {sample}"))
            }
            Ok(sample) => check.unchecked(format!("the older snapshot and its log have {sample}"), READ_MORE),
            Err(defect) => check.warning(format!("a rebirth cannot use the older snapshot: {defect}"), REPLACE),
        })
    }

    /// Reads all objects that fit in the limit, at even intervals. Stops at the first defect.
    async fn sample(&self, extents: &[&Extent], read_bytes_max: u64) -> Result<Result<Sample, Defect>, ExportError> {
        let objects =
            || extents.iter().flat_map(|&extent| extent.objects(self.view.uuid).map(move |name| (extent, name)));
        let mut sample =
            Sample { bytes: total_bytes(extents.iter().copied()), objects: objects().count(), verified: 0 };
        let step = usize::try_from(sample.bytes.div_ceil(read_bytes_max.max(1))).unwrap_or(usize::MAX).max(1);
        let mut packs = pin!(fetch(&self.store, self.url, objects().step_by(step)));
        let mut meter = Meter::new(&self.view.name);
        while let Some(fetched) = packs.try_next().await? {
            match fetched.pack {
                Ok(pack) => {
                    sample.verified += 1;
                    meter.add(pack.bytes());
                }
                Err(defect) if self.kept_uploads().await?.contains(&fetched.name.upload) => return Ok(Err(defect)),
                Err(_) => sample.objects -= 1,
            }
        }
        Ok(Ok(sample))
    }

    /// The uploads that the newest manifest names by now. The leader may have deleted any other.
    async fn kept_uploads(&self) -> Result<BTreeSet<UploadId>, AdminError> {
        Ok(self.catalog().await?.iter().flat_map(Catalog::extents).map(|extent| extent.upload).collect())
    }

    async fn catalog(&self) -> Result<Option<Catalog>, AdminError> {
        let zk = self.server.connection.operation();
        // Reading the group ends with a transaction, so the pointer is current.
        admin::catalog(&zk, &admin::read(&zk, &self.view.name).await?).await
    }

    fn check(&self, name: &'static str) -> Check {
        Check::new(name).group(&self.view.name)
    }
}

/// How much of some extents was read.
struct Sample {
    bytes: u64,
    objects: usize,
    verified: usize,
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes in {} objects, of which {} were verified", self.bytes, self.objects, self.verified)
    }
}

/// Logs the progress of a long read.
struct Meter<'a> {
    group: &'a str,
    bytes: u64,
    logged_at: Instant,
}

impl<'a> Meter<'a> {
    fn new(group: &'a str) -> Self {
        Self { group, bytes: 0, logged_at: Instant::now() }
    }

    fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        if self.logged_at.elapsed() >= PROGRESS_INTERVAL {
            self.logged_at = Instant::now();
            tracing::info!(group = self.group, bytes = self.bytes, "verifying the snapshot store");
        }
    }
}
