//! A client that sends puts on a schedule, whether or not earlier ones were answered.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use bequest::{Client, ProposeError};
use bequest_harness::stats::Latencies;
use bequest_storage::KvCommand;
use prost::Message;
use tokio::task::JoinSet;

use crate::load::grpc::{self, Connection};
use crate::load::values::Values;
use crate::load::{micros, Target};

pub(super) const TIMEOUT: Duration = Duration::from_secs(2);
/// The memory for open calls, each of which counts as its value plus `CALL_BYTES`.
const OPEN_BYTES_MAX: usize = 512 << 20;
const CALL_BYTES: usize = 8 << 10;

pub(super) enum Transport {
    Grpc(Connection),
    Embedded(Client),
}

pub(super) struct Caller {
    pub(super) transport: Transport,
    pub(super) values: Values,
}

enum Failure {
    Busy,
    Other(String),
}

/// The outcomes of scheduled calls. Latencies run from the time at which a call was due.
#[derive(Default)]
pub(super) struct Calls {
    /// When each successful call ended, since the start of the schedule, in ascending order.
    pub(super) acknowledged: Vec<Duration>,
    pub(super) sent: Latencies,
    pub(super) refused: Latencies,
    /// Calls that were skipped because too many were open, or because the generator was a whole timeout behind.
    pub(super) unsent: u64,
}

impl Calls {
    fn record(&mut self, (due, ended, result): (Duration, Duration, Result<(), Failure>)) {
        let micros = micros(ended.saturating_sub(due));
        self.sent.record(micros);
        match result {
            Ok(()) if ended <= due + TIMEOUT => self.acknowledged.push(ended),
            Err(Failure::Busy) => self.refused.record(micros),
            _ => {}
        }
    }
}

impl Caller {
    /// Offers `rate` puts per second for `length`, and waits for their outcomes.
    pub(super) async fn offer(self: Arc<Self>, rate: f64, bytes: usize, length: Duration) -> Result<Calls> {
        let (start, mut open, mut calls) = (Instant::now(), JoinSet::new(), Calls::default());
        for number in 0..(rate * length.as_secs_f64()).ceil() as u64 {
            let due = Duration::from_secs_f64(number as f64 / rate);
            tokio::time::sleep_until((start + due).into()).await;
            while let Some(call) = open.try_join_next() {
                calls.record(call?);
            }
            if open.len() * (bytes + CALL_BYTES) >= OPEN_BYTES_MAX || start.elapsed() > due + TIMEOUT {
                calls.unsent += 1;
                continue;
            }
            let caller = self.clone();
            open.spawn(async move {
                let result = caller.put(number, bytes, (due + TIMEOUT).saturating_sub(start.elapsed())).await;
                (due, start.elapsed(), result)
            });
        }
        open.join_all().await.into_iter().for_each(|call| calls.record(call));
        calls.acknowledged.sort_unstable();
        Ok(calls)
    }

    async fn put(&self, number: u64, bytes: usize, timeout: Duration) -> Result<(), Failure> {
        let put = grpc::put(&self.values, number, bytes);
        match &self.transport {
            Transport::Grpc(connection) => match connection.ask_within(put, timeout).await {
                Ok(_) => Ok(()),
                Err(status) if status.message() == "etcdserver: too many requests" => Err(Failure::Busy),
                Err(status) => Err(Failure::Other(status.message().to_owned())),
            },
            Transport::Embedded(client) => {
                match client
                    .clone()
                    .with_timeout(timeout)
                    .propose(KvCommand::put(put.key, put.value).encode_to_vec())
                    .await
                {
                    Ok(_) => Ok(()),
                    Err(ProposeError::Busy { .. }) => Err(Failure::Busy),
                    Err(error) => Err(Failure::Other(error.to_string())),
                }
            }
        }
    }
}

impl Target for Caller {
    async fn write(&self, _route: usize, number: u64, bytes: usize) -> Result<()> {
        self.put(number, bytes, TIMEOUT).await.map_err(|failure| match failure {
            Failure::Busy => anyhow::anyhow!("busy"),
            Failure::Other(error) => anyhow::anyhow!(error),
        })
    }
}
