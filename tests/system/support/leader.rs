//! Calls to an embedded leader. Unlike those of [`Client`], they fail on a follower, so they hide no failover.

use bequest::storage::{KvAnswer, KvCommand, KvQuery, kv_answer};
use bequest::{Bytes, Client, ProposeError};

use super::TestResult;
use super::wait::eventually;

/// Proposes a command, and waits while the leader rejects it as busy.
pub(crate) async fn propose_when_ready(leader: &Client, command: impl Into<Bytes>) -> TestResult<Bytes> {
    let command = command.into();
    let outcome = eventually("room for a proposal", async || match leader.group().propose(command.clone()).await {
        Err(busy @ ProposeError::Busy { .. }) => Err(format!("{busy}: {:?}", leader.status())),
        outcome => Ok(outcome),
    });
    Ok(outcome.await.map_err(|error| format!("{error}: {:?}", leader.status()))?)
}

pub(crate) async fn put(leader: &Client, key: &str, value: &str) -> Result<(), ProposeError> {
    leader.group().propose(KvCommand::put(key.to_owned(), value.to_owned())).await.map(drop)
}

pub(crate) async fn get(leader: &Client, key: impl AsRef<[u8]>) -> TestResult<Option<Bytes>> {
    decode_value(leader.group().read(KvQuery::get(key.as_ref().to_vec())).await?)
}

/// Decodes the answer to [`KvQuery::get`].
pub(crate) fn decode_value(answer: Bytes) -> TestResult<Option<Bytes>> {
    match KvAnswer::try_from(answer)?.answer {
        Some(kv_answer::Answer::Value(found)) => Ok(found.value),
        other => Err(format!("not a value: {other:?}").into()),
    }
}
