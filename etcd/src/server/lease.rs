//! The Lease service. Renewals go through the log, so they survive failovers.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use ring::rand::SystemRandom;
use tonic::Status;

use super::budget::Charge;
use super::caller::{Caller, Effort};
use super::errors;
use super::memory::{Purpose, Reply};
use super::read::read;
use super::wire::{Messages, Replies, pace};
use crate::proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::store::{Answer, Command, LeaseRenewRequest, LeaseRenewResponse};

/// The renewals of one stream that share a command.
const RENEWAL_BATCH_MAX: usize = 256;

/// A lease's ID, and what its connection is charged until the entry has ended, even if the stream ends first.
pub(super) type SharedRenewal = (i64, Arc<Charge>);

pub(super) async fn grant(caller: Caller, mut request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Status> {
    // The store would derive the ID from the log index, which other groups have too.
    if request.id == 0 {
        request.id = random_id()?;
    }
    match caller.propose(Command::LeaseGrant(request)).await? {
        Answer::LeaseGrant(response) => {
            Ok(LeaseGrantResponse { header: caller.replica.complete(response.header), ..response })
        }
        _ => Err(errors::mismatched_answer()),
    }
}

fn random_id() -> Result<i64, Status> {
    let random = ring::rand::generate(&SystemRandom::new());
    let bytes = random.map_err(|_| Status::unavailable("no random numbers for a lease ID; try another node"))?.expose();
    Ok(i64::from_be_bytes(bytes) & i64::MAX)
}

pub(super) async fn revoke(caller: Caller, request: LeaseRevokeRequest) -> Result<LeaseRevokeResponse, Status> {
    match caller.detach(|caller| async move { caller.propose(Command::LeaseRevoke(request)).await }).await? {
        Answer::LeaseRevoke(response) => Ok(LeaseRevokeResponse { header: caller.replica.complete(response.header) }),
        _ => Err(errors::mismatched_answer()),
    }
}

pub(super) fn keep_alive(caller: Caller, requests: Messages<LeaseKeepAliveRequest>) -> Replies<LeaseKeepAliveResponse> {
    let account = caller.account.clone();
    let batches = requests.try_ready_chunks(RENEWAL_BATCH_MAX).map_err(|error| error.1);
    let renewed = batches.and_then(move |batch| renew(caller.with_effort(Effort::Essential), batch));
    pace(account, Purpose::Small, renewed.map_ok(|responses| stream::iter(responses).map(Ok)).try_flatten().boxed())
}

async fn renew(caller: Caller, requests: Vec<LeaseKeepAliveRequest>) -> Result<Vec<LeaseKeepAliveResponse>, Status> {
    caller.check_write()?;
    let replica = caller.replica.clone();
    let ids = requests.iter().map(|request| request.id);
    let (first, renewed) = match caller.account.shared_renewals.charge(requests.len()).map(Arc::new) {
        Some(charge) => {
            let round = replica.renewals.join(ids.map(|id| (id, charge.clone())), |all| propose_shared(caller, all));
            round.await.ok_or_else(errors::stopped)?
        }
        None => (0, propose_renewals(caller, ids.collect()).await),
    };
    let renewed = renewed?;
    let header = replica.complete(renewed.header.clone());
    let respond = |(LeaseKeepAliveRequest { id }, &ttl)| LeaseKeepAliveResponse { header: header.clone(), id, ttl };
    Ok(requests.into_iter().zip(renewed.ttls.iter().skip(first)).map(respond).collect())
}

async fn propose_shared(caller: Caller, all: Vec<SharedRenewal>) -> Result<Arc<LeaseRenewResponse>, Status> {
    propose_renewals(caller.for_many(), all.iter().map(|(id, _)| *id).collect()).await
}

async fn propose_renewals(caller: Caller, ids: Vec<i64>) -> Result<Arc<LeaseRenewResponse>, Status> {
    match caller.propose(Command::LeaseRenew(LeaseRenewRequest { ids })).await? {
        Answer::LeaseRenew(renewed) => Ok(Arc::new(renewed)),
        _ => Err(errors::mismatched_answer()),
    }
}

pub(super) async fn time_to_live(
    caller: Caller,
    request: LeaseTimeToLiveRequest,
) -> Result<Reply<LeaseTimeToLiveResponse>, Status> {
    let replica = &caller.replica;
    replica.barrier().await?;
    let reply =
        read(&caller, false, move |reader, allowance| Ok(allowance.fit(reader.lease_time_to_live(&request)?))).await?;
    Ok(reply.map(|response| LeaseTimeToLiveResponse { header: replica.complete(response.header), ..response }))
}

pub(super) async fn leases(caller: Caller, _: LeaseLeasesRequest) -> Result<Reply<LeaseLeasesResponse>, Status> {
    let replica = &caller.replica;
    replica.barrier().await?;
    let reply = read(&caller, false, |reader, allowance| Ok(allowance.fit(reader.leases()?))).await?;
    Ok(reply.map(|response| LeaseLeasesResponse { header: replica.complete(response.header), ..response }))
}
