//! Takes a request to its handler, and the handler's result back to the client.

use std::future::{Future, pending, ready};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::budget::Charge;
use super::caller::Caller;
use super::lane::Lane;
use super::memory::{Purpose, Reply, Reservation, SMALL_BYTES_MAX};
use super::replica::Replica;
use super::wire::{Framing, Inbound, Message, Messages, Replies, pace};
use super::{auth, cluster, election, errors, health, kv, lease, lock, maintenance, watch};
use crate::proto::path;

/// How long a client may take to send a request, during which the request holds memory.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Larger responses are encoded off the async workers.
const INLINE_ENCODING_BYTES_MAX: usize = 256 << 10;

/// A request that is too small to count as request memory counts as one more open call for each part of this size.
const CALL_BYTES: usize = 4 << 10;

pub(super) async fn serve(replica: Arc<Replica>, request: Request) -> Response {
    replica.counters.requests.fetch_add(1, Relaxed);
    let (parts, body) = request.into_parts();
    let call = Call { caller: Caller::new(replica.clone(), &parts), body };
    let wire = call.caller.wire;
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
        path::WATCH => call.bidirectional(watch::watch),
        path::LEASE_GRANT => call.unary(lease::grant),
        path::LEASE_REVOKE => call.essential(lease::revoke),
        path::LEASE_KEEP_ALIVE => call.bidirectional(lease::keep_alive),
        path::LEASE_TIME_TO_LIVE => call.unary(lease::time_to_live),
        path::LEASE_LEASES => call.unary(lease::leases),
        path::MEMBER_LIST => call.unary(cluster::member_list),
        path::STATUS => call.unary(cluster::status),
        path::MOVE_LEADER => call.unary(cluster::move_leader),
        path::ALARM => call.unary(maintenance::alarm),
        path::DEFRAGMENT => call.unary(maintenance::defragment),
        path::HASH => call.unary(maintenance::hash),
        path::HASH_KV => call.unary(maintenance::hash_kv),
        path::SNAPSHOT => call.server_streaming(|caller, request| {
            pace(caller.account.clone(), Purpose::Stream, maintenance::snapshot(caller, request))
        }),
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
    body: Body,
}

/// What the handler of a unary call returns: a small message, or a [`Reply`].
trait IntoReply: Send {
    type Message: Message;
    /// Whether the handler reserves the memory.
    const HAS_MEMORY: bool;

    fn into_reply(self, small: Reservation) -> Reply<Self::Message>;
}

impl<R: Message> IntoReply for R {
    type Message = R;
    const HAS_MEMORY: bool = false;

    fn into_reply(self, small: Reservation) -> Reply<R> {
        Reply { message: self, memory: small }
    }
}

impl<R: Message> IntoReply for Reply<R> {
    type Message = R;
    const HAS_MEMORY: bool = true;

    fn into_reply(self, _: Reservation) -> Self {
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
            let Self { caller, body } = self;
            let calls = if is_essential { &caller.budgets().essential_calls } else { &caller.budgets().calls };
            let quiet = caller.account.calls.charge(1);
            let mut open = calls.charge(quiet.is_none().into()).ok_or_else(|| caller.replica.overloaded())?;
            let (request, request_memory) = receive::<Q>(&caller, body).await?;
            if quiet.is_none() && request_memory.is_none() && !open.raise_to(1 + request.encoded_len() / CALL_BYTES) {
                return Err(caller.replica.overloaded());
            }
            // An essential handler counts its own work, but not its wait for a lock.
            let _open = (!is_essential).then_some((quiet, open));
            let small = if R::HAS_MEMORY {
                caller.account.overdraw(Purpose::Small, 0)
            } else {
                admit(&caller, is_essential).await?
            };
            let replica = caller.replica.clone();
            let wire = caller.wire;
            let deadline = caller.deadline;
            let Reply { message, memory } = before(deadline, handler(caller, request)).await?.into_reply(small);
            let size = prost::Message::encoded_len(&message);
            let lane = if memory.lane.is_some() { Lane::LargeRead } else { Lane::OrdinaryRead };
            let encode = move || wire.encode(Reply { message, memory }, size);
            Ok(wire.success(match size {
                ..=INLINE_ENCODING_BYTES_MAX => encode(),
                // The call may have had its effect, so the error must leave that open.
                _ => replica.threads.pool(lane).spawn_blocking(encode).await.map_err(|_| errors::timed_out())?,
            }))
        })
    }

    fn server_streaming<Q: Message, R: Message>(self, handler: fn(Caller, Q) -> Replies<R>) -> Outcome {
        Box::pin(async move {
            let Self { caller, body } = self;
            let (request, _request_memory) = receive(&caller, body).await?;
            let slot = caller.admit_stream()?;
            let responses = handler(caller.clone(), request);
            caller.wire.stream(supervise(&caller, slot, caller.interruption(), responses), Framing::Separate).await
        })
    }

    fn bidirectional<Q: Message, R: Message>(self, handler: fn(Caller, Messages<Q>) -> Replies<R>) -> Outcome {
        Box::pin(async move {
            let Self { caller, body } = self;
            let slot = caller.admit_stream()?;
            let requests = Inbound::new(caller.wire, body, caller.budgets().request_memory.clone()).into_stream();
            let responses = handler(caller.clone(), requests);
            let end = caller.replica.watches.after_reminders(caller.interruption().boxed());
            caller.wire.stream(supervise(&caller, slot, end, responses), Framing::Coalesced).await
        })
    }

    /// Unlike other streams, it reports what would interrupt them.
    fn health_watch(self) -> Outcome {
        Box::pin(async move {
            let Self { caller, body } = self;
            let (request, _request_memory) = receive(&caller, body).await?;
            let slot = caller.admit_stream()?;
            let responses =
                pace(caller.account.clone(), Purpose::Small, health::watch(&caller.replica.health, &request));
            caller.wire.stream(supervise(&caller, slot, pending(), responses), Framing::Separate).await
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

/// Reserves the memory for a response without keys.
async fn admit(caller: &Caller, is_essential: bool) -> Result<Reservation, Status> {
    if !is_essential {
        return caller.reserve(Purpose::Small, SMALL_BYTES_MAX).await;
    }
    // An essential call waits only if its client does not read the responses.
    if caller.account.is_stalled() {
        caller.reserve(Purpose::Small, 0).await?;
    }
    Ok(caller.account.overdraw(Purpose::Small, 0))
}

async fn receive<Q: Message>(caller: &Caller, body: Body) -> Result<(Q, Option<Charge>), Status> {
    let inbound = Inbound::new(caller.wire, body, caller.budgets().request_memory.clone());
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
    mut responses: Replies<R>,
) -> Replies<R> {
    let mut interruption = interruption.boxed().fuse();
    let counters = caller.replica.counters.clone();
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
