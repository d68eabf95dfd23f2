//! The queue behind locks and elections, with the key layout of etcd's Go client, so that the two interoperate.
//!
//! Each contender has the key `NAME/LEASE`, attached to its lease. The key that was created first is the owner.
//!
//! A repeated Unlock or Resign spares a key that was written after the last revision which the node had applied when
//! the call arrived, because that key could belong to the client's next Lock.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use tonic::Status;

use super::caller::{Caller, Effort};
use super::hub::RANGE_BYTES_MAX;
use super::replica::revision_of;
use super::wire::Messages;
use super::{errors, kv, lease};
use crate::client::prefix_end;
use crate::proto::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::range_request::{SortOrder, SortTarget};
use crate::proto::request_op::Request;
use crate::proto::response_op::Response;
use crate::proto::watch_create_request::FilterType;
use crate::proto::watch_request::RequestUnion;
use crate::proto::{
    Compare, DeleteRangeRequest, KeyValue, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
    ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::store::{Answer, Command};

/// The TTL of the lease that a contender gets if it brings none.
const DEFAULT_TTL_SECONDS: i64 = 60;

/// Bounds the memory of a waiter, which holds several copies of its name.
const NAME_BYTES_MAX: usize = 8 << 10;

#[derive(Clone)]
pub(super) struct Queue {
    prefix: Bytes,
    end: Bytes,
}

impl Queue {
    pub(super) fn named(name: &[u8]) -> Result<Self, Status> {
        if name.len() > NAME_BYTES_MAX {
            return Err(Status::invalid_argument(format!(
                "name of the lock or election is too long: bytes={}, limit={NAME_BYTES_MAX}; use a hash of it",
                name.len()
            )));
        }
        // `0` is the byte after `/`.
        Ok(Self { prefix: [name, b"/"].concat().into(), end: [name, b"0"].concat().into() })
    }

    /// The read of the owner's key.
    pub(super) fn owner(&self) -> RangeRequest {
        self.first_by_creation(SortOrder::Ascend)
    }

    /// The watch of all contenders. With a long name, it can [have other keys too](fit).
    pub(super) fn changes(&self, start_revision: i64) -> WatchCreateRequest {
        let key = self.prefix.clone();
        let range_end = self.end.clone();
        WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() }
    }

    /// Joins the queue and waits to become its owner. Returns the key and a revision at which it is the owner.
    pub(super) async fn acquire(&self, caller: &Caller, lease: i64, value: Bytes) -> Result<(KeyValue, i64), Status> {
        let _slot = caller.admit_stream()?;
        // If the client leaves first, the task drops its result, which removes the key.
        let mut place = caller.detach(|caller| self.clone().join(caller, lease, value)).await?;
        let mut revision = place.kv.mod_revision;
        if !place.is_owner {
            let waited = tokio::select! {
                waited = self.wait(caller, &place.kv) => waited,
                status = caller.interruption() => Err(status),
            };
            revision = waited.map_err(after_joining)?;
        }
        place.cleanup.0 = None;
        Ok((place.kv, revision))
    }

    async fn join(self, caller: Caller, lease: i64, value: Bytes) -> Result<Place, Status> {
        if lease != 0 {
            return self.write_key(&caller, lease, value).await;
        }
        let id = lease::grant(caller.clone(), LeaseGrantRequest { ttl: DEFAULT_TTL_SECONDS, id: 0 }).await?.id;
        match self.write_key(&caller, id, value).await {
            // The refusal holds for the whole call only once the grant is undone.
            Err(refusal) if errors::denies_effect(&refusal) => {
                let revoked = caller.propose(Command::LeaseRevoke(LeaseRevokeRequest { id })).await;
                Err(revoked.map_or_else(|_| errors::timed_out(), |_| refusal))
            }
            written => written,
        }
    }

    async fn write_key(&self, caller: &Caller, lease: i64, value: Bytes) -> Result<Place, Status> {
        let key = Bytes::from([&self.prefix[..], format!("{lease:x}").as_bytes()].concat());
        // A repeated call keeps its position, but writes the key again to void the cleanup of the earlier call.
        let put = Request::RequestPut(PutRequest { key: key.clone(), value, lease, ..PutRequest::default() });
        let owner = Request::RequestRange(RangeRequest { keys_only: true, ..self.owner() });
        let success = operations([put, read(key.clone()), owner]);
        let response = write_unless_outdated(&caller.with_effort(Effort::Settle), key, success).await?;
        let (Some(kv), Some(owner)) = (found(&response, 1), found(&response, 2)) else {
            return Err(errors::mismatched_answer());
        };
        let is_owner = owner.key == kv.key;
        // An earlier call may have told the client that it is the owner.
        let was_owner = is_owner && kv.version > 1;
        // The client may call again, on any node, and must then keep the key.
        let unchanged = equals(kv.key.clone(), CompareTarget::Mod, TargetUnion::ModRevision(kv.mod_revision));
        let removal = (caller.with_effort(Effort::Persist), only_if(unchanged, delete(kv.key.clone())));
        Ok(Place { kv, is_owner, cleanup: Cleanup((!was_owner).then_some(removal)) })
    }

    /// Waits until no key is older than `own`. Watching only the predecessor wakes one waiter per release.
    async fn wait(&self, caller: &Caller, own: &KeyValue) -> Result<i64, Status> {
        let max_create_revision = own.create_revision - 1;
        let predecessor = RangeRequest { max_create_revision, ..self.first_by_creation(SortOrder::Descend) };
        let success = operations([read(own.key.clone()), Request::RequestRange(predecessor)]);
        loop {
            let request = TxnRequest { success: success.clone(), ..TxnRequest::default() };
            let response = kv::txn(caller.clone(), request).await?.message;
            if found(&response, 0).is_none_or(|current| current.create_revision != own.create_revision) {
                return Err(Status::unknown("mutex: session is expired"));
            }
            let revision = revision_of(&response.header);
            let Some(predecessor) = found(&response, 1) else { return Ok(revision) };
            await_deletion(caller, [predecessor.key, own.key.clone()], revision + 1).await?;
        }
    }

    fn first_by_creation(&self, order: SortOrder) -> RangeRequest {
        RangeRequest {
            key: self.prefix.clone(),
            range_end: self.end.clone(),
            limit: 1,
            sort_order: order.into(),
            sort_target: SortTarget::Create.into(),
            ..RangeRequest::default()
        }
    }
}

