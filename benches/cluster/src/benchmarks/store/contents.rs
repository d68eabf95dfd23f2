//! Writes a [`Dataset`] over HTTP, and verifies it on a node.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use bequest_harness::client::{Client, Listing, RequestError, Router};
use serde::Serialize;

use super::dataset::{Dataset, PARTS};
use crate::load::parallel;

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
    let (client, dataset, began) = (Client::new(TIMEOUT), dataset.clone(), Instant::now());
    let bytes = (numbers.end - numbers.start) * dataset.pair_bytes();
    let in_flight = WRITERS_MAX.min(IN_FLIGHT_BYTES / dataset.pair_bytes()) as usize;
    let leader = client.settled_leader(nodes).await.unwrap_or(0);
    let writer = Arc::new(Writer { client, dataset, nodes, leader: leader.into(), longest_us: 0.into() });
    parallel(&writer, numbers, in_flight, Writer::put).await?;
    let longest_seconds = writer.longest_us.load(Relaxed) as f64 / 1e6;
    Ok(Written { bytes, seconds: began.elapsed().as_secs_f64(), longest_seconds })
}

struct Writer {
    client: Client,
    dataset: Dataset,
    nodes: [SocketAddr; 2],
    /// The node that acknowledged the latest write.
    leader: AtomicUsize,
    longest_us: AtomicU64,
}

impl Writer {
    async fn put(self: Arc<Self>, number: u64) -> Result<()> {
        let (mut router, began) = (Router::new(&self.nodes, self.leader.load(Relaxed)), Instant::now());
        loop {
            let (key, value) = self.dataset.write(number);
            match self.client.put(router.node(), &key, value).await {
                Ok(_) => break,
                Err(error) if matches!(error, RequestError::Rejected(_)) || began.elapsed() > TIMEOUT => {
                    bail!("cannot write {key} after {:.0?}: {error}", began.elapsed())
                }
                Err(error) if router.reroute(&error) => tokio::time::sleep(BACKOFF).await,
                Err(_) => {}
            }
        }
        self.leader.store(usize::from(router.node() == self.nodes[1]), Relaxed);
        self.longest_us.fetch_max(began.elapsed().as_micros() as u64, Relaxed);
        Ok(())
    }
}

/// Checks that the node's own state has exactly the dataset's keys and values. Returns the number of keys.
pub(super) async fn verify(dataset: &Dataset, node: SocketAddr) -> Result<u64> {
    let part = move |(client, dataset), part| verify_part(client, dataset, node, Dataset::prefix(part));
    let found: u64 =
        parallel(&(Client::new(TIMEOUT), dataset.clone()), 0..PARTS, PARTS as usize, part).await?.iter().sum();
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
    use crate::load::values::Values;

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
