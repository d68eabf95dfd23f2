//! Gives the server of `bequest-etcd` a replica to propose to and read from.

use std::future::Future;
use std::pin::Pin;
use std::time::{Duration, Instant};

use bequest_etcd::{Backend, BackendError, BackendStatus, ProposalError, Proposer, proto};
use bequest_recovery::backup::Metadata;
use bytes::Bytes;
use prost::Message;

use crate::busy::BusyCause;
use crate::client::admission::{Flow, Lane};
use crate::client::group::count_overload;
use crate::election::{ElectionError, Member};
use crate::{Client, Group, ProposeError, ReadError, Uuid};

type Call<'a, T, E = BackendError> = Pin<Box<dyn Future<Output = Result<T, E>> + Send + 'a>>;

pub(super) struct GroupBackend {
    client: Client,
    cluster_id: u64,
    node: u64,
}

impl GroupBackend {
    pub(super) fn new(group: &Group, uuid: Uuid, node: u64, request_timeout: Duration) -> Self {
        // Clients read 0 as no ID.
        let cluster_id = ((u128::from_be_bytes(uuid.0) >> 64) as u64).max(1);
        // The client's error arrives just before the server gives up, and can say that a write had no effect.
        Self { client: group.client().with_timeout(request_timeout - request_timeout / 20), cluster_id, node }
    }
}

impl Backend for GroupBackend {
    fn propose(&self, command: Bytes) -> Call<'_, Bytes> {
        Box::pin(async move {
            self.client.propose(command).await.map(|done| done.answer).map_err(|error| of_proposal(error).kind)
        })
    }

    fn propose_for(
        &self,
        Proposer { connection, is_renewal, is_essential, awaits_outcome, timeout, .. }: Proposer,
        command: Bytes,
    ) -> Call<'_, Bytes, ProposalError> {
        let lane = match Lane::of_size(command.len()) {
            _ if is_renewal => Lane::Renewals,
            Lane::Small if is_essential => Lane::Essential,
            lane => lane,
        };
        let client = self.client.clone().with_flow(Flow::Connection(connection, lane), awaits_outcome);
        let timeout = timeout - timeout / 20;
        Box::pin(async move {
            let began = Instant::now();
            let client = client.with_timeout(timeout);
            // A write that awaits its outcome would stay queued for a whole outage, so it starts only once a leader
            // answers.
            if awaits_outcome && !client.group().shared.status.borrow().is_served() {
                client.barrier().await.map_err(of_read)?;
            }
            let client = client.with_timeout(timeout.saturating_sub(began.elapsed()));
            client.propose(command).await.map(|done| done.answer).map_err(of_proposal)
        })
    }

    fn count_overload(&self) {
        count_overload(self.client.group());
    }

    fn barrier(&self) -> Call<'_, ()> {
        Box::pin(async { self.client.read(Bytes::new()).await.map(drop).map_err(of_read) })
    }

    fn status(&self) -> BackendStatus {
        let group = self.client.status();
        let leader = group.serving_leader().map(|leader| leader.node.0);
        // A short pause of a follower's disk moves new clients away, but must not end the calls and watches of the others.
        let service = self.client.group().shared.status.borrow().service();
        let is_briefly_stuck = service.is_ok_and(|service| service.is_briefly_stuck);
        BackendStatus {
            cluster_id: self.cluster_id,
            member_id: self.node,
            leader,
            term: group.term,
            commit_index: group.commit_index,
            applied_index: group.applied_index,
            is_stalled: leader.is_some() && !group.is_healthy() && !is_briefly_stuck,
            has_diverged: group.divergence.is_some_and(|divergence| !divergence.serves),
        }
    }

    fn members(&self) -> Call<'_, Vec<proto::Member>> {
        Box::pin(async {
            let members = self.client.election().members().await.map_err(of_election)?;
            Ok(members.into_iter().map(describe).collect())
        })
    }

    fn transfer_leadership(&self, target: u64) -> Call<'_, ()> {
        Box::pin(async move {
            let term = self.client.status().term;
            let transferred = self.client.election().transfer_to(target).await;
            transferred.map_err(|error| of_transfer(error, self.client.status().term > term))
        })
    }

    fn describe_group(&self) -> Call<'_, Bytes> {
        Box::pin(async {
            let group = self.client.group();
            let members = self.client.election().members().await.map_err(of_election)?;
            let status = self.client.status();
            let metadata = Metadata {
                name: group.name().to_owned(),
                uuid: group.shared.uuid.to_bytes(),
                api: Some(super::group::API.to_owned()),
                members: members.iter().map(|member| member.node.0).collect(),
                limits: status.limits.clone(),
                // No entry is replayed, so the limits of the past do not matter.
                initial_limits: status.limits,
                last_term: status.term,
                ..Metadata::default()
            };
            let marks = group.shared.status.borrow().marks.unwrap_or_default();
            Ok([metadata.encode_to_vec(), marks.encode_to_vec()].concat().into())
        })
    }
}

