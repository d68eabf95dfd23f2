//! The time from sending a put until each watcher of its key has the event.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bequest::etcd::proto::{PutRequest, WatchCreateRequest};
use bequest_harness::stats::Latencies;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::system::{CALL_TIMEOUT, System};
use crate::load::values::SMALL_BYTES;

const KEY: &str = "watched";
const WARM_UP_EVENTS: usize = 3;
/// Between the last delivery of one event and the next put.
const PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Delivery {
    pub(super) deliveries: u64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
}

/// Fails if a watcher misses an event or gets one twice.
pub(super) async fn measure(system: &System, watchers: usize, events: usize) -> Result<Delivery> {
    let (sender, mut arrivals) = mpsc::unbounded_channel();
    let mut tasks = JoinSet::new();
    for watcher in 0..watchers {
        let create = WatchCreateRequest { key: KEY.into(), ..Default::default() };
        let (mut watch, sender) = (system.client(watcher).watch(create).await?, sender.clone());
        tasks.spawn(async move {
            while let Ok(events) = watch.next().await {
                let now = Instant::now();
                for kv in events.into_iter().filter_map(|event| event.kv) {
                    let _ = sender.send((kv.mod_revision, now));
                }
            }
        });
    }
    let mut latencies = Latencies::default();
    for event in 0..WARM_UP_EVENTS + events {
        sleep(PAUSE).await;
        let value = system.values.value(event as u64, SMALL_BYTES);
        let sent = Instant::now();
        let written = system.client(0).call(PutRequest { key: KEY.into(), value, ..Default::default() }).await?;
        let expected = written.header.unwrap_or_default().revision;
        for _ in 0..watchers {
            let arrival = timeout(CALL_TIMEOUT, arrivals.recv()).await.ok().flatten();
            let (revision, arrived) = arrival.context("a watcher missed an event")?;
            ensure!(revision == expected, "a watcher got the wrong event: revision={revision} expected={expected}");
            if event >= WARM_UP_EVENTS {
                latencies.record((arrived - sent).as_micros().try_into()?);
            }
        }
    }
    tasks.shutdown().await;
    let millis = |quantile| latencies.micros(quantile).map_or(f64::NAN, |micros| f64::from(micros) / 1000.0);
    Ok(Delivery { deliveries: latencies.count(), p50_ms: millis(0.5), p99_ms: millis(0.99) })
}