/// The error for a contender whose key has been written. Others have seen that key, so no refusal is true any more.
fn after_joining(status: Status) -> Status {
    if !errors::denies_effect(&status) {
        return status;
    }
    Status::unavailable(format!("wait aborted: {}", status.message().trim_start_matches("etcdserver: ")))
}

/// A contender's key, and its removal from the queue.
struct Place {
    kv: KeyValue,
    is_owner: bool,
    cleanup: Cleanup,
}

/// A transaction that runs in its own task when this is dropped. If the server stops first, the key ends with its lease.
struct Cleanup(Option<(Caller, TxnRequest)>);

impl Drop for Cleanup {
    fn drop(&mut self) {
        if let (Some((caller, request)), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(kv::txn(caller, request));
        }
    }
}

/// Runs a transaction that deletes a contender's key. If the client gives up, or the group does not commit it in time,
/// the server tries once more without the client.
pub(super) async fn leave(caller: Caller, key: Bytes, request: TxnRequest) -> Result<Option<ResponseHeader>, Status> {
    caller.check_write()?;
    let _open = caller.admit_essential()?;
    // This attempt cannot depend on the key's revision, because this node may not have applied the lock yet.
    let mut attempt = caller.with_effort(Effort::Essential);
    attempt.deadline = caller.deadline;
    let mut repetition = request.clone();
    repetition.compare.push(unchanged_since(key, caller.replica.reader.revision()));
    let mut cleanup = Cleanup(Some((caller.with_effort(Effort::Essential), repetition)));
    match kv::txn(attempt, request).await {
        // The repetition may find a leader, so the outcome is open.
        Err(status) if errors::is_no_leader(&status) => Err(errors::timed_out()),
        Err(status) if !errors::denies_effect(&status) => Err(status),
        settled => {
            cleanup.0 = None;
            settled.map(|reply| reply.message.header)
        }
    }
}

