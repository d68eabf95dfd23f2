//! One measurement through etcd's API. Nothing here depends on which system serves it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bequest::security::ClientCredentials;
use bequest_harness::{Ensemble, ZooKeeperServer};
use tokio::time::timeout;

use super::results::{Figure, Figures};
use crate::deployment::disks::Disks;
use crate::deployment::nodes::Nodes;
use crate::deployment::sites;
use crate::load::balanced::{Balanced, Balancer};
use crate::load::bare::Entrances;
use crate::load::grpc::{self, Grpc, Server};
use crate::load::values::{SMALL_BYTES, Values};
use crate::load::writers::{WRITERS, Window, Writers};
use crate::load::zookeeper::Sessions;
use crate::load::{self, Case, Target, Timing};
use crate::report::{median, millis};
use crate::wait::poll;

const IN_FLIGHT: usize = 2048;
const CALLS: usize = 40;
/// The least duration of a fault. It outlasts every system's election timeout, so that a late disruption counts.
const FAULT: Duration = Duration::from_millis(2500);
/// How long a fault lasts after the first write.
const WATCH: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(60);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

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
            Self::Unplug(site) => sites::unplug(site),
            Self::Partition(pair) => sites::partition(pair, true),
            Self::Pause(server) => Ok(server.pause().await?),
            Self::Stall(disks, sites, time) => sites.iter().try_for_each(|site| disks.stall(*site, time)),
        }
    }

    fn end(self) -> Result<()> {
        match self {
            Self::Unplug(site) => sites::plug(site),
            Self::Partition(pair) => sites::partition(pair, false),
            Self::Pause(server) => Ok(server.resume()?),
            Self::Stall(..) => Ok(()),
        }
    }

    fn spares(self, site: usize) -> bool {
        !matches!(self, Self::Unplug(lost) if lost == site)
    }

    /// Starts a writer that opens sessions on the servers that this fault spares.
    async fn probe(self, ensemble: &Ensemble) -> Result<Writers> {
        let is_paused = |server: &ZooKeeperServer| matches!(self, Self::Pause(paused) if paused.pid() == server.pid());
        let servers = ensemble.servers().iter().enumerate().filter(|(site, it)| self.spares(*site) && !is_paused(it));
        let entrances = Entrances::to(servers.map(|(_, server)| server)).await?;
        let routes = entrances.addresses().len();
        let writer = Writers::start(&Arc::new(Sessions(entrances)), routes, 1, TIMEOUT);
        writer.run_for(Duration::ZERO).await?;
        Ok(writer)
    }
}

/// Writers on new connections to a system.
pub(super) struct Trial {
    sites: Vec<usize>,
    /// The server in each of these sites.
    servers: Vec<Server>,
    writers: Writers,
    balanced: Option<Balanced>,
    values: Values,
}

impl Trial {
    /// Waits until every server has recovered from the previous fault, then writes for `rest`.
    pub(super) async fn start(
        servers: &[(usize, SocketAddr)],
        values: &Values,
        rest: Duration,
        balancer: Option<&Balancer>,
        nodes: Option<&Nodes>,
    ) -> Result<Self> {
        let (sites, addresses): (Vec<_>, Vec<_>) = servers.iter().copied().unzip();
        let credentials = nodes.map_or_else(ClientCredentials::default, |nodes| nodes.credentials().clone());
        let servers =
            Vec::from_iter(addresses.iter().map(|&address| Server { address, credentials: credentials.clone() }));
        let client = Grpc::new(&servers, values);
        for (route, address) in addresses.iter().enumerate() {
            let write = async || {
                Ok(timeout(ATTEMPT_TIMEOUT, client.write(route, 0, SMALL_BYTES)).await.ok().and_then(Result::ok))
            };
            poll(&format!("a write at {address}"), TIMEOUT, write).await?;
        }
        let writers = Writers::start(&client, addresses.len(), WRITERS, TIMEOUT);
        let (mut balanced, began) = (None, Instant::now());
        if let Some(balancer) = balancer {
            let gateway = nodes.map(|nodes| &nodes.gateway);
            balanced = Some(balancer.grpc(&addresses, gateway, &credentials, values, TIMEOUT).await?);
        }
        writers.run_for(rest.saturating_sub(began.elapsed())).await?;
        Ok(Self { sites, servers, writers, balanced, values: values.clone() })
    }

