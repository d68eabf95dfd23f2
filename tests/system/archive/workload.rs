//! Writes that fill the WAL, and a digest of the resulting state.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bequest::{Client, ProposeError};
use bequest_storage::{KvAnswer, KvCommand, KvPair, KvQuery, KvResponse, kv_answer, kv_response};
use prost::Message;
use tokio::task::JoinHandle;

use crate::support::TestResult;
use crate::support::leader::propose_when_ready;
use crate::support::noise::noise;

/// How long a client of a [`Load`] pauses when the leader is busy.
const BACKOFF: Duration = Duration::from_millis(10);

pub(crate) async fn apply(client: &Client, command: KvCommand) -> TestResult<kv_response::Response> {
    Ok(KvResponse::decode(propose_when_ready(client, command).await?)?.response.ok_or("an empty response")?)
}

pub(crate) async fn put(client: &Client, key: &str, value: Vec<u8>) -> TestResult {
    match apply(client, KvCommand::put(key.to_owned(), value)).await? {
        kv_response::Response::Done(_) => Ok(()),
        other => Err(format!("a put is done: {other:?}").into()),
    }
}

/// Everything a replica's own state holds: the number of pairs, and a hash of them in order.
pub(crate) async fn contents(client: &Client) -> TestResult<(u64, blake3::Hash)> {
    let mut after = None;
    let (mut pairs, mut hash) = (0, blake3::Hasher::new());
    loop {
        let (_, answer) = client.read_stale(KvQuery::scan("", after.clone(), 1000).encode_to_vec()).await?;
        let Some(kv_answer::Answer::Pairs(page)) = KvAnswer::decode(answer)?.answer else {
            return Err("a scan is answered with pairs".into());
        };
        for KvPair { key, value } in &page.pairs {
            pairs += 1;
            for part in [key, value] {
                hash.update(&(part.len() as u64).to_le_bytes());
                hash.update(part);
            }
            after = Some(key.clone());
        }
        if !page.more {
            return Ok((pairs, hash.finalize()));
        }
    }
}

/// Clients that overwrite `keys` keys at full speed until they are stopped.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Result<u64, ProposeError>>>,
}

impl Load {
    pub(crate) fn begin(client: &Client, clients: u64, keys: u64, length: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let clients = (0..clients)
            .map(|writer| {
                let (client, stop) = (client.clone(), stop.clone());
                tokio::spawn(async move {
                    let mut written = 0;
                    while !stop.load(Relaxed) {
                        let number = writer << 32 | written;
                        let key = format!("load-{}", (number ^ number >> 29) % keys);
                        let command = KvCommand::put(key, noise(number, length)).encode_to_vec();
                        match client.group().propose(command).await {
                            Ok(_) => written += 1,
                            Err(ProposeError::Busy { .. }) => tokio::time::sleep(BACKOFF).await,
                            // Whoever leads next has clients of its own.
                            Err(ProposeError::NotLeader { .. } | ProposeError::Unknown) => return Ok(written),
                            Err(ProposeError::ShuttingDown) => return Ok(written),
                            Err(error) => return Err(error),
                        }
                    }
                    Ok(written)
                })
            })
            .collect();
        Self { stop, clients }
    }

    /// Stops the clients; returns how much they wrote.
    pub(crate) async fn end(self) -> TestResult<u64> {
        self.stop.store(true, Relaxed);
        let mut written = 0;
        for client in self.clients {
            written += client.await??;
        }
        Ok(written)
    }
}
