//! A single key-value node with numbered keys.

use std::time::Duration;

use bequest::storage::{kv_answer, kv_response, KvAnswer, KvCommand, KvQuery, KvResponse};
use bequest::{Group, Node, ProposeError, Role};
use bequest_harness::free_port;
use prost::Message;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::sizing::TestResult;

pub(crate) const GROUP: &str = "sizing";
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const POLL: Duration = Duration::from_millis(20);

pub(crate) struct Store {
    pub(crate) group: Group,
    _node: Node,
    _dir: TempDir,
}

impl Store {
    /// Starts node 1 on an empty disk, so that it recovers from ZooKeeper, and waits until it leads.
    pub(crate) async fn start(url: &str) -> TestResult<Self> {
        let dir = tempfile::tempdir()?;
        let listen = format!("127.0.0.1:{}", free_port([127, 0, 0, 1].into())?);
        // ZooKeeper must survive the worst case, which is a full WAL.
        let node =
            Node::builder(1).early_snapshots(false).keeper(url).listen(listen).data_dir(dir.path()).open().await?;
        let group = node.join_key_value(GROUP).await?;
        timeout(TIMEOUT, group.watch_status().wait_for(|status| status.role == Role::Leader)).await?;
        Ok(Self { group, _node: node, _dir: dir })
    }

    /// Returns false if the state is full.
    pub(crate) async fn put(&self, key: u32, value: Vec<u8>) -> TestResult<bool> {
        let command = bytes::Bytes::from(KvCommand::put(key.to_be_bytes().to_vec(), value).encode_to_vec());
        let retry = async {
            loop {
                match self.group.propose(command.clone()).await {
                    Err(ProposeError::Busy { .. } | ProposeError::NotLeader { .. } | ProposeError::Unknown) => {
                        sleep(POLL).await;
                    }
                    result => return result,
                }
            }
        };
        match KvResponse::decode(timeout(TIMEOUT, retry).await??)?.response {
            Some(kv_response::Response::Done(_)) => Ok(true),
            Some(kv_response::Response::StateFull(_)) => Ok(false),
            other => Err(format!("unexpected response: {other:?}").into()),
        }
    }

    pub(crate) async fn get(&self, key: u32) -> TestResult<Option<Vec<u8>>> {
        let query = KvQuery::get(key.to_be_bytes().to_vec()).encode_to_vec();
        match KvAnswer::decode(self.group.read(query).await?)?.answer {
            Some(kv_answer::Answer::Value(found)) => Ok(found.value.map(|value| value.to_vec())),
            other => Err(format!("unexpected answer: {other:?}").into()),
        }
    }
}
