//! The memory of a node that holds many keys, watches and leases.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use bequest::etcd::client::prefix_end;
use bequest::etcd::proto::{LeaseGrantRequest, PutRequest, RangeRequest, WatchCreateRequest};

use super::system::{CALL_TIMEOUT, System};
use crate::load::parallel;
use crate::load::values::SMALL_BYTES;

const PREFIX: &str = "held/";
const FILLERS: usize = 256;
const TTL_SECONDS: i64 = 3600;
const SAMPLES: usize = 10;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The first keys have a lease each, and a watch stream each.
#[derive(Clone, Copy)]
pub(super) struct Occupancy {
    pub(super) keys: usize,
    pub(super) watches: usize,
    pub(super) leases: usize,
}

impl Occupancy {
    /// Returns the resident MiB of the largest node.
    pub(super) async fn measure(self, system: &Arc<System>) -> Result<u64> {
        let add_key = move |system: Arc<System>, number| async move {
            let (at, value) = (number as usize, system.values.value(number, SMALL_BYTES));
            let mut put = PutRequest { key: format!("{PREFIX}{number:06}").into(), value, ..Default::default() };
            let client = system.client(at);
            if at < self.leases {
                put.lease = client.call(LeaseGrantRequest { ttl: TTL_SECONDS, id: 0 }).await?.id;
            }
            if at >= self.watches {
                return Ok(client.call(put).await.map(|_| None)?);
            }
            let mut watch = client.watch(WatchCreateRequest { key: put.key.clone(), ..Default::default() }).await?;
            client.call(put).await?;
            tokio::time::timeout(CALL_TIMEOUT, watch.next()).await??;
            Ok(Some(watch))
        };
        let _watches = parallel(system, 0..self.keys as u64, FILLERS, add_key).await?;
        let range_end = prefix_end(PREFIX.as_bytes());
        let count = RangeRequest { key: PREFIX.into(), range_end, count_only: true, ..Default::default() };
        let found = system.client(0).call(count).await?.count;
        ensure!(found == self.keys as i64, "keys are missing: found={found} written={}", self.keys);
        let mut largest = 0;
        for _ in 0..SAMPLES {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            largest = largest.max(system.largest_node_mib());
        }
        Ok(largest)
    }
}

impl fmt::Display for Occupancy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} keys, {} watch streams and {} leases", self.keys, self.watches, self.leases)
    }
}
