//! Takes a request to its handler, and the handler's result back to the client.

use std::future::{pending, ready, Future};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use futures::future::BoxFuture;
use futures::{stream, FutureExt, StreamExt};
use tokio::time::{timeout_at, Instant};
use tonic::Status;

use super::budget::Charge;
use super::caller::Caller;
use super::memory::{Class, Reply, Reservation, SMALL_BYTES_MAX};
use super::replica::Replica;
use super::wire::{Inbound, Message, Messages, Outlet, Wire};
use super::{auth, cluster, election, errors, health, kv, lease, lock, maintenance, watch};
use crate::proto::path;

/// How long a client may take to send a request, during which the request holds memory.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Larger responses are encoded off the async workers.
const INLINE_ENCODING_BYTES_MAX: usize = 256 << 10;

/// What a waiting call takes beside its request.
const CALL_BYTES: usize = 2 << 10;

pub(super) async fn serve(replica: Arc<Replica>, request: Request) -> Response {
    replica.counters.requests.fetch_add(1, Relaxed);
    let (parts, body) = request.into_parts();
    let wire = Wire::of(&parts.headers);
    let call = Call { caller: Caller::new(replica.clone(), &parts), wire, body };
    let outcome = dispatch(parts.uri.path(), call);
    drop(parts);
    outcome.await.unwrap_or_else(|status| {
        replica.counters.count_error(&status);
        wire.failure(&status)
    })
}

type Outcome = BoxFuture<'static, Result<Response, Status>>;

fn dispatch(path: &str, call: Call) -> Outcome {
    match method(path).unwrap_or_default() {
        path::RANGE => call.unary(kv::range),
        path::PUT => call.unary(kv::put),
        path::DELETE_RANGE => call.unary(kv::delete_range),
        path::TXN => call.unary(kv::txn),
        path::COMPACT => call.unary(kv::compact),
        path::WATCH => call.bidirectional(Class::Stream, watch::watch),
        path::LEASE_GRANT => call.unary(lease::grant),
        path::LEASE_REVOKE => call.essential(lease::revoke),
        path::LEASE_KEEP_ALIVE => call.bidirectional(Class::Liveness, lease::keep_alive),
        path::LEASE_TIME_TO_LIVE => call.unary(lease::time_to_live),
        path::LEASE_LEASES => call.unary(lease::leases),
        path::MEMBER_LIST => call.unary(cluster::member_list),
        path::STATUS => call.unary(cluster::status),
        path::MOVE_LEADER => call.unary(cluster::move_leader),
        path::ALARM => call.unary(maintenance::alarm),
        path::DEFRAGMENT => call.unary(maintenance::defragment),
        path::HASH => call.unary(maintenance::hash),
        path::HASH_KV => call.unary(maintenance::hash_kv),
        path::SNAPSHOT => call.server_streaming(maintenance::snapshot),
        path::AUTHENTICATE => call.unary(auth::authenticate),
        path::AUTH_STATUS => call.unary(auth::status),
        path::LOCK => call.essential(lock::lock),
        path::UNLOCK => call.essential(lock::unlock),
        path::CAMPAIGN => call.essential(election::campaign),
        path::PROCLAIM => call.unary(election::proclaim),
        path::LEADER => call.unary(election::leader),
        path::OBSERVE => call.server_streaming(election::observe),
        path::RESIGN => call.essential(election::resign),
        path::HEALTH_CHECK => {
            call.unary(|caller: Caller, request| async move { health::check(&caller.replica.health, &request) })
        }
        path::HEALTH_WATCH => call.health_watch(),
        _ => ready(Err(Status::unimplemented(format!("bequest does not implement {path:.200}")))).boxed(),
    }
}

