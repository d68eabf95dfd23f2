//! The Lock service.

use bytes::Bytes;
use tonic::Status;

use super::caller::Caller;
use super::queue::{self, Queue};
use crate::proto::{LockRequest, LockResponse, TxnRequest, UnlockRequest, UnlockResponse};

pub(super) async fn lock(caller: Caller, request: LockRequest) -> Result<LockResponse, Status> {
    let (owner, revision) = Queue::named(&request.name)?.acquire(&caller, request.lease, Bytes::new()).await?;
    Ok(LockResponse { header: caller.replica.header(revision), key: owner.key })
}

pub(super) async fn unlock(caller: Caller, request: UnlockRequest) -> Result<UnlockResponse, Status> {
    let deletion =
        TxnRequest { success: queue::operations([queue::delete(request.key.clone())]), ..Default::default() };
    Ok(UnlockResponse { header: queue::leave(caller, request.key, deletion).await? })
}
