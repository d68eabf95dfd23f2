//! A node whose log commits at once, and a gRPC client that calls its router directly.

use std::convert::Infallible;
use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use bequest_etcd::proto::watch_request::RequestUnion;
use bequest_etcd::proto::*;
use bequest_etcd::store::{Command, Fault, Store};
use bequest_etcd::{
    Access, Backend, BackendError, BackendStatus, Connection, ProposalError, Proposer, Server, ServerConfig,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt, stream};
use prost::Message;
use tokio::sync::{mpsc, watch};
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::ServiceExt;

const DEADLINE: Duration = Duration::from_secs(60);

pub(crate) struct Log {
    state: Mutex<(Store, u64)>,
    /// Committed commands that this node applies only at its next barrier, as a follower may.
    pub(crate) unapplied: Mutex<Vec<Command>>,
    /// Without a leader, proposals and barriers wait.
    pub(crate) has_leader: watch::Sender<bool>,
    /// The node knows a leader, but reports that it cannot serve.
    pub(crate) is_stalled: watch::Sender<bool>,
    pub(crate) has_diverged: watch::Sender<bool>,
    /// The number of barriers that have found a leader. A proposal also counts.
    pub(crate) barriers: AtomicUsize,
    /// While this is set, a barrier waits after it has applied what was committed at its start.
    pub(crate) holds_barriers: watch::Sender<bool>,
    /// Proposals fail with this, if it is set.
    pub(crate) failure: Mutex<Option<BackendError>>,
    /// Only the next proposal fails with this.
    pub(crate) next_failure: Mutex<Option<BackendError>>,
    /// The cause that accompanies a `failure` of `Busy`.
    pub(crate) busy_cause: Mutex<Option<&'static str>>,
    pub(crate) overloads: AtomicUsize,
    /// The connection of each proposal.
    pub(crate) proposers: Mutex<Vec<u64>>,
    _directory: tempfile::TempDir,
}

impl Log {
    pub(crate) fn new() -> Arc<Self> {
        let directory = tempfile::tempdir().unwrap();
        let state = Mutex::new((Store::open(directory.path(), 1 << 30).unwrap(), 0));
        Arc::new(Self {
            state,
            unapplied: Mutex::default(),
            has_leader: watch::Sender::new(true),
            is_stalled: watch::Sender::new(false),
            has_diverged: watch::Sender::new(false),
            barriers: AtomicUsize::new(0),
            holds_barriers: watch::Sender::new(false),
            failure: Mutex::default(),
            next_failure: Mutex::default(),
            busy_cause: Mutex::default(),
            overloads: AtomicUsize::new(0),
            proposers: Mutex::default(),
            _directory: directory,
        })
    }

    fn apply(&self, command: &Bytes) -> Bytes {
        let (store, index) = &mut *self.state.lock().unwrap();
        *index += 1;
        let answer = store.try_apply(*index, command).unwrap();
        store.commit(*index, &[]).unwrap();
        answer
    }

    pub(crate) fn run(&self, command: Command) {
        self.apply(&command.encode().unwrap());
    }

    pub(crate) fn set_state_limit(&self, bytes: u64) {
        self.state.lock().unwrap().0.set_state_limit(bytes);
    }

    pub(crate) fn restore_from(&self, other: &Self) {
        let ((store, index), (source, applied)) = (&mut *self.state.lock().unwrap(), &*other.state.lock().unwrap());
        let mut restore = store.restore().unwrap();
        source.snapshot().unwrap().write_to::<Fault>(&mut |chunk| restore.write(&chunk)).unwrap();
        restore.finish(*applied, &[]).unwrap();
        *index = *applied;
    }
}

impl Backend for Log {
    fn propose(&self, command: Bytes) -> BoxFuture<'_, Result<Bytes, BackendError>> {
        Box::pin(async move {
            self.barrier().await?;
            let failure = self.next_failure.lock().unwrap().take().or_else(|| self.failure.lock().unwrap().clone());
            failure.map_or_else(|| Ok(self.apply(&command)), Err)
        })
    }

    fn propose_for(&self, proposer: Proposer, command: Bytes) -> BoxFuture<'_, Result<Bytes, ProposalError>> {
        self.proposers.lock().unwrap().push(proposer.connection);
        let explain = |kind: BackendError| self.busy_cause.lock().unwrap().map_or(kind.into(), ProposalError::busy);
        Box::pin(async move { self.propose(command).await.map_err(explain) })
    }

    fn count_overload(&self) {
        self.overloads.fetch_add(1, Relaxed);
    }

    fn barrier(&self) -> BoxFuture<'_, Result<(), BackendError>> {
        Box::pin(async {
            self.has_leader.subscribe().wait_for(|has| *has).await.map(drop).or(Err(BackendError::Stopped))?;
            self.unapplied.lock().unwrap().drain(..).for_each(|command| self.run(command));
            self.barriers.fetch_add(1, Relaxed);
            self.holds_barriers.subscribe().wait_for(|holds| !holds).await.map(drop).or(Err(BackendError::Stopped))
        })
    }

    fn status(&self) -> BackendStatus {
        let mut status = BackendStatus::default();
        (status.cluster_id, status.member_id, status.term) = (7, 1, 3);
        status.leader = self.has_leader.borrow().then_some(1);
        status.is_stalled = *self.is_stalled.borrow();
        status.has_diverged = *self.has_diverged.borrow();
        status
    }

    fn members(&self) -> BoxFuture<'_, Result<Vec<Member>, BackendError>> {
        Box::pin(async { Ok(vec![Member { id: 1, client_urls: vec!["http://one".into()], ..Default::default() }]) })
    }

    fn transfer_leadership(&self, _: u64) -> BoxFuture<'_, Result<(), BackendError>> {
        Box::pin(async { Err(BackendError::BadTransferee) })
    }
}

