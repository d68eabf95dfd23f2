//! Reads and verifies the objects of a catalog.

use std::collections::BTreeMap;
use std::future::Future;

use futures::stream::{self, Stream, StreamExt};

use super::defect::Defect;
use crate::format::catalog::{Catalog, Extent};
use crate::format::pack::{ObjectName, Pack};
use crate::format::record::Uuid;
use crate::store::{Reply, Request};

/// With the pack that is being consumed, this bounds memory to about 56 MiB.
const PACKS_IN_FLIGHT: usize = 6;
/// The first read may have been corrupted in transit.
const READS_MAX: usize = 2;

/// Carries requests to snapshot stores.
pub trait ObjectStore {
    /// Repeats a request to the store at `url` until its reply is not [`Reply::Failed`].
    ///
    /// # Errors
    /// The last failure, once the implementation gives up. This ends the operation.
    fn request(&self, url: &str, request: Request) -> impl Future<Output = Result<Reply, StoreError>>;
}

/// A snapshot store cannot be used. Its contents are unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot use the snapshot store: url={url} cause={cause}; check that it is reachable from here, and the credentials \
     in the environment"
)]
#[non_exhaustive]
pub struct StoreError {
    /// The store.
    pub url: String,
    /// The last failure.
    pub cause: String,
}

impl StoreError {
    #[doc(hidden)]
    pub fn new(url: &str, cause: impl ToString) -> Self {
        Self { url: url.to_owned(), cause: cause.to_string() }
    }
}

/// One of a catalog's snapshots, and the log from there to the catalog's end.
#[derive(Clone, Debug)]
pub struct Route {
    /// The snapshot.
    pub snapshot: Extent,
    /// The log. Its first extent may begin before the snapshot.
    pub logs: Vec<Extent>,
    /// Why the newer snapshot was passed over.
    pub detour: Option<Defect>,
}

impl Route {
    /// The route that a rebirth tries first.
    pub fn newest(catalog: &Catalog) -> Self {
        Self::from(catalog, catalog.snapshot())
    }

    fn from(catalog: &Catalog, snapshot: &Extent) -> Self {
        Self { snapshot: *snapshot, logs: catalog.route(snapshot).to_vec(), detour: None }
    }

    /// Chooses the newest snapshot from which no object is `unreadable`. If there is no such snapshot, returns the
    /// defect of the newest one.
    pub(super) fn avoiding(catalog: &Catalog, unreadable: &BTreeMap<ObjectName, Defect>) -> Result<Self, Defect> {
        let mut detour = None;
        for route in catalog.snapshots.iter().rev().map(|snapshot| Self::from(catalog, snapshot)) {
            let defect = route.extents().find_map(|extent| {
                unreadable.iter().find(|(name, _)| name.upload == extent.upload && name.pack < extent.packs)
            });
            match defect {
                Some((_, defect)) => detour = detour.or_else(|| Some(defect.clone())),
                None => return Ok(Self { detour, ..route }),
            }
        }
        Err(detour.expect("a catalog has a snapshot"))
    }

    /// The log extents, and then the snapshot. This is the order of a backup file.
    pub fn extents(&self) -> impl Iterator<Item = &Extent> {
        self.logs.iter().chain([&self.snapshot])
    }

    /// Every object, with its extent.
    pub fn objects(&self, group: Uuid) -> impl Iterator<Item = (&Extent, ObjectName)> {
        self.extents().flat_map(move |extent| extent.objects(group).map(move |name| (extent, name)))
    }
}

/// The result of reading an object.
#[derive(Debug)]
pub struct Fetched<'a> {
    /// The object's extent.
    pub extent: &'a Extent,
    /// The object.
    pub name: ObjectName,
    /// Its verified contents.
    pub pack: Result<Pack, Defect>,
}

/// Reads objects in parallel, and yields them in order.
pub fn fetch<'a>(
    store: &'a impl ObjectStore,
    url: &'a str,
    objects: impl Iterator<Item = (&'a Extent, ObjectName)> + 'a,
) -> impl Stream<Item = Result<Fetched<'a>, StoreError>> + 'a {
    stream::iter(objects).map(move |(extent, name)| fetch_one(store, url, extent, name)).buffered(PACKS_IN_FLIGHT)
}

async fn fetch_one<'a>(
    store: &impl ObjectStore,
    url: &str,
    extent: &'a Extent,
    name: ObjectName,
) -> Result<Fetched<'a>, StoreError> {
    let mut what = String::new();
    for _ in 0..READS_MAX {
        what = match store.request(url, Request::Get(name)).await? {
            Reply::Pack(pack) => return Ok(Fetched { extent, name, pack: Ok(pack) }),
            Reply::Missing => "object missing".to_owned(),
            Reply::Corrupt(what) => what,
            other => return Err(StoreError::new(url, format!("unexpected reply: {other:?}"))),
        };
    }
    Ok(Fetched { extent, name, pack: Err(Defect::object(url, extent, name, what)) })
}