    /// Waits for a leader, in `wanted` if that is given, and returns its site.
    pub(super) async fn leader(&self, wanted: Option<usize>) -> Result<usize> {
        let is_placed = async || {
            let site = self.sites[grpc::leader(&self.servers).await?];
            Ok(wanted.is_none_or(|wanted| wanted == site).then_some(site))
        };
        poll("a leader beside ZooKeeper's; load hides the distances, so use an idle machine", TIMEOUT, is_placed).await
    }

    /// Stops the writers, and returns the server in `site`.
    pub(super) fn into_server(self, site: usize) -> Result<Server> {
        Ok(self.servers[self.sites.iter().position(|it| *it == site).context("no server in this site")?].clone())
    }

    /// Times single calls to the server in `site`.
    pub(super) async fn latency(self, site: usize) -> Result<Figures> {
        let values = self.values.clone();
        let client = Grpc::connect(self.into_server(site)?, 1, &values).await?;
        let put = median_time(async || client.write(0, 0, SMALL_BYTES).await).await?;
        Ok(vec![(Figure::Put, put), (Figure::Range, median_time(async || client.read(0, 0).await).await?)])
    }

    /// Saturates the server in `site`, for `length` after an equally long warm-up.
    pub(super) async fn throughput(self, site: usize, length: Duration) -> Result<Figures> {
        let values = self.values.clone();
        let client = Grpc::connect(self.into_server(site)?, 1, &values).await?;
        let measured =
            load::measure(&client, Case::writes(SMALL_BYTES, IN_FLIGHT), Timing::new(length, length)).await?;
        Ok(vec![(Figure::Rate, measured.per_second())])
    }

    /// Injects `fault`, measures the downtime of the system and of its `ensemble`, and ends the fault.
    pub(super) async fn downtime(self, fault: Fault<'_>, ensemble: Option<&Ensemble>) -> Result<Figures> {
        let sessions = match ensemble {
            Some(ensemble) => Some(fault.probe(ensemble).await?),
            None => None,
        };
        let mut probes = vec![(Figure::Downtime, &self.writers)];
        probes.extend(sessions.iter().map(|sessions| (Figure::ZooKeeper, sessions)));
        let term = self.term(fault).await?;
        let mut window = Window::open(fault.begin()).await?;
        window.until += if let Fault::Stall(.., time) = fault { time + FAULT } else { FAULT };
        for (_, probe) in &probes {
            window.extend(probe, WATCH).await?;
        }
        let mut figures = Vec::new();
        for (figure, probe) in probes {
            figures.push((figure, probe.downtime(window).await?));
        }
        figures.push((Figure::Failover, f64::from(self.term(fault).await? > term)));
        if let Some(balanced) = &self.balanced {
            let impacts = balanced.impacts(window, WATCH).await?;
            figures.extend(impacts.into_iter().map(|impact| (Figure::behind(impact.proxy), impact.downtime)));
        }
        fault.end()?;
        Ok(figures)
    }

    /// The highest term among the servers that survive `fault`.
    async fn term(&self, fault: Fault<'_>) -> Result<u64> {
        let mut term = 0;
        for (_, server) in self.sites.iter().zip(&self.servers).filter(|(site, _)| fault.spares(**site)) {
            term = term.max(grpc::status(server.clone()).await?.raft_term);
        }
        Ok(term)
    }
}

/// The median duration of a successful call, in milliseconds.
async fn median_time(call: impl AsyncFn() -> Result<()>) -> Result<f64> {
    let mut times = Vec::new();
    for _ in 0..CALLS {
        let began = Instant::now();
        if timeout(TIMEOUT, call()).await.context("a call timed out")?.is_ok() {
            times.push(millis(began.elapsed()));
        }
    }
    ensure!(!times.is_empty(), "every call failed");
    Ok(median(times))
}
