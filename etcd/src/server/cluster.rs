//! The calls about members and leadership.

use tonic::Status;

use super::caller::Caller;
use super::errors;
use crate::proto::{
    AlarmMember, AlarmType, MemberListRequest, MemberListResponse, MoveLeaderRequest, MoveLeaderResponse,
    StatusRequest, StatusResponse,
};

/// The etcd release whose behavior is implemented. Clients choose features by it, and some cannot parse a suffix.
pub(super) const VERSION: &str = "3.5.33";

pub(super) async fn member_list(caller: Caller, _: MemberListRequest) -> Result<MemberListResponse, Status> {
    let replica = &caller.replica;
    let mut members = replica.await_backend(replica.backend.members()).await?;
    if caller.needs_https {
        for url in members.iter_mut().flat_map(|member| &mut member.client_urls) {
            *url = url.replacen("http://", "https://", 1);
        }
    }
    Ok(MemberListResponse { header: replica.header(0), members })
}

/// Answers without a leader too. A node that is still recovering leaves out its revision, which may be too old.
pub(super) async fn status(caller: Caller, _: StatusRequest) -> Result<StatusResponse, Status> {
    let replica = &caller.replica;
    replica.refresh().await;
    let status = replica.backend.status();
    let recovered = replica.health.is_started();
    let alarms = replica.reader.alarms().map_err(errors::of_store)?.alarms;
    let mut problems: Vec<_> = alarms.iter().map(describe).collect();
    if status.has_diverged {
        problems.push("this node has diverged, and answers only serializable reads".into());
    }
    if status.leader.is_none() {
        problems.push(errors::no_leader().message().into());
    } else if !recovered {
        problems.push("this node is recovering its state".into());
    }
    // Some clients take a size of 0 for a failure, and divide by it.
    let in_use = replica.reader.size_bytes().max(1);
    Ok(StatusResponse {
        header: replica.header(if recovered { replica.reader.revision() } else { 0 }),
        version: VERSION.into(),
        db_size: replica.reader.disk_bytes().max(in_use).try_into().unwrap_or(i64::MAX),
        db_size_in_use: in_use.try_into().unwrap_or(i64::MAX),
        leader: status.leader.unwrap_or(0),
        raft_index: status.commit_index,
        raft_term: status.term,
        raft_applied_index: status.applied_index,
        errors: problems,
        is_learner: false,
    })
}

fn describe(alarm: &AlarmMember) -> String {
    let name = match alarm.alarm() {
        AlarmType::None => "NONE",
        AlarmType::Nospace => "NOSPACE",
        AlarmType::Corrupt => "CORRUPT",
    };
    format!("memberID:{} alarm:{name} ", alarm.member_id)
}

pub(super) async fn move_leader(caller: Caller, request: MoveLeaderRequest) -> Result<MoveLeaderResponse, Status> {
    caller.check_write()?;
    let replica = &caller.replica;
    let status = replica.backend.status();
    if status.leader != Some(status.member_id) {
        return Err(Status::failed_precondition("etcdserver: not leader"));
    }
    if request.target_id == status.member_id {
        return Ok(MoveLeaderResponse { header: None });
    }
    replica.await_backend(replica.backend.transfer_leadership(request.target_id)).await?;
    replica.recover().await?;
    Ok(MoveLeaderResponse { header: replica.header(replica.reader.revision()) })
}
