//! The key-value operations behind the HTTP routes.

use axum::body::Bytes;
use bequest::Group;
use bequest_storage::kv_answer::{Answer, Pairs};
use bequest_storage::kv_response::Response;
use bequest_storage::{KvAnswer, KvCommand, KvQuery, KvResponse};

use super::refusal::Refusal;

/// Attempts of a conditional write whose key keeps changing to other values that satisfy the condition.
const ATTEMPTS_MAX: usize = 16;

/// The group, as used by one request.
pub(super) struct Store<'a> {
    pub(super) group: &'a Group,
    pub(super) forward: bool,
    pub(super) redirect: bool,
    pub(super) node: u64,
    /// The request's path and query, for a redirect to the leader.
    pub(super) target: &'a str,
}

impl Store<'_> {
    /// Replicates a command, and returns the index at which it took effect.
    pub(super) async fn propose(&self, command: KvCommand) -> Result<u64, Refusal> {
        let response = if self.forward {
            self.group.client().propose(command).await.map(|committed| committed.answer)
        } else {
            self.group.propose(command).await
        };
        let response = response.map_err(|error| self.allowed(Refusal::of_proposal(error, self.node, self.target)))?;
        // The command was applied, so a response that cannot be decoded leaves the outcome unknown.
        match KvResponse::try_from(response).map_err(|_| Refusal::Unknown)?.response {
            Some(Response::Done(done)) => Ok(done.index),
            Some(Response::Conflict(conflict)) => Err(Refusal::Conflict { current: conflict.current }),
            Some(Response::StateFull(full)) => Err(Refusal::StateFull { bytes: full.bytes, limit: full.limit }),
            Some(Response::Invalid(invalid)) => Err(Refusal::BadRequest { reason: invalid.reason }),
            None => Err(Refusal::Unknown),
        }
    }

    /// Atomically sets or deletes a key if `holds` accepts its current value.
    ///
    /// The write is a compare-and-set against the exact value that was accepted, so it needs no lock and stays correct
    /// across a failover. Only a conflict is retried, and a conflict has no effect.
    pub(super) async fn set_if(
        &self,
        key: Bytes,
        value: Option<Bytes>,
        holds: impl Fn(Option<&[u8]>) -> bool,
    ) -> Result<u64, Refusal> {
        let (_, mut current) = self.get(key.clone(), false).await?;
        for _ in 0..ATTEMPTS_MAX {
            if !holds(current.as_deref()) {
                return Err(Refusal::Conflict { current });
            }
            current = match self.propose(KvCommand::compare_and_set(key.clone(), current, value.clone())).await {
                Err(Refusal::Conflict { current }) => current,
                Err(Refusal::TooLarge { size, limit }) => return Err(Refusal::TooLargeToCompare { size, limit }),
                outcome => return outcome,
            };
        }
        Err(Refusal::Busy { reason: "concurrent writes to the key", cause: None })
    }

    /// Returns the index that the read reflects, and the key's value.
    pub(super) async fn get(&self, key: Bytes, stale: bool) -> Result<(u64, Option<Bytes>), Refusal> {
        match self.query(KvQuery::get(key), stale).await? {
            (index, Some(Answer::Value(found))) => Ok((index, found.value)),
            _ => Err(undecodable()),
        }
    }

    /// Returns the index that the read reflects, and one page of pairs.
    pub(super) async fn scan(
        &self,
        prefix: Bytes,
        after: Option<Bytes>,
        limit: u32,
        stale: bool,
    ) -> Result<(u64, Pairs), Refusal> {
        match self.query(KvQuery::scan(prefix, after, limit), stale).await? {
            (index, Some(Answer::Pairs(pairs))) => Ok((index, pairs)),
            _ => Err(undecodable()),
        }
    }

    async fn query(&self, query: KvQuery, stale: bool) -> Result<(u64, Option<Answer>), Refusal> {
        let result = if stale {
            self.group.client().read_stale(query).await
        } else {
            // The state only moves forward, so the result reflects at least this index.
            let applied = self.group.client().status().applied_index;
            let answer =
                if self.forward { self.group.client().read(query).await } else { self.group.read(query).await };
            answer.map(|answer| (applied, answer))
        };
        let (index, answer) = result.map_err(|error| self.allowed(Refusal::of_read(error, self.node, self.target)))?;
        Ok((index, KvAnswer::try_from(answer).map_err(|_| undecodable())?.answer))
    }

    /// Replaces a redirect with [`Refusal::NoLeader`] if redirects are turned off.
    fn allowed(&self, refusal: Refusal) -> Refusal {
        match refusal {
            Refusal::NotLeader { .. } if !self.redirect => Refusal::NoLeader,
            refusal => refusal,
        }
    }
}

fn undecodable() -> Refusal {
    Refusal::BadRequest { reason: "cannot decode the state machine's response".to_owned() }
}
