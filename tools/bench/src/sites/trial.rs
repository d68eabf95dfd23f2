//! One measurement through etcd's API. Nothing here depends on which system serves it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{bail, Context, Result};
use bequest::etcd::proto::{PutRequest, RangeRequest};
use bequest_harness::gateway::{number, Gateway};
use bequest_harness::stats::Spread;
use bequest_harness::{longest_gap, Ensemble, ZooKeeperServer};
use serde_json::{json, Value};

use super::disks::Disks;
use super::network;
use super::results::Figure;
use crate::grpc::Connection;
use crate::load::{self, Timing};
use crate::peer::Keys;
use crate::plan::{Case, Kind};
use crate::services::Members;
use crate::values::{Values, READ_BYTES};
use crate::writers::{Ack, Service, Writers};

const WRITERS: usize = 8;
const IN_FLIGHT: usize = 2048;
const CALLS: usize = 40;
/// The least duration of a fault. It outlasts every system's election timeout, so that a late disruption counts.
const FAULT: Duration = Duration::from_millis(2500);
/// How long a fault lasts after the first write, so that a second outage counts.
const WATCH: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(60);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault<'a> {
    Unplug(usize),
    Partition([usize; 2]),
    Pause(&'a ZooKeeperServer),
    /// Ends by itself after this time.
    Stall(&'a Disks, &'a [usize], Duration),
}

impl Fault<'_> {
    async fn begin(self) -> Result<()> {
        match self {
            Self::Unplug(site) => network::unplug(site),
            Self::Partition(sites) => network::partition(sites, true),
            Self::Pause(server) => Ok(server.pause().await?),
            Self::Stall(disks, sites, time) => sites.iter().try_for_each(|site| disks.stall(*site, time)),
        }
    }

    fn end(self) -> Result<()> {
        match self {
            Self::Unplug(site) => network::plug(site),
            Self::Partition(sites) => network::partition(sites, false),
            Self::Pause(server) => Ok(server.resume()?),
            Self::Stall(..) => Ok(()),
        }
    }

    fn spares(self, site: usize) -> bool {
        !matches!(self, Self::Unplug(lost) if lost == site)
    }
}

/// Writers on new connections to a system.
pub(super) struct Clients {
    /// Each server's site and address.
    servers: Vec<(usize, SocketAddr)>,
    writers: Writers,
    values: Values,
}

impl Clients {
    /// Waits until every server has recovered from the previous fault, then writes for `rest`.
    pub(super) async fn start(servers: &[(usize, SocketAddr)], values: &Values, rest: Duration) -> Result<Self> {
        let members = Arc::new(Members::new(servers.iter().map(|(_, address)| *address), values.clone()));
        let began = Instant::now();
        for (server, (_, address)) in servers.iter().enumerate() {
            while !matches!(tokio::time::timeout(STATUS_TIMEOUT, members.write(server, 0)).await, Ok(Ok(()))) {
                anyhow::ensure!(began.elapsed() < TIMEOUT, "{address} serves no write");
                tokio::time::sleep(POLL).await;
            }
        }
        let (writers, began) = (Writers::start(&members, &Arc::default(), WRITERS), Instant::now());
        wait(&writers, |ack| ack.ended >= began + rest).await?;
        Ok(Self { servers: servers.to_vec(), writers, values: values.clone() })
    }

    /// Waits for a leader, in `wanted` if that is given, and returns its site.
    pub(super) async fn leader(&self, wanted: Option<usize>) -> Result<usize> {
        let began = Instant::now();
        while began.elapsed() < TIMEOUT {
            for (site, address) in self.servers.iter().filter(|(site, _)| wanted.is_none_or(|wanted| wanted == *site)) {
                let status = status(*address).await?;
                if status["leader"].is_string() && status["leader"] == status["header"]["member_id"] {
                    return Ok(*site);
                }
            }
            tokio::time::sleep(POLL).await;
        }
        anyhow::ensure!(wanted.is_some(), "no leader after {TIMEOUT:?}");
        bail!("no leader beside ZooKeeper's after {TIMEOUT:?}; load hides the distances, so use an idle machine")
    }

    /// Stops the writers and times single calls to the server in `site`.
    pub(super) async fn latency(self, site: usize) -> Result<Vec<(Figure, f64)>> {
        self.writers.stop().await;
        let (_, address) = self.servers.iter().find(|server| server.0 == site).context("no server in this site")?;
        let (connection, key) = (Connection::open(*address).await?, Values::key(0, READ_BYTES));
        let (put, range) = (
            PutRequest { key: key.clone(), value: self.values.value(0, READ_BYTES), ..Default::default() },
            RangeRequest { key, ..Default::default() },
        );
        let put = median(async || connection.ask(&put).await.map(drop)).await?;
        let range = median(async || connection.ask(&range).await.map(drop)).await?;
        Ok(vec![(Figure::Put, put), (Figure::Range, range)])
    }

