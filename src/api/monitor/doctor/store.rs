//! Checks a group's snapshot store: access from here, the objects that the manifest names, and a rebirth through them.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::{Duration, Instant};

use bequest_recovery::admin::{self, AdminError, GroupView};
use bequest_recovery::catalog::{total_bytes, Catalog};
use bequest_recovery::export::{export, fetch, Defect, ExportError, ObjectStore, Part, Route, StoreError};
use bequest_recovery::pack::{ObjectName, UploadId};
use bequest_recovery::store::{Reply, Request};
use futures::TryStreamExt;

use super::report::{Check, Finding};
use super::server::Reached;
use crate::api::store_access::StoreAccess;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const ACCESS: &str =
    "run this with the nodes' credentials and mounts; if it has them, the nodes cannot offload their WAL";
const REPLACE: &str =
    "keep the nodes' data directories. Delete the object if it exists, and run `bequest drill`: a new \
    leader replaces a snapshot that lacks an object";

/// Does nothing for a group without a store. At most about `read_bytes_max` are read.
pub(super) async fn check(server: &Reached, view: &GroupView, read_bytes_max: u64) -> Vec<Finding> {
    let Some(url) = view.ballot.snapshot_store() else { return Vec::new() };
    let (examination, mut findings) = (Examination { server, view, url, store: StoreAccess::default() }, Vec::new());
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
        // Objects are written before a manifest names them, so the listing must come second.
        let catalog = self.catalog().await?;
        let listed = match self.store.request(self.url, Request::List(self.view.uuid)).await? {
            Reply::Names(names) => BTreeSet::from_iter(names),
            other => return Err(StoreError::new(self.url, format!("unexpected reply: {other:?}")).into()),
        };
        findings.push(match self.store.client(self.url)?.check().await {
            Ok(()) => self.check("store").ok(format!("this environment may read, write and delete in {}", self.url)),
            Err(error) => self.check("store").warning(format!("can be listed, but: {error}"), ACCESS),
        });
        let Some(catalog) = catalog else {
            findings.push(self.check("objects").ok("no manifest names an object yet"));
            return Ok(());
        };
        findings.push(self.presence(&catalog, &listed).await?);
        findings.push(match catalog.bytes() <= read_bytes_max {
            true => Box::pin(self.read_all()).await?,
            false => self.read_sample(&Route::newest(&catalog), read_bytes_max).await?,
        });
        Ok(())
    }

    async fn presence(&self, catalog: &Catalog, listed: &BTreeSet<ObjectName>) -> Result<Finding, AdminError> {
        let (check, kept) = (self.check("objects"), self.kept_uploads().await?);
        let named = catalog.extents().filter(|extent| kept.contains(&extent.upload));
        let named: Vec<_> = named.flat_map(|extent| extent.objects(self.view.uuid)).collect();
        let missing: Vec<_> = named.iter().filter(|name| !listed.contains(name)).collect();
        let route = Route::newest(catalog);
        let needed = missing.iter().find(|name| route.extents().any(|extent| extent.upload == name.upload));
        let describe =
            |name| format!("{} of {} objects are missing, such as {}/{name}", missing.len(), named.len(), self.url);
        Ok(match (needed, missing.first()) {
            (Some(name), _) => check.error(describe(name), REPLACE),
            (None, Some(name)) => check.warning(format!("the fallback is incomplete: {}", describe(name)), REPLACE),
            (None, None) => check.ok(format!("all {} objects of the newest manifest exist", named.len())),
        })
    }

    async fn read_all(&self) -> Result<Finding, ExportError> {
        let (zk, mut meter) = (self.server.connection.operation(), Meter::new(&self.view.name));
        let mut count = |part: Part<'_>| {
            match part {
                Part::Offloaded(entry) => meter.add(entry.data.len() as u64),
                Part::Chunk(chunk) => meter.add(chunk.len() as u64),
                Part::Start { .. } | Part::Entry(_) => {}
            }
            Ok(())
        };
        let read = export(&zk, Some(&self.store), &self.view.name, None, &mut count).await?;
        let (check, base, end) = (self.check("rebirth"), read.base.index, read.end.index);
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

    /// Reads objects at even intervals.
    async fn read_sample(&self, route: &Route, read_bytes_max: u64) -> Result<Finding, ExportError> {
        let (check, bytes) = (self.check("rebirth"), total_bytes(route.extents()));
        let step = usize::try_from(bytes.div_ceil(read_bytes_max.max(1))).unwrap_or(usize::MAX).max(1);
        let mut sample = pin!(fetch(&self.store, self.url, route.objects(self.view.uuid).step_by(step)));
        let (mut verified, mut meter) = (0, Meter::new(&self.view.name));
        while let Some(fetched) = sample.try_next().await? {
            let defect: Defect = match fetched.pack {
                Ok(pack) => {
                    verified += 1;
                    meter.add(pack.bytes());
                    continue;
                }
                Err(defect) => defect,
            };
            if self.kept_uploads().await?.contains(&fetched.name.upload) {
                return Ok(check.error(format!("a rebirth cannot use the newest snapshot: {defect}"), REPLACE));
            }
        }
        let objects = route.objects(self.view.uuid).count();
        let message = format!("a rebirth reads {bytes} bytes in {objects} objects, of which {verified} were verified");
        Ok(check.unchecked(message, "to read them all, raise --store-read-bytes above that size"))
    }

    /// The uploads that the newest manifest names by now. The leader may have deleted any other.
    async fn kept_uploads(&self) -> Result<BTreeSet<UploadId>, AdminError> {
        Ok(self.catalog().await?.iter().flat_map(Catalog::extents).map(|extent| extent.upload).collect())
    }

    async fn catalog(&self) -> Result<Option<Catalog>, AdminError> {
        let zk = self.server.connection.operation();
        // This read ends with a transaction, so the pointer is current.
        admin::catalog(&zk, &admin::read(&zk, &self.view.name).await?).await
    }

    fn check(&self, name: &'static str) -> Check {
        Check::new(name).group(&self.view.name)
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
