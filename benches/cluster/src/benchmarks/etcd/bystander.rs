//! The latency of a quiet client, alone and beside clients that read large pages slowly.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bequest::etcd::client::prefix_end;
use bequest::etcd::proto::{PutRequest, RangeRequest};
use bequest_harness::stats::Latencies;
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::system::System;
use crate::load::grpc::{Connection, Server};

const PREFIX: &str = "paged/";
const KEYS: u64 = 500;
const VALUE_BYTES: usize = 7 << 10;
const SLOW_READERS: usize = 2;
/// A slow reader takes this much in each interval.
const STEP_BYTES: usize = 32 << 10;
const STEP_INTERVAL: Duration = Duration::from_millis(8);

/// The p99 of an update that returns the previous value, followed by a read of its key.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Bystander {
    pub(super) alone_ms: f64,
    pub(super) beside_slow_ms: f64,
}

pub(super) fn describe(pages: usize) -> String {
    format!(
        "quiet client: an update and a read of 7 KiB; {SLOW_READERS} slow readers keep {pages} pages of 3.5 MiB requested, at 4 MB/s each"
    )
}

pub(super) async fn fill(system: &System) -> Result<()> {
    for number in 0..KEYS {
        system.client(0).call(update(system, number)).await?;
    }
    Ok(())
}

/// Fails if any call fails, including those of the slow readers.
pub(super) async fn measure(system: &System, pages: usize, length: Duration) -> Result<Bystander> {
    let (alone_ms, mut tasks) = (p99_ms(system, length).await?, JoinSet::new());
    for _ in 0..SLOW_READERS {
        let connection = connect_slowly(&system.leader, &mut tasks).await?;
        (0..pages).for_each(|_| drop(tasks.spawn(read_pages(connection.clone()))));
    }
    // The server first builds as many pages as it is willing to hold.
    sleep(length).await;
    let beside_slow_ms = p99_ms(system, length).await?;
    tasks.try_join_next().transpose()?.transpose()?;
    tasks.shutdown().await;
    Ok(Bystander { alone_ms, beside_slow_ms })
}

fn update(system: &System, number: u64) -> PutRequest {
    let (key, value) = (format!("{PREFIX}{number:03}").into(), system.values.value(number, VALUE_BYTES));
    PutRequest { key, value, prev_kv: true, ..Default::default() }
}

async fn p99_ms(system: &System, length: Duration) -> Result<f64> {
    let (began, mut latencies, update) = (Instant::now(), Latencies::default(), update(system, 0));
    while began.elapsed() < length {
        let sent = Instant::now();
        system.client(0).call(update.clone()).await?;
        system.client(0).call(RangeRequest { key: update.key.clone(), ..Default::default() }).await?;
        latencies.record(sent.elapsed().as_micros().try_into()?);
    }
    Ok(latencies.micros(0.99).map_or(f64::NAN, |micros| f64::from(micros) / 1000.0))
}

async fn read_pages(connection: Connection) -> Result<()> {
    let page = RangeRequest { key: PREFIX.into(), range_end: prefix_end(PREFIX.as_bytes()), ..Default::default() };
    loop {
        let keys = connection.ask(&page).await?.kvs.len();
        ensure!(keys as u64 == KEYS, "a page is incomplete: keys={keys} expected={KEYS}");
    }
}

async fn connect_slowly(server: &Server, tasks: &mut JoinSet<Result<()>>) -> Result<Connection> {
    let (mut responses, requests) = tokio::io::split(server.dial().await?);
    let (paced, mut pacer) = tokio::io::duplex(STEP_BYTES);
    tasks.spawn(async move {
        let (mut steps, mut buffer) = (interval(STEP_INTERVAL), vec![0; STEP_BYTES]);
        steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            steps.tick().await;
            let bytes = responses.read(&mut buffer).await?;
            ensure!(bytes > 0, "the server has disconnected a slow reader");
            pacer.write_all(&buffer[..bytes]).await?;
        }
    });
    Connection::over(tokio::io::join(paced, requests), server).await
}
