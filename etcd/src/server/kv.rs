//! The KV service.

use tonic::Status;

use super::caller::Caller;
use super::errors;
use super::memory::Reply;
use super::read::read;
use super::replica::Replica;
use crate::proto::request_op::Request;
use crate::proto::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use crate::store::{Answer, Command, check, is_read_only};

pub(super) async fn range(caller: Caller, request: RangeRequest) -> Result<Reply<RangeResponse>, Status> {
    let replica = &caller.replica;
    check::range(&request).map_err(errors::of_store)?;
    prepare_read(replica, request.serializable.then_some(request.revision)).await?;
    let is_one_key = request.range_end.is_empty();
    let reply = read(&caller, is_one_key, move |reader, allowance| reader.range_within(&request, allowance)).await?;
    Ok(reply.map(|response| RangeResponse { header: replica.complete(response.header), ..response }))
}

pub(super) async fn put(caller: Caller, request: PutRequest) -> Result<Reply<PutResponse>, Status> {
    let Reply { message: Answer::Put(response), memory } = caller.write(Command::Put(request)).await? else {
        return Err(errors::mismatched_answer());
    };
    Ok(Reply { message: PutResponse { header: caller.replica.complete(response.header), ..response }, memory })
}

pub(super) async fn delete_range(
    caller: Caller,
    request: DeleteRangeRequest,
) -> Result<Reply<DeleteRangeResponse>, Status> {
    let Reply { message: Answer::DeleteRange(response), memory } = caller.write(Command::DeleteRange(request)).await?
    else {
        return Err(errors::mismatched_answer());
    };
    Ok(Reply { message: DeleteRangeResponse { header: caller.replica.complete(response.header), ..response }, memory })
}

pub(super) async fn txn(caller: Caller, request: TxnRequest) -> Result<Reply<TxnResponse>, Status> {
    let replica = &caller.replica;
    let reply = if is_read_only(&request) {
        check::txn(&request).map_err(errors::of_store)?;
        prepare_read(replica, serializable_revision(&request)).await?;
        read(&caller, false, move |reader, allowance| reader.txn_within(&request, allowance)).await?
    } else {
        let Reply { message: Answer::Txn(message), memory } = caller.write(Command::Txn(request)).await? else {
            return Err(errors::mismatched_answer());
        };
        Reply { message, memory }
    };
    Ok(reply.map(|response| TxnResponse { header: replica.complete(response.header), ..response }))
}

pub(super) async fn compact(caller: Caller, request: CompactionRequest) -> Result<CompactionResponse, Status> {
    match caller.propose(Command::Compact(request)).await? {
        Answer::Compact(response) => Ok(CompactionResponse { header: caller.replica.complete(response.header) }),
        _ => Err(errors::mismatched_answer()),
    }
}

/// `serializable_at` is the revision that a serializable read names, and `None` for a linearizable one.
async fn prepare_read(replica: &Replica, serializable_at: Option<i64>) -> Result<(), Status> {
    let Some(revision) = serializable_at else { return replica.barrier().await };
    replica.recover().await?;
    // Go's STM reads at the revision of its first response, which a follower may not have applied yet.
    if revision > replica.reader.revision() {
        replica.refresh().await;
    }
    Ok(())
}

/// The highest revision that the transaction reads, if it has operations and all are serializable ranges.
fn serializable_revision(request: &TxnRequest) -> Option<i64> {
    let mut highest = None;
    for RequestOp { request } in request.success.iter().chain(&request.failure) {
        let Some(Request::RequestRange(RangeRequest { serializable: true, revision, .. })) = request else {
            return None;
        };
        highest = highest.max(Some(*revision));
    }
    highest
}