/// The gRPC path for a path of the gateway. Other paths are returned unchanged.
pub(super) fn method(path: &str) -> Option<&str> {
    let Some(route) = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/")) else { return Some(path) };
    Some(match route {
        "kv/range" => path::RANGE,
        "kv/put" => path::PUT,
        "kv/deleterange" => path::DELETE_RANGE,
        "kv/txn" => path::TXN,
        "kv/compaction" => path::COMPACT,
        "watch" => path::WATCH,
        "lease/grant" => path::LEASE_GRANT,
        "lease/revoke" | "kv/lease/revoke" => path::LEASE_REVOKE,
        "lease/keepalive" => path::LEASE_KEEP_ALIVE,
        "lease/timetolive" | "kv/lease/timetolive" => path::LEASE_TIME_TO_LIVE,
        "lease/leases" | "kv/lease/leases" => path::LEASE_LEASES,
        "cluster/member/list" => path::MEMBER_LIST,
        "maintenance/status" => path::STATUS,
        "maintenance/transfer-leadership" => path::MOVE_LEADER,
        "maintenance/alarm" => path::ALARM,
        "maintenance/defragment" => path::DEFRAGMENT,
        "maintenance/hash" => path::HASH,
        "maintenance/hashkv" => path::HASH_KV,
        "maintenance/snapshot" => path::SNAPSHOT,
        "auth/authenticate" => path::AUTHENTICATE,
        "auth/status" => path::AUTH_STATUS,
        "lock/lock" => path::LOCK,
        "lock/unlock" => path::UNLOCK,
        "election/campaign" => path::CAMPAIGN,
        "election/proclaim" => path::PROCLAIM,
        "election/leader" => path::LEADER,
        "election/observe" => path::OBSERVE,
        "election/resign" => path::RESIGN,
        _ => return None,
    })
}

struct Call {
    caller: Caller,
    wire: Wire,
    body: Body,
}

/// What the handler of a unary call returns: a small message, or a [`Reply`].
trait IntoReply: Send {
    type Message: Message;

    fn into_reply(self) -> Reply<Self::Message>;
}

impl<R: Message> IntoReply for R {
    type Message = R;

    fn into_reply(self) -> Reply<R> {
        Reply { message: self, memory: None }
    }
}

impl<R: Message> IntoReply for Reply<R> {
    type Message = R;

    fn into_reply(self) -> Self {
        self
    }
}

impl Call {
    fn unary<Q: Message, R: IntoReply, F>(self, handler: fn(Caller, Q) -> F) -> Outcome
    where
        F: Future<Output = Result<R, Status>> + Send + 'static,
    {
        self.answer(false, handler)
    }

    /// A unary call with a small response, which other load must not get refused. It may wait for ever, so it holds no
    /// response memory meanwhile.
    fn essential<Q: Message, R: IntoReply, F>(self, handler: fn(Caller, Q) -> F) -> Outcome
    where
        F: Future<Output = Result<R, Status>> + Send + 'static,
    {
        self.answer(true, handler)
    }

    fn answer<Q: Message, R: IntoReply, F>(self, is_essential: bool, handler: fn(Caller, Q) -> F) -> Outcome
    where
        F: Future<Output = Result<R, Status>> + Send + 'static,
    {
        Box::pin(async move {
            let Self { caller, wire, body } = self;
            let calls = if is_essential { &caller.replica.essential_calls } else { &caller.replica.calls };
            let open = caller.account.calls.charge(1).or_else(|| calls.charge(1));
            let open = open.ok_or_else(|| caller.replica.overloaded())?;
            let (request, _request_memory) = receive(&caller, wire, body).await?;
            // An essential handler counts its own work, but not its wait for a lock.
            let _open = (!is_essential).then_some(open);
            let (small, deadline) = (admit(&caller, &request, is_essential).await?, caller.deadline);
            let Reply { message, memory } = before(deadline, handler(caller, request)).await?.into_reply();
            let (memory, size) = (memory.unwrap_or(small), prost::Message::encoded_len(&message));
            let encode = move || memory.fill(wire.encode(&message, size));
            Ok(wire.success(match size {
                ..=INLINE_ENCODING_BYTES_MAX => encode(),
                // The call may have had its effect, so the error must leave that open.
                _ => tokio::task::spawn_blocking(encode).await.map_err(|_| errors::timed_out())?,
            }))
        })
    }

