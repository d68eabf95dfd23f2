//! The data that both systems get before the first measurement.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure, Context, Result};
use bequest::etcd::proto::{CompactionRequest, PutRequest};
use bequest::limits::default_limits;
use clap::Args;

use crate::grpc::Connection;
use crate::options::{size, size_in_words};
use crate::served::SETTLE_TIMEOUT;
use crate::values::Values;

const VALUE_BYTES: usize = 256 << 10;
const OVERWRITTEN_KEYS: u64 = 8;
/// The most state that ZooKeeper's heap holds together with a snapshot in progress and the WAL.
const IN_ZOOKEEPER_BYTES_MAX: u64 = 512 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Args)]
pub(super) struct Fill {
    /// Writes this much to every system first, like 280MiB, without the delay between sites.
    #[arg(long = "fill", value_name = "SIZE", default_value = "0", value_parser = size)]
    pub(super) bytes: u64,
    /// Fills eight keys repeatedly and compacts their history, so that only the logs grow.
    #[arg(long, requires = "bytes")]
    overwrite: bool,
    /// Keeps bequest's state in a directory that all sites reach, instead of in ZooKeeper.
    #[arg(long)]
    pub(super) snapshot_store: bool,
}

impl Fill {
    fn state_bytes(&self) -> u64 {
        if self.overwrite {
            self.bytes.min(OVERWRITTEN_KEYS * VALUE_BYTES as u64)
        } else {
            self.bytes
        }
    }

    /// Checks that bequest can hold the state.
    pub(super) fn check(&self) -> Result<()> {
        let [state, limit] = [self.state_bytes(), IN_ZOOKEEPER_BYTES_MAX].map(size_in_words);
        ensure!(
            self.snapshot_store || self.state_bytes() <= IN_ZOOKEEPER_BYTES_MAX,
            "--fill {state} exceeds the {limit} that fit in ZooKeeper's heap: add --snapshot-store"
        );
        Ok(())
    }

    /// The group's default limit, unless the state needs more.
    pub(super) fn state_limit(&self) -> u64 {
        (self.state_bytes() / 2).saturating_mul(3).max(default_limits().state_bytes)
    }

    pub(super) fn describe(&self) -> String {
        let [written, state] = [self.bytes, self.state_bytes()].map(size_in_words);
        let place = if self.snapshot_store { "a file store" } else { "ZooKeeper" };
        format!("{written} written first, to a state of {state}, which bequest keeps in {place}")
    }

    pub(super) async fn write(&self, server: SocketAddr, values: &Values) -> Result<()> {
        let (connection, began) = (Connection::open(server).await?, Instant::now());
        for number in 0..self.bytes.div_ceil(VALUE_BYTES as u64) {
            let key = if self.overwrite { number % OVERWRITTEN_KEYS } else { number };
            let request = PutRequest {
                key: format!("fill/{key:08}").into(),
                value: values.value(number, VALUE_BYTES),
                ..Default::default()
            };
            let revision = put(&connection, &request).await.context("cannot fill")?;
            if self.overwrite && key == 0 {
                let request = CompactionRequest { revision, physical: false };
                // The next compaction makes up for one that fails.
                drop(tokio::time::timeout(SETTLE_TIMEOUT, connection.ask(&request)).await);
            }
        }
        println!("wrote {} in {:.1?}", size_in_words(self.bytes), began.elapsed());
        Ok(())
    }
}

/// Retries while the system is busy, and returns the revision.
async fn put(connection: &Connection, request: &PutRequest) -> Result<i64> {
    let began = Instant::now();
    loop {
        match tokio::time::timeout(SETTLE_TIMEOUT, connection.ask(request)).await? {
            Ok(done) => return Ok(done.header.context("a response has no header")?.revision),
            Err(error) if began.elapsed() > SETTLE_TIMEOUT => bail!(error),
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}
