//! A client that sends puts on a schedule, whether or not earlier ones were answered.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use bequest::{Client, ProposeError};
use bequest_harness::stats::Latencies;
use bequest_storage::KvCommand;
use prost::Message;
use tokio::task::JoinSet;

use super::grpc::{self, Connection};
use super::values::Values;
use super::{Target, micros};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);
/// The memory for open calls, each of which counts as its value plus `CALL_BYTES`.
const OPEN_BYTES_MAX: usize = 512 << 20;
const CALL_BYTES: usize = 8 << 10;
/// A prime above any number of keys, so that multiplying by it permutes them.
const SCATTER: u64 = 2_654_435_761;

pub(crate) enum Transport {
    Grpc(Connection),
    Embedded(Client),
}

pub(crate) struct Caller {
    pub(crate) transport: Transport,
    pub(crate) values: Values,
    /// So many keys, which any as many consecutive requests write once each, far apart. Unset, [`Values::key`] decides.
    pub(crate) scattered_keys: Option<u64>,
}

enum Failure {
    Busy,
    Other(String),
}

/// The outcomes of scheduled calls. Latencies run from the time at which a call was due.
#[derive(Default)]
pub(crate) struct Calls {
    /// When each successful call ended, since the start of the schedule, in ascending order.
    pub(crate) acknowledged: Vec<Duration>,
    pub(crate) sent: Latencies,
    pub(crate) refused: Latencies,
    /// The slowest of the calls that were due in each second.
    pub(crate) slowest_per_second: Vec<Duration>,
    /// Calls that were skipped because too many were open, or because the generator was a whole timeout behind.
    pub(crate) unsent: u64,
}

impl Calls {
    fn record(&mut self, (due, ended, result): (Duration, Duration, Result<(), Failure>)) {
        let (latency, second) = (ended.saturating_sub(due), due.as_secs() as usize);
        self.slowest_per_second.resize(self.slowest_per_second.len().max(second + 1), Duration::ZERO);
        self.slowest_per_second[second] = self.slowest_per_second[second].max(latency);
        let micros = micros(latency);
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
    pub(crate) async fn offer(self: Arc<Self>, rate: f64, bytes: usize, length: Duration) -> Result<Calls> {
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
        let mut put = grpc::put(&self.values, number, bytes);
        if let Some(keys) = self.scattered_keys {
            put.key = format!("{:016}", number % keys * SCATTER % keys).into();
        }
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