/// As in etcd, a member that has never started has no name.
fn describe(Member { node, addresses, .. }: Member) -> proto::Member {
    let mut member = proto::Member { id: node.0, ..proto::Member::default() };
    if let Some(addresses) = addresses {
        member.name = format!("node-{}", node.0);
        member.peer_urls = urls(addresses.peer);
        member.client_urls = urls(addresses.client);
    }
    member
}

fn urls(address: String) -> Vec<String> {
    match address {
        address if address.is_empty() => Vec::new(),
        url if url.contains("://") => vec![url],
        address => vec![format!("http://{address}")],
    }
}

fn of_proposal(error: ProposeError) -> ProposalError {
    let kind = match (error.busy_cause(), error) {
        (Some(BusyCause::DeadlineExceeded), _) => BackendError::TimedOut,
        // Clients try another node after this error.
        (Some(BusyCause::Diverged), _) => BackendError::Stopped,
        (Some(cause), _) => return ProposalError::busy(cause.as_str()),
        (_, ProposeError::NotLeader { .. }) => BackendError::NoLeader,
        (_, ProposeError::ProposalTooLarge { .. }) => BackendError::TooLarge,
        (_, ProposeError::Stopped(_) | ProposeError::ShuttingDown) => BackendError::Stopped,
        // The rest are errors of sessions, which are not used.
        _ => BackendError::Unknown,
    };
    kind.into()
}

fn of_read(error: ReadError) -> BackendError {
    match error {
        ReadError::NotLeader { .. } => BackendError::NoLeader,
        _ if error.busy_cause() == Some(BusyCause::Diverged) => BackendError::Stopped,
        // The whole timeout has passed, usually because this replica lags. Clients retry a timeout on another node.
        ReadError::Busy { .. } => BackendError::Unknown,
        _ => BackendError::Stopped,
    }
}

/// A transfer that has ended this node's term has had an effect, although its target does not lead.
fn of_transfer(error: ElectionError, has_new_term: bool) -> BackendError {
    match error {
        ElectionError::NotElected { .. } if has_new_term => BackendError::Unknown,
        error => of_election(error),
    }
}

fn of_election(error: ElectionError) -> BackendError {
    match error {
        ElectionError::NotLeader { .. } => BackendError::NoLeader,
        ElectionError::NotAMember { .. }
        | ElectionError::Unreachable { .. }
        | ElectionError::NotElected { .. }
        | ElectionError::TargetNotReady { .. }
        | ElectionError::TargetStopped { .. } => BackendError::BadTransferee,
        ElectionError::TimedOut(_) => BackendError::Unknown,
        _ => BackendError::Stopped,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_counts_as_refused_only_if_the_leader_has_stayed() {
        let failed = |has_new_term| of_transfer(ElectionError::NotElected { node: 2, leader: 1 }, has_new_term);
        assert_eq!([false, true].map(failed), [BackendError::BadTransferee, BackendError::Unknown]);
    }
}
