//! The systems of one part. All run at once, but only one at a time is under load.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use bequest::Limits;
use bequest::limits::default_limits;
use bequest_harness::{Ensemble, Etcd};

use super::plan::{Contender, Entry, Part};
use crate::deployment::warm_up::{self, Compilers};
use crate::deployment::worker::Worker;
use crate::deployment::{Deployment, etcd_addresses, etcd_settings, zookeeper};
use crate::load::bare::Entrances;
use crate::load::grpc::{self, Grpc};
use crate::load::values::Values;
use crate::load::zookeeper::Via;
use crate::load::{self, Case, Kind, Measured, Timing};
use crate::node::{self, Order};
use crate::options::name;

/// Holds more than the largest load has in flight.
pub(super) const WAL_BYTES: u64 = 768 << 20;
/// A system's first warm-up is this many times as long as the others.
const FIRST_WARM_UP_FACTOR: f64 = 10.0;
const FIRST_WARM_UP_IN_FLIGHT: usize = 64;
/// Idle sessions send at most this many requests in one interval.
const QUIET_REQUESTS: u64 = 19;
const QUIET_INTERVAL: Duration = Duration::from_millis(100);
const QUIET_INTERVALS_MAX: u32 = 100;

pub(super) struct Systems {
    // The nodes are dropped before their servers.
    pairs: BTreeMap<Contender, [Worker; 2]>,
    /// With its leader's address.
    etcd: Option<(Etcd, SocketAddr)>,
    ensemble: Option<Ensemble>,
    open_ensemble: Option<Ensemble>,
    values: Values,
}

impl Systems {
    pub(super) async fn start(kind: Kind, part: &Part, deployment: &Deployment<'_>) -> Result<Self> {
        let values = Values::new(deployment.run.seed);
        let mut systems = Self { pairs: BTreeMap::new(), etcd: None, ensemble: None, open_ensemble: None, values };
        if part.entries.iter().any(|entry| entry.contender == Contender::Etcd) {
            let etcd = deployment.etcd("etcd", etcd_settings(part.largest)).await?;
            let members = etcd_addresses(&etcd);
            let leader = members[grpc::leader(&members).await?];
            if kind == Kind::Read {
                load::fill_for_reads(&Grpc::connect(leader, 1, &systems.values).await?).await?;
            }
            systems.etcd = Some((etcd, leader));
        }
        if part.entries.iter().all(|entry| entry.contender == Contender::Etcd) {
            return Ok(systems);
        }
        let ensemble = systems.ensemble.insert(deployment.zookeeper(part.servers, warm_up::LIMIT).await?);
        for contender in part.entries.iter().filter_map(|entry| entry.contender.pair()) {
            if systems.pairs.contains_key(&contender) {
                continue;
            }
            let twin = deployment.open_twin();
            let (deployment, ensemble) = match contender {
                Contender::BequestOpen => {
                    let ensemble = twin.zookeeper(part.servers, warm_up::LIMIT).await?;
                    (&twin, &*systems.open_ensemble.insert(ensemble))
                }
                _ => (deployment, &*ensemble),
            };
            let options = [1, 2].map(|id| node::Options {
                synced: contender == Contender::BequestSynced,
                no_digests: contender == Contender::BequestNoDigests,
                ..deployment.embedded(&name(contender), ensemble, id)
            });
            let pair = Worker::start_pair(options, Limits { wal_bytes: WAL_BYTES, ..default_limits() }).await;
            let mut pair = pair.with_context(|| format!("{} does not start", name(contender)))?;
            pair[0].order(if kind == Kind::Read { Order::Fill } else { Order::Pair }).await?;
            systems.pairs.insert(contender, pair);
        }
        Ok(systems)
    }

    /// Loads a system until ZooKeeper has compiled what that load needs, or only `once`.
    pub(super) async fn warm_up(&mut self, entry: &Entry, timing: Timing, once: bool) -> Result<()> {
        let case = Case { in_flight: entry.case.in_flight.max(FIRST_WARM_UP_IN_FLIGHT), ..entry.case };
        let timing = Timing { warm_up: 0.0, seconds: timing.warm_up * FIRST_WARM_UP_FACTOR };
        let mut compilers = Compilers::watch(self.ensembles().flat_map(Ensemble::servers), warm_up::LIMIT);
        while compilers.are_busy() {
            self.measure(&Entry { case, ..*entry }, timing).await?;
            if once {
                break;
            }
        }
        Ok(())
    }

    pub(super) async fn measure(&mut self, entry: &Entry, timing: Timing) -> Result<Measured> {
        for ensemble in self.ensembles() {
            settle(ensemble).await?;
        }
        let Entry { case, contender, connections, .. } = *entry;
        if let Some(pair) = contender.pair().and_then(|pair| self.pairs.get_mut(&pair)) {
            return pair[usize::from(contender == Contender::BequestFollower)].measure(case, timing).await;
        }
        if let (Contender::Etcd, Some((_, leader))) = (contender, &self.etcd) {
            let measured =
                load::measure(&Grpc::connect(*leader, connections, &self.values).await?, case, timing).await?;
            // The next compaction makes up for one that fails.
            drop(grpc::compact(*leader, true).await);
            return Ok(measured);
        }
        // The leader is the best case for a bare client. Nodes get all addresses, and choose for themselves.
        let server = zookeeper::leader(self.ensemble.as_ref().context("ZooKeeper was not started")?).await?;
        let via = if contender == Contender::Threads { Via::Threads } else { Via::Sessions(connections) };
        let entrance = Entrances::to([server]).await?;
        load::zookeeper::measure(&entrance.joined(), via, &self.values, case, timing).await
    }

    fn ensembles(&self) -> impl Iterator<Item = &Ensemble> {
        self.ensemble.iter().chain(&self.open_ensemble)
    }
}

/// Waits for the background work of the previous load, such as the upload of a snapshot. Then frees disk space.
async fn settle(ensemble: &Ensemble) -> Result<()> {
    for server in ensemble.servers() {
        server.wait_until_serving().await?;
    }
    let received = async || zookeeper::received(ensemble).await;
    zookeeper::wait_until_quiet(received, QUIET_REQUESTS, QUIET_INTERVAL, QUIET_INTERVALS_MAX).await?;
    Ok(zookeeper::purge(ensemble).await?)
}
