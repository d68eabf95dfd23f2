//! The maintenance calls that concern the store.

use std::future::ready;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

use super::caller::Caller;
use super::errors;
use super::lane::Lane;
use super::replica::Replica;
use super::wire::Messages;
use crate::proto::alarm_request::AlarmAction;
use crate::proto::{
    AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse, HashKvRequest, HashKvResponse,
    HashRequest, HashResponse, SnapshotRequest, SnapshotResponse,
};
use crate::store::{Answer, Command, Reader, StoreError, StreamWriter};

/// How long a snapshot waits for its client to read a page. It keeps compacted history in memory meanwhile.
const SNAPSHOT_STALL_MAX: Duration = Duration::from_secs(60);

pub(super) async fn alarm(caller: Caller, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let replica = &caller.replica;
    let response = if request.action() == AlarmAction::Get {
        replica.barrier().await?;
        let mut response = replica.reader.alarms().map_err(errors::of_store)?;
        response.alarms.retain(|active| request.alarm() == AlarmType::None || active.alarm == request.alarm);
        response
    } else {
        let Answer::Alarm(response) = caller.propose(Command::Alarm(request)).await? else {
            return Err(errors::mismatched_answer());
        };
        response
    };
    Ok(AlarmResponse { header: replica.complete(response.header), ..response })
}

pub(super) async fn defragment(caller: Caller, _: DefragmentRequest) -> Result<DefragmentResponse, Status> {
    caller.check_write()?;
    caller.replica.run(Lane::Maintenance, Reader::defragment).await?.map_err(errors::of_store)?;
    // etcd sends no header, and clients' tests check that.
    Ok(DefragmentResponse { header: None })
}

pub(super) async fn hash(caller: Caller, _: HashRequest) -> Result<HashResponse, Status> {
    let response = run_hash(&caller.replica, Reader::hash).await?;
    Ok(HashResponse { header: caller.replica.complete(response.header), ..response })
}

pub(super) async fn hash_kv(caller: Caller, request: HashKvRequest) -> Result<HashKvResponse, Status> {
    let response = run_hash(&caller.replica, move |reader| reader.hash_kv(request.revision)).await?;
    Ok(HashKvResponse { header: caller.replica.complete(response.header), ..response })
}

async fn run_hash<T: Send + 'static>(
    replica: &Replica,
    hash: impl FnOnce(&Reader) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, Status> {
    replica.refresh().await;
    replica.recover().await?;
    replica.run(Lane::Maintenance, hash).await?.map_err(errors::of_store)
}

/// Streams the keys and leases of one commit, in a form that `bequest restore` takes.
///
/// A task produces the pages, so that it can release that commit while the client does not read.
pub(super) fn snapshot(caller: Caller, _: SnapshotRequest) -> Messages<SnapshotResponse> {
    let (sender, mut pages) = mpsc::channel(1);
    let task = tokio::spawn(async move {
        tokio::select! {
            sent = send_snapshot(&caller, &sender) => sent,
            status = caller.interruption() => Err(status),
            () = sender.closed() => Ok(()),
        }
    });
    let failure = stream::once(task).filter_map(|ended| ready(ended.unwrap_or(Err(errors::stopped())).err()));
    stream::poll_fn(move |context| pages.poll_recv(context)).map(Ok).chain(failure.map(Err)).boxed()
}

async fn send_snapshot(caller: &Caller, pages: &mpsc::Sender<SnapshotResponse>) -> Result<(), Status> {
    let replica = &caller.replica;
    let _slot = caller.budgets().snapshots.charge(1).ok_or_else(errors::busy)?;
    replica.barrier().await?;
    let group = replica.await_backend(replica.backend.describe_group()).await?;
    let writer = replica.run(Lane::LargeRead, |reader| StreamWriter::new(reader, group)).await?;
    let mut writer = writer.map_err(errors::of_store)?;
    loop {
        let stalled = |_| Status::deadline_exceeded(format!("the snapshot was not read for {SNAPSHOT_STALL_MAX:?}"));
        let Ok(room) = timeout(SNAPSHOT_STALL_MAX, pages.reserve()).await.map_err(stalled)? else { return Ok(()) };
        let header = replica.header(writer.revision());
        let page;
        (page, writer) = replica.run(Lane::LargeRead, |_| (writer.next_page(header), writer)).await?;
        let page = page.map_err(errors::of_store)?;
        let is_last = page.remaining_bytes == 0;
        room.send(page);
        if is_last {
            return Ok(());
        }
    }
}
