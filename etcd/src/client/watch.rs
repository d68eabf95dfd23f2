//! A watch that outlives its connections.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::sync::oneshot;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};

use super::endpoint::{Connection, Endpoint};
use super::error::Error;
use super::rotation::{Retry, Rotation, Timeouts};
use crate::proto::watch_request::RequestUnion;
use crate::proto::{Event, WatchCreateRequest, WatchRequest, WatchResponse, path};

/// Keeps a server that ends every stream from causing a busy loop.
const RESUME_PAUSE: Duration = Duration::from_millis(20);

/// The events of a key range, each once and in order. Dropping it cancels the watch.
#[derive(Debug)]
pub struct Watch {
    rotation: Arc<Rotation>,
    timeouts: Timeouts,
    /// Its start is the first revision that has not been returned.
    request: WatchCreateRequest,
    /// The cluster whose revisions the request counts.
    cluster: Option<u64>,
    open: Option<Box<Open>>,
}

#[derive(Debug)]
struct Open {
    responses: Streaming<WatchResponse>,
    endpoint: Arc<Endpoint>,
    /// Dropping this ends the requests. hyper cancels a stream only when both of its directions are unused.
    _requests: oneshot::Sender<()>,
}

impl Watch {
    pub(super) async fn create(
        rotation: Arc<Rotation>,
        timeouts: Timeouts,
        request: WatchCreateRequest,
    ) -> Result<Self, Error> {
        // A fragment could end in the middle of a revision, where no watch can resume.
        let request = WatchCreateRequest { fragment: false, ..request };
        let mut watch = Self { rotation, timeouts, request, cluster: None, open: None };
        watch.open = Some(watch.resume().await?);
        Ok(watch)
    }

    /// Returns the events of the next revisions, at least one. No event is lost if the future is dropped.
    ///
    /// # Errors
    /// After a [transient](Error::is_transient) error, call it again to continue. [`Error::Compacted`] is final.
    pub async fn next(&mut self) -> Result<Vec<Event>, Error> {
        loop {
            let Some(open) = &mut self.open else {
                tokio::time::sleep(RESUME_PAUSE).await;
                self.open = Some(self.resume().await?);
                continue;
            };
            let message = tokio::select! {
                biased;
                message = open.responses.message() => message,
                // Other calls notice a silent node long before a ping does.
                () = self.rotation.moved_from(&open.endpoint) => Ok(None),
            };
            match message {
                Ok(Some(response)) if response.canceled => {
                    self.open = None;
                    return Err(cancellation(response));
                }
                Ok(Some(response)) => {
                    let revision = match response.events.last() {
                        Some(event) => event.kv.as_ref().map(|kv| kv.mod_revision),
                        None => response.header.map(|header| header.revision),
                    };
                    self.request.start_revision = self.request.start_revision.max(after(revision));
                    if !response.events.is_empty() {
                        return Ok(response.events);
                    }
                }
                Ok(None) => self.open = None,
                Err(status) => {
                    let refusal = Error::refusal(&status);
                    if refusal.is_none() {
                        self.rotation.abandon(&open.endpoint);
                    }
                    self.open = None;
                    refusal.map_or(Ok(()), Err)?;
                }
            }
        }
    }

    async fn resume(&mut self) -> Result<Box<Open>, Error> {
        let request = &self.request;
        let (open, created) = self.rotation.run(self.timeouts, Retry::Read, |to| open(to, request.clone())).await?;
        if created.canceled {
            return Err(cancellation(created));
        }
        let header = created.header.unwrap_or_default();
        // Another cluster, such as a new group of the same name, has other events at the same revisions.
        if *self.cluster.get_or_insert(header.cluster_id) != header.cluster_id {
            return Err(Error::Compacted { revision: header.revision });
        }
        if self.request.start_revision == 0 {
            self.request.start_revision = after(Some(header.revision));
        }
        Ok(open)
    }
}

async fn open(connection: Connection, create: WatchCreateRequest) -> Result<(Box<Open>, WatchResponse), Status> {
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let (_requests, dropped) = oneshot::channel();
    let mut request = Request::new(stream::iter([create]).chain(stream::pending().take_until(dropped)));
    // A node without a leader then ends the stream, and does not just fall silent.
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    let endpoint = connection.endpoint.clone();
    let mut open = Box::new(Open { responses: connection.stream(path::WATCH, request).await?, endpoint, _requests });
    let created = open.responses.message().await?.ok_or_else(|| Status::unavailable("the watch stream ended"))?;
    Ok((open, created))
}

fn after(revision: Option<i64>) -> i64 {
    revision.unwrap_or(0).saturating_add(1)
}

fn cancellation(response: WatchResponse) -> Error {
    match response.compact_revision {
        0 => Error::Refused { code: Code::Aborted, message: format!("watch canceled: {}", response.cancel_reason) },
        revision => Error::Compacted { revision },
    }
}
