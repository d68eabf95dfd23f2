//! Linearizable reads that run beside writes. A `query` would run on the apply thread, and hold up the commands.

use axum::http::StatusCode;
use bequest::durable::{self, DurableClient};
use bequest::http::HttpError;
use rocksdb::{DB, Direction, IteratorMode, PrefixRange, ReadOptions};

use crate::adapter::{DATA, Database, Store, family};
use crate::verify::is_corruption;

/// A scan ends once it has this much. That bounds its memory, and how long a restore waits for it.
const PAGE_BYTES: usize = 1 << 20;

/// This node's replica of the group.
pub struct Replica {
    /// The result of the join.
    pub store: DurableClient<Store>,
    /// The handle that [`Store::open`] was given.
    pub database: Database,
}

/// Entries in the order of their keys, all from one commit.
#[derive(Default)]
pub(crate) struct Page {
    pub(crate) entries: Vec<(String, Vec<u8>)>,
    pub(crate) has_more: bool,
}

impl Replica {
    pub(crate) async fn get(&self, key: String) -> Result<Option<Vec<u8>>, HttpError> {
        self.read(move |database| database.get(&key)).await
    }

    /// Returns up to `limit` entries whose keys start with `prefix` and follow `after`.
    pub(crate) async fn scan(&self, prefix: String, after: String, limit: usize) -> Result<Page, HttpError> {
        self.read(move |database| database.with(|db| scan(db, &prefix, &after, limit))).await
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Database) -> durable::Result<T> + Send + 'static,
    ) -> Result<T, HttpError> {
        let client = self.store.client().clone();
        let database = self.database.clone();
        // After the barrier, this database has every write that any node acknowledged before this request.
        client.barrier().await?;
        let reader = tokio::task::spawn_blocking(move || {
            read(&database).inspect_err(|error| {
                // A report has this node rebuilt, so a mere I/O error must not cause one. It blocks, like the read.
                if error.downcast_ref().is_some_and(is_corruption) {
                    client.report_corruption(error);
                }
            })
        });
        let result = reader.await.unwrap_or_else(|panic| Err(panic.into()));
        result.map_err(|error| HttpError::new(StatusCode::SERVICE_UNAVAILABLE, format!("{error}; try the other node")))
    }
}

fn scan(db: &DB, prefix: &str, after: &str, limit: usize) -> durable::Result<Page> {
    // Without an upper bound, RocksDB would also step over all the deleted keys that follow the prefix.
    let mut options = ReadOptions::default();
    options.set_iterate_range(PrefixRange(prefix));
    let successor = format!("{after}\0");
    let start = IteratorMode::From(prefix.max(&successor).as_bytes(), Direction::Forward);
    let mut page = Page::default();
    let mut bytes = 0;
    for entry in db.iterator_cf_opt(family(db, DATA), options, start) {
        let (key, value) = entry?;
        if page.entries.len() == limit || bytes >= PAGE_BYTES {
            page.has_more = true;
            break;
        }
        bytes += key.len() + value.len();
        page.entries.push((String::from_utf8(key.into())?, value.into()));
    }
    Ok(page)
}
