//! The Watch service. The hub does the work.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use tonic::Status;

use super::caller::Caller;
use super::hub;
use super::replica::Replica;
use super::wire::{Messages, Replies};
use crate::proto::watch_request::RequestUnion;
use crate::proto::{WatchRequest, WatchResponse};

/// The requests of one stream that share a barrier.
const REQUEST_BATCH_MAX: usize = 64;

pub(super) fn watch(caller: Caller, requests: Messages<WatchRequest>) -> Replies<WatchResponse> {
    let replica = caller.replica.clone();
    let batches = requests.try_ready_chunks(REQUEST_BATCH_MAX).map_err(|error| error.1);
    let prepared = batches.and_then(move |batch| prepare(replica.clone(), batch));
    let requests = prepared.map_ok(|batch| stream::iter(batch).map(Ok)).try_flatten().boxed();
    let responses = caller.replica.watches.open(requests, &caller);
    let complete =
        move |response: WatchResponse| WatchResponse { header: caller.replica.complete(response.header), ..response };
    responses.map_ok(move |reply| reply.map(&complete)).boxed()
}

async fn prepare(replica: Arc<Replica>, batch: Vec<WatchRequest>) -> Result<Vec<WatchRequest>, Status> {
    replica.recover().await?;
    let applied = replica.reader.revision();
    if batch.iter().any(|request| needs_barrier(request, applied)) {
        replica.refresh().await;
    }
    Ok(batch)
}

/// A follower applies writes slightly after they are acknowledged. Without a barrier, a watch that starts "now" could
/// deliver a write that its client made before creating it. A watch that resumes gets the same events either way.
fn needs_barrier(request: &WatchRequest, applied: i64) -> bool {
    match &request.request_union {
        Some(RequestUnion::CreateRequest(create)) if hub::check(create).is_err() => false,
        Some(RequestUnion::CreateRequest(create)) => !(1..=applied + 1).contains(&create.start_revision),
        Some(RequestUnion::ProgressRequest(_)) => true,
        Some(RequestUnion::CancelRequest(_)) | None => false,
    }
}