    /// Stops the writers and saturates the server in `site`, for `length` after an equally long warm-up.
    pub(super) async fn throughput(self, site: usize, length: Duration) -> Result<Vec<(Figure, f64)>> {
        self.writers.stop().await;
        let (_, address) = self.servers.iter().find(|server| server.0 == site).context("no server in this site")?;
        let keys = Arc::new(Keys { connections: vec![Connection::open(*address).await?], values: self.values });
        let case = Case { kind: Kind::Append, bytes: READ_BYTES, in_flight: IN_FLIGHT, writers: 0 };
        let timing = Timing { warm_up: length.as_secs_f64(), seconds: length.as_secs_f64() };
        Ok(vec![(Figure::Rate, load::measure(&keys, &Arc::default(), case, timing).await?.per_second())])
    }

    /// Injects `fault`, measures the downtime of the system and of its `ensemble`, and ends the fault.
    pub(super) async fn downtime(self, fault: Fault<'_>, ensemble: Option<&Ensemble>) -> Result<Vec<(Figure, f64)>> {
        let mut probes = vec![(Figure::Downtime, &self.writers)];
        let sessions = ensemble.map(|ensemble| Sessions::open_during(fault, ensemble));
        if let Some(sessions) = &sessions {
            wait(sessions, |_| true).await?;
            probes.push((Figure::ZooKeeper, sessions));
        }
        let term = self.term(fault).await?;
        let from = Instant::now();
        fault.begin().await?;
        let (struck, mut until) = (Instant::now(), from + FAULT);
        if let Fault::Stall(.., time) = fault {
            until = struck + time + FAULT;
        }
        for (_, probe) in &probes {
            until = until.max(wait(probe, |ack| ack.began >= struck).await?.ended + WATCH);
        }
        let mut figures = Vec::new();
        for (figure, probe) in probes {
            wait(probe, |ack| ack.ended >= until).await?;
            figures.push((figure, longest_gap(&probe.ends(), from, until).0.as_secs_f64() * 1e3));
        }
        figures.push((Figure::Failover, f64::from(self.term(fault).await? > term)));
        fault.end()?;
        Ok(figures)
    }

    /// The highest term among the servers that survive `fault`.
    async fn term(&self, fault: Fault<'_>) -> Result<i64> {
        let mut term = 0;
        for (_, address) in self.servers.iter().filter(|(site, _)| fault.spares(*site)) {
            term = term.max(number(&status(*address).await?["raftTerm"]));
        }
        Ok(term)
    }
}

async fn wait(writers: &Writers, counts: impl Fn(&Ack) -> bool) -> Result<Ack> {
    writers.wait_for(TIMEOUT, counts).await.map_err(anyhow::Error::msg)
}

async fn status(server: SocketAddr) -> Result<Value> {
    let status = Gateway::new(TIMEOUT).call(server, "maintenance/status", &json!({})).await;
    status.with_context(|| format!("no status from {server}"))
}

/// The median duration of a call, in milliseconds.
async fn median(call: impl AsyncFn() -> Result<(), String>) -> Result<f64> {
    let mut times = Vec::new();
    for _ in 0..CALLS {
        let began = Instant::now();
        if tokio::time::timeout(TIMEOUT, call()).await.context("a call timed out")?.is_ok() {
            times.push(began.elapsed().as_secs_f64() * 1e3);
        }
    }
    Ok(Spread::of(times).context("every call failed")?.median)
}

/// Opens ZooKeeper sessions. Unlike a write in an old session, that does not depend on a client's reconnection delay.
struct Sessions(Vec<String>);

impl Sessions {
    fn open_during(fault: Fault<'_>, ensemble: &Ensemble) -> Writers {
        let paused = |server: &ZooKeeperServer| matches!(fault, Fault::Pause(paused) if paused.pid() == server.pid());
        let servers =
            ensemble.servers().iter().enumerate().filter(|(site, server)| fault.spares(*site) && !paused(server));
        let sessions = Self(servers.map(|(_, server)| server.address().to_string()).collect());
        Writers::start(&Arc::new(sessions), &Arc::default(), 1)
    }
}

impl Service for Sessions {
    fn servers(&self) -> usize {
        self.0.len()
    }

    async fn write(&self, server: usize, _number: u64) -> Result<(), String> {
        let opened = zookeeper_client::Client::connector().with_fail_eagerly().connect(&self.0[server]).await;
        if opened.is_err() {
            // A flood of refused connections would slow the election down.
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        opened.map(drop).map_err(|error| error.to_string())
    }
}
