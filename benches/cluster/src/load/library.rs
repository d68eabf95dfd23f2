//! Calls through the library, in a node's own process.

use anyhow::{Result, bail};
use bequest::{Client, Group};
use bequest_storage::{KvAnswer, KvCommand, KvQuery, KvResponse, kv_answer::Answer, kv_response::Response};
use prost::Message;

use super::Target;
use super::values::{SMALL_BYTES, Values};

/// The keys of all groups together, so that the state does not depend on the number of groups.
const SHARDED_KEYS: u64 = 64_000;

/// Calls one group.
pub(crate) struct Library {
    pub(crate) group: Group,
    /// Present on a follower, whose calls must be forwarded.
    pub(crate) client: Option<Client>,
    pub(crate) values: Values,
}

impl Target for Library {
    async fn write(&self, _route: usize, number: u64, bytes: usize) -> Result<()> {
        let command = KvCommand::put(Values::key(number, bytes), self.values.value(number, bytes)).encode_to_vec();
        let response = match &self.client {
            Some(client) => client.propose(command).await?.answer,
            None => self.group.propose(command).await?,
        };
        match KvResponse::decode(response).map(|response| response.response) {
            Ok(Some(Response::Done(_))) => Ok(()),
            other => bail!("not done: {other:?}"),
        }
    }

    async fn read(&self, _route: usize, number: u64) -> Result<()> {
        let query = KvQuery::get(Values::key(number, SMALL_BYTES)).encode_to_vec();
        let response = match &self.client {
            Some(client) => client.read(query).await?,
            None => self.group.read(query).await?,
        };
        match KvAnswer::decode(response).map(|response| response.answer) {
            Ok(Some(Answer::Value(found))) if found.value.as_ref().is_some_and(|it| it.len() == SMALL_BYTES) => Ok(()),
            other => bail!("not found: {other:?}"),
        }
    }
}

/// Writes to many groups. Consecutive numbers go to consecutive groups.
pub(crate) struct Sharded {
    pub(crate) groups: Vec<Group>,
    pub(crate) values: Values,
}

impl Target for Sharded {
    async fn write(&self, _route: usize, number: u64, bytes: usize) -> Result<()> {
        let count = self.groups.len() as u64;
        let key = format!("{:05}", number / count % (SHARDED_KEYS / count).max(1));
        let command = KvCommand::put(key, self.values.value(number, bytes));
        self.groups[(number % count) as usize].propose(command.encode_to_vec()).await?;
        Ok(())
    }
}
