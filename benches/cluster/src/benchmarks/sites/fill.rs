//! The data that both systems get before the first measurement.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use bequest::etcd::proto::PutRequest;
use bequest::limits::default_limits;
use clap::Args;

use crate::load::grpc::{self, Connection, Server};
use crate::load::values::Values;
use crate::load::{self, Target};
use crate::options::{size, size_in_words};
use crate::wait::SETTLE_TIMEOUT;

const VALUE_BYTES: usize = 256 << 10;
const OVERWRITTEN_KEYS: u64 = 8;
/// The most state that ZooKeeper's heap holds together with a snapshot in progress and the WAL.
const IN_ZOOKEEPER_BYTES_MAX: u64 = 512 << 20;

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
        if self.overwrite { self.bytes.min(OVERWRITTEN_KEYS * VALUE_BYTES as u64) } else { self.bytes }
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

    pub(super) async fn write(&self, server: Server, values: &Values) -> Result<()> {
        let (connection, began) = (Connection::open(server.clone()).await?, Instant::now());
        let filler = Arc::new(Filler { server, connection, overwrite: self.overwrite, values: values.clone() });
        load::fill(&filler, 0..self.bytes.div_ceil(VALUE_BYTES as u64), VALUE_BYTES, 1).await.context("cannot fill")?;
        println!("wrote {} in {:.1?}", size_in_words(self.bytes), began.elapsed());
        Ok(())
    }
}

struct Filler {
    server: Server,
    connection: Connection,
    overwrite: bool,
    values: Values,
}

impl Target for Filler {
    async fn write(&self, _route: usize, number: u64, bytes: usize) -> Result<()> {
        let key = if self.overwrite { number % OVERWRITTEN_KEYS } else { number };
        let put = PutRequest { key: format!("fill/{key:08}").into(), ..grpc::put(&self.values, number, bytes) };
        self.connection.ask_within(put, SETTLE_TIMEOUT).await?;
        if self.overwrite && key == 0 {
            // The next compaction makes up for one that fails.
            drop(grpc::compact(self.server.clone(), false).await);
        }
        Ok(())
    }
}
