//! Writes a [`Dataset`] over HTTP, and verifies it on a node.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure, Result};
use bequest_harness::client::{Client, Listing, RequestError, Router};
use serde::Serialize;
use tokio::task::JoinSet;

use super::dataset::Dataset;

/// Writes in flight: at most so many, and half of the bytes that a node admits.
const WRITERS_MAX: u64 = 256;
const IN_FLIGHT_BYTES: u64 = 8 << 20;
const PAGE_KEYS: usize = 10_000;
/// How long one request may keep failing.
const TIMEOUT: Duration = Duration::from_secs(300);
const BACKOFF: Duration = Duration::from_millis(20);

/// How a range of writes went.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Written {
    /// Of keys and values.
    pub(super) bytes: u64,
    pub(super) seconds: f64,
    /// The slowest write, with its retries.
    pub(super) longest_seconds: f64,
}

/// Performs the dataset's writes with these numbers. Retries each until it is acknowledged.
pub(super) async fn write(dataset: &Dataset, nodes: [SocketAddr; 2], numbers: Range<u64>) -> Result<Written> {
    let (client, next, began) = (Client::new(TIMEOUT), Arc::new(AtomicU64::new(numbers.start)), Instant::now());
    let mut writers = JoinSet::new();
    for _ in 0..WRITERS_MAX.min(IN_FLIGHT_BYTES / dataset.pair_bytes()) {
        let (client, dataset, next) = (client.clone(), dataset.clone(), next.clone());
        writers.spawn(async move {
            let (mut router, mut longest) = (Router::new(&nodes, 0), Duration::ZERO);
            while let Some(number) = Some(next.fetch_add(1, Relaxed)).filter(|number| *number < numbers.end) {
                longest = longest.max(put(&client, &mut router, &dataset, number).await?);
            }
            anyhow::Ok(longest)
        });
    }
    let mut longest = Duration::ZERO;
    while let Some(writer) = writers.join_next().await {
        longest = longest.max(writer??);
    }
    let bytes = (numbers.end - numbers.start) * dataset.pair_bytes();
    Ok(Written { bytes, seconds: began.elapsed().as_secs_f64(), longest_seconds: longest.as_secs_f64() })
}

async fn put(client: &Client, router: &mut Router, dataset: &Dataset, number: u64) -> Result<Duration> {
    let began = Instant::now();
    router.begin_request();
    loop {
        let (key, value) = dataset.write(number);
        match client.put(router.node(), &key, value).await {
            Ok(_) => return Ok(began.elapsed()),
            Err(error) if matches!(error, RequestError::Rejected(_)) || began.elapsed() > TIMEOUT => {
                bail!("cannot write {key} after {:.0?}: {error}", began.elapsed())
            }
            Err(error) if router.reroute(&error) => tokio::time::sleep(BACKOFF).await,
            Err(_) => {}
        }
    }
}

/// Checks that the node's own state has exactly the dataset's keys and values. Returns the number of keys.
pub(super) async fn verify(dataset: &Dataset, node: SocketAddr) -> Result<u64> {
    let client = Client::new(TIMEOUT);
    let parts = Dataset::prefixes().map(|prefix| verify_part(client.clone(), dataset.clone(), node, prefix));
    let (mut parts, mut found): (JoinSet<_>, _) = (parts.collect(), 0);
    while let Some(part) = parts.join_next().await {
        found += part??;
    }
    // Each key that was found is distinct and belongs to the dataset.
    ensure!(found == dataset.keys, "keys are lost: found={found} written={}", dataset.keys);
    Ok(found)
}

async fn verify_part(client: Client, dataset: Dataset, node: SocketAddr, prefix: String) -> Result<u64> {
    let (mut after, mut found) = (prefix.clone(), 0);
    loop {
        let page = list(&client, node, &prefix, &after).await?;
        for item in page.entries {
            ensure!(item.key > after && item.key.starts_with(&prefix), "key {:?} is listed after {after:?}", item.key);
            dataset.check(&item)?;
            (after, found) = (item.key, found + 1);
        }
        if !page.more {
            return Ok(found);
        }
    }
}

async fn list(client: &Client, node: SocketAddr, prefix: &str, after: &str) -> Result<Listing> {
    let began = Instant::now();
    loop {
        match client.list(node, prefix, after, PAGE_KEYS, true).await {
            Err(RequestError::Unavailable) if began.elapsed() < TIMEOUT => tokio::time::sleep(BACKOFF).await,
            page => return Ok(page?),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::values::Values;

    /// Verifies a node that lists the dataset's writes with these numbers.
    async fn verify_listing(numbers: &[u64]) -> Result<u64, String> {
        let dataset = Dataset::new(3 * 118, 100, 0.0, Values::printable(1));
        let pairs: Vec<_> = numbers.iter().map(|number| dataset.write(*number)).collect();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let node = listener.local_addr().expect("an address");
        let serve = async {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = String::new();
                BufReader::new(&mut stream).read_line(&mut request).await.expect("a request");
                let listed = pairs.iter().filter(|(key, _)| request.contains(&format!("prefix={}&", &key[..3])));
                let entries: Vec<_> = listed.map(|(key, value)| json!({ "key": key, "value": value })).collect();
                let body = json!({ "entries": entries, "more": false }).to_string();
                let head = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}", body.len());
                stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.expect("is read");
            }
        };
        tokio::select! {
            verified = verify(&dataset, node) => verified.map_err(|error| error.to_string()),
            () = serve => panic!("the listener failed"),
        }
    }

    #[tokio::test]
    async fn a_lost_key_fails_even_if_another_is_listed_twice() {
        assert_eq!(verify_listing(&[0, 1, 2]).await, Ok(3));
        assert_eq!(verify_listing(&[0, 2]).await, Err("keys are lost: found=2 written=3".to_owned()));
        let repeated = verify_listing(&[0, 2, 2]).await.expect_err("a key is repeated");
        assert!(repeated.contains("is listed after"), "{repeated}");
    }
}