/// Guards a write that may commit after its client has given up, and must then not disturb the client's later calls.
fn unchanged_since(key: Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Less.into(),
        ..equals(key, CompareTarget::Mod, TargetUnion::ModRevision(revision + 1))
    }
}

/// Runs operations as detached work, unless somebody has written `key` since this call began.
async fn write_unless_outdated(caller: &Caller, key: Bytes, success: Vec<RequestOp>) -> Result<TxnResponse, Status> {
    let mut revision = caller.replica.reader.revision();
    loop {
        let compare = vec![unchanged_since(key.clone(), revision)];
        let request = TxnRequest { compare, success: success.clone(), failure: Vec::new() };
        let Answer::Txn(response) = caller.propose(Command::Txn(request)).await? else {
            return Err(errors::mismatched_answer());
        };
        // For a client that still waits, the other write was an earlier one that this node had not applied.
        match (response.succeeded, caller.is_waiting()) {
            (true, _) => return Ok(response),
            (false, true) => revision = revision_of(&response.header),
            (false, false) => return Err(errors::timed_out()),
        }
    }
}

/// Returns at the latest when one of the keys has been deleted, or when compaction hides whether it was.
async fn await_deletion(caller: &Caller, keys: [Bytes; 2], start_revision: i64) -> Result<(), Status> {
    let filters = vec![FilterType::Noput.into()];
    let watches =
        keys.map(|key| WatchCreateRequest { key, start_revision, filters: filters.clone(), ..Default::default() });
    follow(caller, watches.into()).try_next().await.map(drop)
}

/// Widens the watch of a key or a prefix to a shorter prefix, if it exceeds the limit on a watch's range.
///
/// A limit on names would not suffice, because any client can put a long key into a queue.
fn fit(watch: WatchCreateRequest) -> WatchCreateRequest {
    if watch.key.len() + watch.range_end.len() <= RANGE_BYTES_MAX {
        return watch;
    }
    let key = watch.key.slice(..RANGE_BYTES_MAX / 2);
    WatchCreateRequest { range_end: prefix_end(&key), key, ..watch }
}

/// The responses of the given watches that have events or report a compaction.
pub(super) fn follow(caller: &Caller, watches: Vec<WatchCreateRequest>) -> Messages<WatchResponse> {
    let create = |watch| Ok(WatchRequest { request_union: Some(RequestUnion::CreateRequest(fit(watch))) });
    let responses = caller.replica.watches.open(stream::iter(watches).map(create).boxed(), caller);
    Box::pin(responses.map_ok(|reply| reply.message).try_filter_map(|response| async move {
        match response {
            WatchResponse { created: true, canceled: true, .. } => {
                Err(Status::resource_exhausted(response.cancel_reason))
            }
            _ => Ok((response.canceled || !response.events.is_empty()).then_some(response)),
        }
    }))
}

pub(super) fn equals(key: Bytes, target: CompareTarget, operand: TargetUnion) -> Compare {
    Compare { key, target: target.into(), target_union: Some(operand), ..Compare::default() }
}

pub(super) fn only_if(condition: Compare, operation: Request) -> TxnRequest {
    TxnRequest { compare: vec![condition], success: operations([operation]), failure: Vec::new() }
}

pub(super) fn delete(key: Bytes) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
}

fn read(key: Bytes) -> Request {
    Request::RequestRange(RangeRequest { key, keys_only: true, ..RangeRequest::default() })
}

pub(super) fn operations<const N: usize>(requests: [Request; N]) -> Vec<RequestOp> {
    requests.map(|request| RequestOp { request: Some(request) }).into()
}

/// The first key that the operation at `position` read.
fn found(response: &TxnResponse, position: usize) -> Option<KeyValue> {
    match &response.responses.get(position)?.response {
        Some(Response::ResponseRange(range)) => range.kvs.first().cloned(),
        _ => None,
    }
}