#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) server: Server,
    pub(crate) router: Router,
    pub(crate) log: Arc<Log>,
    pub(crate) access: Access,
    pub(crate) needs_leader: bool,
    pub(crate) connection: Connection,
}

impl Node {
    pub(crate) fn new() -> Self {
        Self::with(ServerConfig::default())
    }

    pub(crate) fn with(config: ServerConfig) -> Self {
        let log = Log::new();
        let reader = log.state.lock().unwrap().0.reader();
        let server = Server::new(log.clone(), reader, config);
        let connection = Connection::default();
        Self { router: server.router(), server, log, access: Access::ReadWrite, needs_leader: false, connection }
    }

    /// Another client of the same node.
    pub(crate) fn connect(&self) -> Self {
        Self { connection: Connection::default(), ..self.clone() }
    }

    pub(crate) async fn post(&self, path: &str, content_type: &str, body: impl Into<Body>) -> http::Response<Body> {
        let request = http::Request::post(path).header("content-type", content_type).extension(self.connection.clone());
        soon(self.router.clone().oneshot(request.extension(self.access).body(body.into()).unwrap())).await.unwrap()
    }

    /// Calls with tonic's client, which checks the server's framing.
    pub(crate) async fn stream<Q: Message + 'static, R: Message + Default + 'static>(
        &self,
        path: &'static str,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<Streaming<R>, Status> {
        let mut request = tonic::Request::new(requests);
        request.extensions_mut().insert(self.access);
        request.extensions_mut().insert(self.connection.clone());
        if self.needs_leader {
            request.metadata_mut().insert("hasleader", "true".parse().unwrap());
        }
        let mut client = tonic::client::Grpc::new(self.router.clone()).max_decoding_message_size(usize::MAX);
        let call = client.streaming(request, http::uri::PathAndQuery::from_static(path), ProstCodec::default());
        soon(call).await.map(tonic::Response::into_inner)
    }

    pub(crate) async fn call<R: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: impl Message + 'static,
    ) -> Result<R, Status> {
        let mut responses = self.stream(path, stream::iter([request])).await?;
        Ok(soon(responses.message()).await?.expect("a response"))
    }

    /// The code and text with which a call fails.
    pub(crate) async fn refusal(&self, path: &'static str, request: impl Message + 'static) -> (Code, String) {
        let status = self.call::<()>(path, request).await.expect_err(path);
        (status.code(), status.message().into())
    }

    pub(crate) async fn put(&self, key: &str, value: impl Into<Bytes>) -> i64 {
        self.call::<PutResponse>(path::PUT, put(key, value)).await.unwrap().header.unwrap().revision
    }

    pub(crate) async fn count(&self, name: &str) -> i64 {
        self.call::<RangeResponse>(path::RANGE, prefix(name)).await.unwrap().count
    }

    pub(crate) async fn grant(&self, id: i64) -> i64 {
        self.call::<LeaseGrantResponse>(path::LEASE_GRANT, LeaseGrantRequest { ttl: 60, id }).await.unwrap().id
    }

    pub(crate) async fn watcher(&self) -> Watcher {
        let (requests, mut receiver) = mpsc::unbounded_channel();
        let responses = self.stream(path::WATCH, stream::poll_fn(move |context| receiver.poll_recv(context))).await;
        Watcher { requests, responses: responses.unwrap() }
    }
}

pub(crate) struct Watcher {
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watcher {
    pub(crate) fn send(&self, request: RequestUnion) {
        self.requests.send(WatchRequest { request_union: Some(request) }).unwrap();
    }

    pub(crate) fn request_progress(&self) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    /// Returns the next response, which on a quiet stream answers the creation.
    pub(crate) async fn create(&mut self, request: WatchCreateRequest) -> WatchResponse {
        self.send(RequestUnion::CreateRequest(request));
        self.next().await
    }

    pub(crate) async fn next(&mut self) -> WatchResponse {
        soon(self.responses.message()).await.unwrap().expect("the stream goes on")
    }

    pub(crate) async fn end(&mut self) -> (Code, String) {
        let status = soon(self.responses.message()).await.expect_err("the stream ends with an error");
        (status.code(), status.message().into())
    }
}

pub(crate) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn put(key: &str, value: impl Into<Bytes>) -> PutRequest {
    PutRequest { key: bytes(key), value: value.into(), ..Default::default() }
}

pub(crate) fn prefix(name: &str) -> RangeRequest {
    RangeRequest { key: bytes(name), range_end: bytes(&format!("{name}~")), ..Default::default() }
}

pub(crate) fn key_from(key: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: bytes(key), start_revision, ..Default::default() }
}

pub(crate) fn operation(request: request_op::Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

pub(crate) fn revisions(response: &WatchResponse) -> Vec<i64> {
    response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect()
}

pub(crate) fn busy() -> (Code, String) {
    (Code::ResourceExhausted, "etcdserver: too many requests".into())
}

pub(crate) fn framed(message: &impl Message) -> Vec<u8> {
    [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()].concat()
}

/// A body that arrives in these pieces.
pub(crate) fn pieces(pieces: impl Stream<Item = Vec<u8>> + Send + 'static) -> Body {
    Body::from_stream(pieces.map(Ok::<_, Infallible>))
}

pub(crate) async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future).await.expect("it completes before the deadline")
}

pub(crate) async fn until(mut condition: impl AsyncFnMut() -> bool) {
    soon(async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}
