//! Lets the observers of an election share the search for its leader at a revision.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, Shared, WeakShared};
use tonic::Status;

use super::errors;
use super::lane::Lane;
use super::queue::Queue;
use super::replica::Replica;
use crate::proto::RangeRequest;

type Found = BoxFuture<'static, Result<Option<Bytes>, Status>>;

/// Yields the owner's key. Later observers share it for as long as somebody holds a clone that has not completed.
pub(super) type Search = Shared<Found>;

/// The searches by their queue's prefix and revision. Each observer keeps one of them alive at most.
#[derive(Default)]
pub(super) struct Owners(Mutex<HashMap<(Bytes, i64), WeakShared<Found>>>);

/// Joins or starts the search at a revision that the store has applied.
pub(super) fn search(replica: &Arc<Replica>, queue: &Queue, revision: i64) -> Search {
    let request = RangeRequest { revision, keys_only: true, ..queue.owner() };
    let name = (request.key.clone(), revision);
    let mut searches = replica.owners.0.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(search) = searches.get(&name).and_then(WeakShared::upgrade) {
        return search;
    }
    if searches.len() == searches.capacity() {
        searches.retain(|_, search| search.upgrade().is_some());
        let alive = searches.len();
        searches.reserve(alive);
    }
    // In its own task, because an observer is not polled while its client does not read.
    let task = tokio::spawn(find(replica.clone(), request));
    let search = task.map(|found| found.map_err(|_| errors::stopped())?).boxed().shared();
    searches.extend(search.downgrade().map(|search| (name, search)));
    search
}

async fn find(replica: Arc<Replica>, request: RangeRequest) -> Result<Option<Bytes>, Status> {
    // The response has one key, which shares its memory with the index.
    let read = replica.run(Lane::OrdinaryRead, move |reader| reader.range(&request, usize::MAX)).await?;
    Ok(read.map_err(errors::of_store)?.kvs.pop().map(|owner| owner.key))
}
