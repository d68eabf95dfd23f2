//! The Election service.

use std::collections::VecDeque;

use futures::{TryStreamExt, stream};
use prost::Message;
use tonic::{Code, Status};

use super::caller::{Caller, Effort};
use super::memory::{Purpose, Reply, Reservation};
use super::owners::{self, Search};
use super::queue::{self, Queue};
use super::replica::revision_of;
use super::wire::{Messages, Replies};
use super::{errors, kv};
use crate::proto::compare::{CompareTarget, TargetUnion};
use crate::proto::event::EventType;
use crate::proto::request_op::Request;
use crate::proto::{
    CampaignRequest, CampaignResponse, Compare, Event, KeyValue, LeaderKey, LeaderRequest, LeaderResponse,
    ProclaimRequest, ProclaimResponse, PutRequest, RangeRequest, ResignRequest, ResignResponse, WatchResponse,
};

pub(super) async fn campaign(caller: Caller, request: CampaignRequest) -> Result<CampaignResponse, Status> {
    let (owner, revision) = Queue::named(&request.name)?.acquire(&caller, request.lease, request.value).await?;
    let leader = LeaderKey { name: request.name, key: owner.key, rev: owner.create_revision, lease: owner.lease };
    Ok(CampaignResponse { header: caller.replica.header(revision), leader: Some(leader) })
}

pub(super) async fn proclaim(caller: Caller, request: ProclaimRequest) -> Result<Reply<ProclaimResponse>, Status> {
    let leader = request.leader.ok_or_else(missing_leader)?;
    let put = PutRequest { key: leader.key.clone(), value: request.value, lease: leader.lease, ..Default::default() };
    // An absent key has the creation revision 0, and must not be created here.
    if leader.rev > 0 {
        let reply = kv::txn(caller, queue::only_if(still_exists(&leader), Request::RequestPut(put))).await?;
        if reply.message.succeeded {
            return Ok(reply.map(|response| ProclaimResponse { header: response.header }));
        }
    }
    Err(Status::unknown("election: not leader"))
}

pub(super) async fn resign(caller: Caller, request: ResignRequest) -> Result<ResignResponse, Status> {
    let leader = request.leader.ok_or_else(missing_leader)?;
    let deletion = queue::only_if(still_exists(&leader), queue::delete(leader.key.clone()));
    Ok(ResignResponse { header: queue::leave(caller, leader.key, deletion).await? })
}

pub(super) async fn leader(caller: Caller, request: LeaderRequest) -> Result<Reply<LeaderResponse>, Status> {
    let Reply { message: mut response, memory } = kv::range(caller, Queue::named(&request.name)?.owner()).await?;
    let leader = response.kvs.pop().ok_or_else(|| Status::unknown("election: no leader"))?;
    Ok(Reply { message: LeaderResponse { header: response.header, kv: Some(leader) }, memory })
}

pub(super) fn observe(caller: Caller, request: LeaderRequest) -> Replies<LeaderResponse> {
    // Its reads pause with the stream, instead of failing.
    let caller = caller.with_effort(Effort::Essential);
    let queue = match Queue::named(&request.name) {
        Ok(queue) => queue,
        Err(refusal) => return Box::pin(stream::iter([Err(refusal)])),
    };
    let observer =
        Observer { caller, queue, leader: None, memory: None, search: None, changes: None, events: VecDeque::new() };
    Box::pin(stream::try_unfold(observer, |mut observer| async move {
        observer.next().await.map(|response| Some((response, observer)))
    }))
}

fn missing_leader() -> Status {
    Status::unknown(r#""leader" field must be provided"#)
}

fn still_exists(leader: &LeaderKey) -> Compare {
    queue::equals(leader.key.clone(), CompareTarget::Create, TargetUnion::CreateRevision(leader.rev))
}

/// The key is copied, because it may share its buffer with the value.
fn without_value(leader: KeyValue) -> KeyValue {
    KeyValue { key: leader.key.to_vec().into(), value: Default::default(), ..leader }
}

/// Reports every leader of an election and every value that it proclaims.
struct Observer {
    caller: Caller,
    queue: Queue,
    leader: Option<KeyValue>,
    /// That of the last read, which covers the value until its response has memory of its own.
    memory: Option<Reservation>,
    /// The last one, which slower observers can still share.
    search: Option<Search>,
    /// `None` at first, and after a compaction has overtaken the watch.
    changes: Option<Messages<WatchResponse>>,
    events: VecDeque<Event>,
}

impl Observer {
    async fn next(&mut self) -> Result<Reply<LeaderResponse>, Status> {
        loop {
            let (leader, revision) = self.advance().await?;
            // The deletions of one revision are several events, but one change.
            let _read = self.memory.take();
            let version = leader.clone().map(without_value);
            if std::mem::replace(&mut self.leader, version) != self.leader && leader.is_some() {
                let message = LeaderResponse { header: self.caller.replica.header(revision), kv: leader };
                let memory = self.caller.account.clone().reserve(Purpose::Stream, message.encoded_len()).await;
                return Ok(Reply { message, memory });
            }
        }
    }

    /// The leader after the next change that can concern it, and the revision of that change.
    async fn advance(&mut self) -> Result<(Option<KeyValue>, i64), Status> {
        while let Some(changes) = &mut self.changes {
            let Some(event) = self.events.pop_front() else {
                match changes.try_next().await?.ok_or_else(errors::stopped)? {
                    WatchResponse { canceled: true, .. } => break,
                    response => self.events = response.events.into(),
                }
                continue;
            };
            let kind = event.r#type();
            let changed = event.kv.unwrap_or_default();
            let revision = changed.mod_revision;
            if self.leader.as_ref().is_some_and(|leader| leader.key != changed.key) {
                continue;
            }
            if kind == EventType::Put && self.leader.is_some() {
                return Ok((Some(changed), revision));
            }
            match self.leader_at(revision).await {
                Ok(leader) => return Ok((leader, revision)),
                Err(compacted) if compacted.code() == Code::OutOfRange => break,
                Err(status) => return Err(status),
            }
        }
        let Reply { message: mut response, memory } = kv::range(self.caller.clone(), self.queue.owner()).await?;
        self.memory = Some(memory);
        let revision = revision_of(&response.header);
        self.events.clear();
        self.changes = Some(queue::follow(&self.caller, vec![self.queue.changes(revision + 1)]));
        Ok((response.kvs.pop(), revision))
    }

    async fn leader_at(&mut self, revision: i64) -> Result<Option<KeyValue>, Status> {
        let search = self.search.insert(owners::search(&self.caller.replica, &self.queue, revision)).clone();
        let Some(key) = search.await? else { return Ok(None) };
        let read = RangeRequest { key, revision, serializable: true, ..RangeRequest::default() };
        let Reply { mut message, memory } = kv::range(self.caller.clone(), read).await?;
        self.memory = Some(memory);
        Ok(message.kvs.pop())
    }
}