    fn server_streaming<Q: Message, R: Message>(self, handler: fn(Caller, Q) -> Messages<R>) -> Outcome {
        Box::pin(async move {
            let Self { caller, wire, body } = self;
            let (request, _request_memory) = receive(&caller, wire, body).await?;
            let (slot, outlet) = (caller.admit_stream()?, Outlet::new(caller.account.clone(), Class::Stream));
            let responses = outlet.pace(handler(caller.clone(), request));
            wire.stream(supervise(&caller, slot, caller.interruption(), responses), outlet).await
        })
    }

    fn bidirectional<Q: Message, R: Message>(
        self,
        class: Class,
        handler: fn(Caller, Messages<Q>) -> Messages<R>,
    ) -> Outcome {
        Box::pin(async move {
            let Self { caller, wire, body } = self;
            let (slot, outlet) = (caller.admit_stream()?, Outlet::new(caller.account.clone(), class).coalescing());
            let requests = Inbound::new(wire, body, caller.replica.request_memory.clone()).into_stream();
            let responses = outlet.pace(handler(caller.clone(), requests));
            wire.stream(supervise(&caller, slot, caller.interruption(), responses), outlet).await
        })
    }

    /// Unlike other streams, it reports what would interrupt them.
    fn health_watch(self) -> Outcome {
        Box::pin(async move {
            let Self { caller, wire, body } = self;
            let (request, _request_memory) = receive(&caller, wire, body).await?;
            let (slot, outlet) = (caller.admit_stream()?, Outlet::new(caller.account.clone(), Class::Liveness));
            wire.stream(supervise(&caller, slot, pending(), health::watch(&caller.replica.health, &request)), outlet)
                .await
        })
    }
}

/// Runs a handler until the client's deadline.
async fn before<T>(deadline: Option<Instant>, handler: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    match deadline {
        Some(deadline) => timeout_at(deadline, handler).await.unwrap_or_else(|_| Err(errors::deadline_exceeded())),
        None => handler.await,
    }
}

/// Reserves the memory for a small response. A call that must wait for it counts as request memory.
async fn admit(caller: &Caller, request: &impl Message, is_essential: bool) -> Result<Reservation, Status> {
    // An essential call waits only if its client does not read the responses.
    if is_essential && caller.account.stalled_bytes(Class::Small) == 0 {
        return Ok(caller.account.overdraw(Class::Small));
    }
    let mut _waiting = None;
    if !caller.account.has_room(Class::Small) && !caller.account.is_quiet(Class::Small) {
        let charge = caller.replica.request_memory.charge(CALL_BYTES + request.encoded_len());
        _waiting = Some(charge.ok_or_else(|| caller.replica.overloaded())?);
    }
    caller.reserve(Class::Small, if is_essential { 0 } else { SMALL_BYTES_MAX }).await
}

async fn receive<Q: Message>(caller: &Caller, wire: Wire, body: Body) -> Result<(Q, Option<Charge>), Status> {
    let inbound = Inbound::new(wire, body, caller.replica.request_memory.clone());
    let late = |_| Status::deadline_exceeded(format!("the request did not arrive within {RECEIVE_TIMEOUT:?}"));
    let received = tokio::time::timeout(RECEIVE_TIMEOUT, inbound.single()).await.map_err(late)?;
    let received = received.map_err(|status| match status.code() {
        tonic::Code::ResourceExhausted => caller.replica.overloaded(),
        _ => status,
    })?;
    caller.check_leader()?;
    Ok(received)
}

/// Ends `responses` at the `interruption`, and holds `slot` as long as they exist.
fn supervise<R: Message>(
    caller: &Caller,
    slot: Charge,
    interruption: impl Future<Output = Status> + Send + 'static,
    mut responses: Messages<R>,
) -> Messages<R> {
    let (mut interruption, counters) = (interruption.boxed().fuse(), caller.replica.counters.clone());
    Box::pin(stream::poll_fn(move |context| {
        let _slot = &slot;
        let next = match interruption.poll_unpin(context) {
            Poll::Ready(status) => Poll::Ready(Some(Err(status))),
            Poll::Pending => responses.poll_next_unpin(context),
        };
        if let Poll::Ready(Some(Err(status))) = &next {
            counters.count_error(status);
        }
        next
    }))
}
