//! Injects faults, ends them, and checks that the group recovers.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest_harness::client::Client;
use bequest_harness::{Close, ControlGroup, Process, Proxy, confine};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::fault::{Fault, Kind};
use super::history::{Clock, Moment};
use super::limits;
use super::load::{Load, Shared};
use super::membership::{self, ABSENT_NODE};
use super::network::{self, Cable};
use super::world::World;

/// How often to check for nodes that have exited.
const SUPERVISE_INTERVAL: Duration = Duration::from_millis(200);
/// The number of writes that must be acknowledged after a round before the group counts as recovered.
const SERVED_WRITES: u64 = 20;
/// How long a node may take to notice that its disk failed to sync.
const SYNC_ERROR_TIMEOUT: Duration = Duration::from_secs(10);

/// An injected fault and its interval.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    pub(crate) fault: Fault,
    /// When the fault began.
    pub(crate) from: Moment,
    /// When the fault ended.
    pub(crate) to: Moment,
}

/// The recovery after a round of faults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round {
    /// When the round's last fault ended.
    pub(crate) faults_ended: Moment,
    /// When the group had acknowledged enough writes to count as serving again.
    pub(crate) served: Moment,
}

/// The fault injector, and its record of faults and recoveries.
#[derive(Debug)]
pub(crate) struct Nemesis {
    clock: Clock,
    /// For each node, the tracer that fails its syncs and the incarnation that it traces.
    tracers: [Option<(Process, u32)>; 2],
    /// The tracers that delay the syncs of ZooKeeper servers, and their logs.
    slow_disks: Vec<(Process, PathBuf)>,
    /// For each node, the cgroup that limits its memory.
    cgroups: [Option<ControlGroup>; 2],
    pub(crate) spans: Vec<Span>,
    pub(crate) rounds: Vec<Round>,
    /// Whether the group served again after the last round.
    pub(crate) served: bool,
    /// Recoveries after which the follower was seen to serve both writes and reads.
    pub(crate) follower_checks: u32,
    /// Recoveries after which a new connection through the gateway was seen to reach the leader.
    pub(crate) gateway_checks: u32,
}

/// A step of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Begin,
    /// A repetition, counted from 0, of a fault that acts repeatedly.
    Repeat(u32),
    End,
}

impl Nemesis {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            tracers: [None, None],
            slow_disks: Vec::new(),
            cgroups: [None, None],
            spans: Vec::new(),
            rounds: Vec::new(),
            served: false,
            follower_checks: 0,
            gateway_checks: 0,
        }
    }

    /// Injects a round of faults on schedule, and returns when all have ended.
    pub(crate) async fn run_round(&mut self, world: &mut World, load: &mut Load, round: &[Fault]) -> Result<()> {
        let mut began = Instant::now();
        let mut steps: Vec<(Duration, Step, usize)> = Vec::new();
        for (at, fault) in round.iter().enumerate() {
            steps.push((fault.begin, Step::Begin, at));
            steps.extend(repetitions(fault).into_iter().map(|(when, count)| (when, Step::Repeat(count), at)));
            steps.push((fault.end(), Step::End, at));
        }
        steps.sort();
        let mut from = vec![Moment(0); round.len()];
        for (when, step, at) in steps {
            loop {
                world.supervise()?;
                let left = when.saturating_sub(began.elapsed());
                if left.is_zero() {
                    break;
                }
                tokio::time::sleep(left.min(SUPERVISE_INTERVAL)).await;
            }
            let fault = &round[at];
            let step_began = Instant::now();
            match step {
                Step::Begin => {
                    world.note(format!("{} for {:.1} s", fault.describe(), fault.length.as_secs_f64()));
                    from[at] = self.clock.now();
                    self.begin(world, load, fault).await?;
                }
                Step::Repeat(count) => repeat(world, fault, count).await?,
                Step::End => {
                    self.end(world, fault).await?;
                    world.note(format!("{} ended", fault.describe()));
                    self.spans.push(Span { fault: *fault, from: from[at], to: self.clock.now() });
                }
            }
            // Waiting for a command or a server must not shorten later faults, such as the time for a shutdown.
            if matches!(
                fault.kind,
                Kind::NodeAdd | Kind::NodeRemove | Kind::NodeReplace | Kind::StoreKill | Kind::MemberSlowSync
            ) {
                began += step_began.elapsed();
            }
        }
        Ok(())
    }

    /// Waits until the group serves again and both nodes are settled. Records a failure after `timeout`.
    pub(crate) async fn wait_until_served(
        &mut self,
        world: &mut World,
        load: &Shared,
        timeout: Duration,
    ) -> Result<()> {
        let began = Instant::now();
        let faults_ended = self.clock.now();
        let before = load.acknowledged();
        self.served = false;
        let mut round = Round { faults_ended, served: faults_ended };
        loop {
            world.supervise()?;
            world.restart_stopped_nodes().await?;
            let served = load.acknowledged() - before >= SERVED_WRITES;
            if served && round.served == faults_ended {
                round.served = self.clock.now();
            }
            let settled = world.settled_leader().await.map(drop);
            match settled {
                Ok(()) if served => {
                    self.served = true;
                    break;
                }
                Ok(()) if began.elapsed() > timeout => {
                    world.fail(format!("no write was acknowledged for {timeout:?} although both nodes are healthy"));
                    break;
                }
                Err(found) if began.elapsed() > timeout => {
                    world.fail(format!("not recovered {timeout:?} after the last fault (served={served}): {found}"));
                    break;
                }
                _ => tokio::time::sleep(SUPERVISE_INTERVAL).await,
            }
        }
        self.rounds.push(round);
        if self.served {
            self.check_follower(world, load, timeout).await;
            self.check_gateway(world, timeout).await;
        }
        Ok(())
    }

    /// Requires a forwarding follower to serve writes and reads. Clients would otherwise just avoid a broken one.
    async fn check_follower(&mut self, world: &mut World, load: &Shared, timeout: Duration) {
        let Ok(leader) = world.settled_leader().await else { return };
        let follower = 1 - leader;
        let address = world.addresses()[follower];
        let began = Instant::now();
        let before = load.served_by(address);
        while world.nodes[follower].forwards() {
            tokio::time::sleep(SUPERVISE_INTERVAL).await;
            let now = load.served_by(address);
            if world.settled_leader().await != Ok(leader) {
                return;
            }
            if now.writes > before.writes && now.reads > before.reads {
                self.follower_checks += 1;
                return;
            }
            if began.elapsed() > timeout {
                world.fail(format!("node {} follows but served no write or no read in {timeout:?}", follower + 1));
                return;
            }
        }
    }

    /// Requires the gateway to send new connections to the leader. Clients would otherwise just avoid a broken one.
    async fn check_gateway(&mut self, world: &mut World, timeout: Duration) {
        let began = Instant::now();
        while let Some(gateway) = &world.gateway {
            let client = Client::with_credentials(timeout, &world.security.client());
            let found = client.status(gateway.address).await.map(|status| status.role);
            if found.as_ref().is_ok_and(|role| role == "leader") {
                self.gateway_checks += 1;
                return;
            }
            if began.elapsed() > timeout || !gateway.process.is_running() {
                let log = gateway.process.log_tail();
                world.fail(format!("the gateway does not lead to the leader: {found:?}\n{log}"));
                return;
            }
            tokio::time::sleep(SUPERVISE_INTERVAL).await;
        }
    }

    async fn begin(&mut self, world: &mut World, load: &mut Load, fault: &Fault) -> Result<()> {
        let target = fault.target % 2;
        if fault.kind.may_be_fatal() {
            world.nodes[target].begin_fatal_fault(fault.kind);
        }
        let mut random = StdRng::seed_from_u64(fault.seed);
        match fault.kind {
            Kind::Kill => world.nodes[target].kill().await?,
            Kind::Wipe => {
                world.nodes[target].kill().await?;
                world.nodes[target].wipe()?;
            }
            Kind::KillBoth | Kind::WipeBoth => {
                for node in &mut world.nodes {
                    node.kill_now()?;
                }
                for node in &mut world.nodes {
                    node.kill().await?;
                    if fault.kind == Kind::WipeBoth {
                        node.wipe()?;
                    }
                }
            }
            // The deletion can fail, because the running node may create files meanwhile. Most files are still gone.
            Kind::DiskGone => drop(world.nodes[target].wipe()),
            Kind::Pause => pause(world, target).await,
            Kind::PauseBoth => {
                pause(world, 0).await;
                pause(world, 1).await;
            }
            Kind::Stop => world.nodes[target].terminate(),
            Kind::StopBoth => world.nodes.iter_mut().for_each(super::world::Node::terminate),
            Kind::DiskFull => {
                limits::fill(&world.nodes[target].disk)?;
                // The log file is preallocated, so a running node may not notice. A restart needs space for new files.
                if random.random_bool(0.5) {
                    world.nodes[target].kill().await?;
                    world.nodes[target].start()?;
                    world.note(format!("restarted node {} on its full disk", target + 1));
                }
            }
            Kind::SyncError => {
                if let Some(process) = world.nodes[target].process() {
                    let log = trace_log(world, target);
                    let _ = std::fs::remove_file(&log);
                    let tracer = limits::fail_sync(process.pid(), random.random_range(1..=3), &log)?;
                    self.tracers[target] = Some((tracer, world.nodes[target].incarnation));
                }
            }
            Kind::MemoryGroup => {
                if let Some(process) = world.nodes[target].process() {
                    let bytes: u64 = random.random_range(64..=512) << 10;
                    let name = format!("node{}", target + 1);
                    let group = ControlGroup::memory(&name, bytes).map_err(anyhow::Error::msg)?;
                    // This fails if the node has just exited, which is reported elsewhere.
                    let _ = group.add(process.pid());
                    self.cgroups[target] = Some(group);
                }
            }
            Kind::MemoryLimit => {
                if let Some(process) = world.nodes[target].process() {
                    let _ = limits::limit_memory(process.pid(), random.random_range(0..=128) << 10);
                }
            }
            Kind::LinkKeeper => cut(&[Cable::ZooKeeper(target)])?,
            Kind::LinkPeers => cut(&[Cable::Peers(target)])?,
            Kind::LinkClients => cut(&[Cable::Clients(target)])?,
            Kind::Unplug | Kind::FlapAll => cut(&network::cables(target))?,
            Kind::FlapKeeper => cut(&[Cable::ZooKeeper(target)])?,
            Kind::FlapPeers => cut(&[Cable::Peers(target)])?,
            Kind::LinkMember => cut(&[Cable::Member(fault.target)])?,
            Kind::SiteLoss => cut(&site_cables(fault))?,
            Kind::KeeperRotate => silence_all_but(world, target, fault.server()).await,
            Kind::KeeperDelay => {
                let leader = world.leader().await.unwrap_or(target);
                // The longer delays exceed the noise of a busy host, which favours the current leader.
                let delay = Duration::from_millis(random.random_range(10..=150));
                world.zookeeper_proxies[leader].iter().for_each(|proxy| proxy.delay_replies(delay));
                // A node remembers a connection's best latency for up to 30 s. An election would close it too.
                world.zookeeper_proxies[leader].iter().for_each(|proxy| proxy.cut(Close::Fin));
                world.note(format!("ZooKeeper's replies to node {} are delayed by {delay:?}", leader + 1));
            }
            Kind::MemberLeaderPause => {
                let leader = world.ensemble.leader().await.unwrap_or(fault.target);
                drop(world.ensemble.servers()[leader].pause().await);
            }
            Kind::MemberSlowSync => self.slow_down_disks(world, fault.target, &mut random)?,
            Kind::MemberKill => kill_member(world, fault.target).await?,
            Kind::MemberUpgrade => upgrade_member(world, fault.target).await?,
            Kind::MemberLeaderKill => {
                // If there is no leader, any server will do.
                let leader = world.ensemble.leader().await.unwrap_or(fault.target);
                kill_member(world, leader).await?;
            }
            // Pausing fails if the server has just exited.
            Kind::MemberPause => drop(world.ensemble.servers()[fault.target].pause().await),
            Kind::KeeperDown => {
                world.down = [true; 3];
                world.ensemble.kill_all().await?;
            }
            Kind::Surge => load.surge(fault.length, &mut random),
            Kind::NodeAdd => membership::add(world, ABSENT_NODE).await?,
            Kind::NodeRemove | Kind::NodeReplace => membership::evict(world, target).await?,
            kind if kind.is_store_fault() => world.store()?.begin(fault).await?,
            _ => begin_proxy_fault(world, fault, &mut random).await,
        }
        Ok(())
    }

    async fn end(&mut self, world: &mut World, fault: &Fault) -> Result<()> {
        let target = fault.target % 2;
        match fault.kind {
            Kind::Kill | Kind::Wipe => world.nodes[target].start()?,
            Kind::KillBoth | Kind::WipeBoth => {
                for node in &mut world.nodes {
                    node.start()?;
                }
            }
            // The node could run without its disk until it next needs a file, so it is restarted.
            Kind::DiskGone => {
                world.nodes[target].kill().await?;
                world.nodes[target].wipe()?;
            }
            Kind::Pause => resume(world, target),
            Kind::PauseBoth => (0..2).for_each(|node| resume(world, node)),
            Kind::Stop => restart_after_shutdown(world, target).await?,
            Kind::StopBoth => {
                restart_after_shutdown(world, 0).await?;
                restart_after_shutdown(world, 1).await?;
            }
            Kind::DiskFull => limits::remove_filler(&world.nodes[target].disk),
            Kind::SyncError => self.end_sync_error(world, target).await?,
            Kind::MemoryGroup | Kind::MemoryLimit => {
                world.nodes[target].kill().await?;
                self.cgroups[target] = None;
            }
            Kind::LinkKeeper | Kind::FlapKeeper => restore(&[Cable::ZooKeeper(target)])?,
            Kind::LinkPeers | Kind::FlapPeers => restore(&[Cable::Peers(target)])?,
            Kind::LinkClients => restore(&[Cable::Clients(target)])?,
            Kind::Unplug | Kind::FlapAll => restore(&network::cables(target))?,
            Kind::LinkMember => restore(&[Cable::Member(fault.target)])?,
            Kind::SiteLoss => restore(&site_cables(fault))?,
            Kind::KeeperDelay => {
                if let Some(leader) = world.leader().await {
                    world.note(format!("node {} leads at the end of the delay", leader + 1));
                }
                world.zookeeper_proxies.iter().flatten().for_each(|proxy| proxy.delay_replies(Duration::ZERO));
            }
            Kind::MemberPause | Kind::MemberLeaderPause => {
                world.ensemble.servers().iter().for_each(|server| drop(server.resume()));
            }
            Kind::MemberSlowSync => self.restore_disks(world).await?,
            Kind::MemberKill | Kind::MemberLeaderKill | Kind::KeeperDown | Kind::MemberUpgrade => {
                world.down = [false; 3];
                world.supervise()?;
            }
            // The surge's clients stop by themselves.
            Kind::Surge => {}
            Kind::NodeAdd => membership::remove(world, ABSENT_NODE).await?,
            Kind::NodeRemove | Kind::NodeReplace => {
                membership::finish_eviction(world, target).await?;
                if fault.kind == Kind::NodeReplace {
                    world.nodes[target].replace()?;
                    world.note(format!("node {} now has id {}", target + 1, world.nodes[target].id()));
                }
                membership::admit(world, target).await?;
            }
            kind if kind.is_store_fault() => world.store()?.end(fault).await?,
            _ => end_proxy_fault(world, fault).await,
        }
        if fault.kind.may_be_fatal() {
            let node = &mut world.nodes[target];
            node.active_fatal_fault = None;
            if node.process().is_none() {
                node.start()?;
            }
        }
        Ok(())
    }

    fn slow_down_disks(&mut self, world: &mut World, first: usize, random: &mut StdRng) -> Result<()> {
        // The longer delays outlast the nodes' sessions.
        let delay = Duration::from_millis([100, 300, 700, 1500, 3000][random.random_range(0..5)]);
        for member in (first..first + random.random_range(1..=3)).map(|member| member % 3) {
            let server = &world.ensemble.servers()[member];
            let Some(pid) = server.pid() else { continue };
            let log = server.dir().join("trace");
            self.slow_disks.push((limits::delay_syncs(pid, delay, &log)?, log));
            world.note(format!("every fsync of server {} takes {delay:?}", member + 1));
        }
        Ok(())
    }

    async fn restore_disks(&mut self, world: &mut World) -> Result<()> {
        let mut delayed = 0;
        for (tracer, log) in self.slow_disks.drain(..) {
            delayed += u32::from(limits::stop_tracing(tracer, &log).await?);
        }
        world.note(format!("servers that completed a delayed fsync: {delayed}"));
        Ok(())
    }

    /// Stops tracing. If a sync has failed, requires the node to exit or to stop its group.
    async fn end_sync_error(&mut self, world: &mut World, target: usize) -> Result<()> {
        let Some((tracer, incarnation)) = self.tracers[target].take() else { return Ok(()) };
        let log = trace_log(world, target);
        if !limits::stop_tracing(tracer, &log).await? {
            world.note(format!("node {} made no fsync during the fault", target + 1));
            return Ok(());
        }
        let began = Instant::now();
        while world.nodes[target].incarnation == incarnation && world.nodes[target].process().is_some() {
            let stopped = world.stop_reason(target).await.is_some();
            if stopped {
                break;
            }
            if began.elapsed() > SYNC_ERROR_TIMEOUT {
                world.fail(format!("node {} keeps running after a failed fsync", target + 1));
                break;
            }
            world.supervise()?;
            tokio::time::sleep(SUPERVISE_INTERVAL).await;
        }
        Ok(())
    }
}

/// The time and number of each repetition of a fault. Empty if the fault acts only once.
fn repetitions(fault: &Fault) -> Vec<(Duration, u32)> {
    let repeats = matches!(
        fault.kind,
        Kind::KeeperFin
            | Kind::KeeperReset
            | Kind::KeeperRotate
            | Kind::PeerFin
            | Kind::PeerReset
            | Kind::FlapKeeper
            | Kind::FlapPeers
            | Kind::FlapAll
            | Kind::StoreReset
    );
    let mut random = StdRng::seed_from_u64(!fault.seed);
    let mut when = fault.begin;
    let mut all = Vec::new();
    loop {
        when += Duration::from_millis(random.random_range(50..800));
        if !repeats || when >= fault.end() {
            return all;
        }
        all.push((when, all.len() as u32));
    }
}

async fn repeat(world: &mut World, fault: &Fault, count: u32) -> Result<()> {
    let target = fault.target % 2;
    let flap = |cables: &[Cable]| if count.is_multiple_of(2) { restore(cables) } else { cut(cables) };
    match fault.kind {
        Kind::FlapKeeper => flap(&[Cable::ZooKeeper(target)])?,
        Kind::FlapPeers => flap(&[Cable::Peers(target)])?,
        Kind::FlapAll => flap(&network::cables(target))?,
        Kind::KeeperFin => world.zookeeper_proxies[target].iter().for_each(|proxy| proxy.cut(Close::Fin)),
        Kind::KeeperReset => world.zookeeper_proxies[target].iter().for_each(|proxy| proxy.cut(Close::Reset)),
        Kind::KeeperRotate => silence_all_but(world, target, (fault.server() + 1 + count as usize) % 3).await,
        Kind::PeerFin => world.peers[target].cut(Close::Fin),
        Kind::PeerReset => world.peers[target].cut(Close::Reset),
        Kind::StoreReset => world.store()?.reset(target),
        _ => {}
    }
    Ok(())
}

async fn silence_all_but(world: &World, node: usize, server: usize) {
    world.zookeeper_proxies[node].iter().for_each(Proxy::silence);
    world.zookeeper_proxies[node][server].resume().await;
}

fn site_cables(fault: &Fault) -> Vec<Cable> {
    network::cables(fault.target % 2).into_iter().chain([Cable::Member(fault.server())]).collect()
}

/// Injects a fault into the proxies between a node and ZooKeeper, or between the nodes.
async fn begin_proxy_fault(world: &World, fault: &Fault, random: &mut StdRng) {
    let target = fault.target % 2;
    let requests = random.random_range(0..=6);
    for proxy in &world.zookeeper_proxies[target] {
        match fault.kind {
            Kind::KeeperFin => proxy.cut(Close::Fin),
            Kind::KeeperReset => proxy.cut(Close::Reset),
            Kind::KeeperHalfOpen => proxy.cut_client(Close::Reset),
            Kind::KeeperSilence => proxy.silence(),
            Kind::KeeperSwallow => proxy.swallow_replies(),
            Kind::KeeperRequests => proxy.let_requests_through(requests),
            Kind::KeeperRefuse => {
                proxy.refuse().await;
                proxy.cut(Close::Reset);
            }
            _ => {}
        }
    }
    // Either node can open the link, so a partition needs both proxies. The other target loses only one direction.
    for peer in &world.peers[target..] {
        match fault.kind {
            Kind::PeerFin => peer.cut(Close::Fin),
            Kind::PeerReset => peer.cut(Close::Reset),
            Kind::PeerSilence => peer.silence(),
            Kind::PeerSwallow => peer.swallow_replies(),
            Kind::PeerRefuse => {
                peer.refuse().await;
                peer.cut(Close::Reset);
            }
            _ => {}
        }
    }
}

/// Resumes forwarding. Connections that lost data are closed first, because a TCP stream cannot have gaps.
async fn end_proxy_fault(world: &World, fault: &Fault) {
    let target = fault.target % 2;
    let lossy = matches!(fault.kind, Kind::KeeperSwallow | Kind::KeeperRequests | Kind::PeerSwallow);
    let affects_zookeeper_link = fault.kind.parts(0) == Kind::LinkKeeper.parts(0);
    let proxies = if affects_zookeeper_link { &world.zookeeper_proxies[target][..] } else { &world.peers[target..] };
    for proxy in proxies {
        if lossy || fault.kind == Kind::KeeperHalfOpen {
            proxy.cut(Close::Reset);
        }
        proxy.resume().await;
    }
}

async fn pause(world: &World, node: usize) {
    if let Some(process) = world.nodes[node].process() {
        // This fails if the node has just exited, which is reported elsewhere.
        let _ = process.pause().await;
    }
}

fn resume(world: &World, node: usize) {
    if let Some(process) = world.nodes[node].process() {
        let _ = process.resume();
    }
}

/// Restarts a node that was sent SIGTERM. Records a failure unless it has shut down gracefully by now.
async fn restart_after_shutdown(world: &mut World, node: usize) -> Result<()> {
    if let Err(found) = world.nodes[node].check_clean_exit().await {
        world.fail(format!("node {} did not shut down gracefully: {found}", node + 1));
    }
    world.nodes[node].kill().await?;
    world.nodes[node].start()
}

async fn kill_member(world: &mut World, member: usize) -> Result<()> {
    world.down[member] = true;
    Ok(world.ensemble.servers_mut()[member].kill().await?)
}

/// Stops a member gracefully. The end of the fault restarts it with the other release.
async fn upgrade_member(world: &mut World, member: usize) -> Result<()> {
    world.down[member] = true;
    let server = &mut world.ensemble.servers_mut()[member];
    server.stop().await?;
    let change = world.releases.as_ref().context("no second ZooKeeper release")?.switch(server);
    world.note(format!("server {}: {change}", member + 1));
    Ok(())
}

/// Waits until all members serve with their intended releases. Records a failure after `timeout`.
pub(crate) async fn wait_for_upgrade(world: &mut World, timeout: Duration) -> Result<()> {
    let began = Instant::now();
    loop {
        world.supervise()?;
        match world.releases.as_ref().context("no second ZooKeeper release")?.check(&world.ensemble).await {
            Ok(versions) => {
                world.note(format!("ensemble versions: {versions}"));
                break;
            }
            Err(error) if began.elapsed() > timeout => {
                world.fail(format!("upgrade did not complete: {error}"));
                break;
            }
            Err(_) => tokio::time::sleep(SUPERVISE_INTERVAL).await,
        }
    }
    Ok(())
}

fn trace_log(world: &World, target: usize) -> PathBuf {
    world.nodes[target].disk.with_extension("trace")
}

fn cut(cables: &[Cable]) -> Result<()> {
    cables.iter().try_for_each(|cable| cable.cut()).map_err(anyhow::Error::msg)
}

fn restore(cables: &[Cable]) -> Result<()> {
    cables.iter().try_for_each(|cable| cable.restore()).map_err(anyhow::Error::msg)
}

/// Splits `kinds` into those that this host can inject, and the others with the reason why it cannot.
pub(crate) fn available(
    kinds: &[Kind],
    links: &Result<(), String>,
    disks: &Result<(), String>,
    releases: &Result<(), String>,
) -> (Vec<Kind>, Vec<(Kind, String)>) {
    use super::fault::Need;
    let trace = limits::can_trace();
    let group = ControlGroup::memory("probe", 1 << 20).map(drop);
    let mut skipped = Vec::new();
    let mut injectable = Vec::new();
    for kind in kinds {
        let permitted = match kind.need() {
            Need::Nothing => &Ok(()),
            Need::Links => links,
            Need::Disk => disks,
            Need::Trace => &trace,
            Need::Cgroup => &group,
            Need::Releases => releases,
        };
        match permitted {
            Ok(()) => injectable.push(*kind),
            Err(refusal) => skipped.push((*kind, refusal.clone())),
        }
    }
    (injectable, skipped)
}

/// Checks that a tmpfs can be mounted as each node's disk.
pub(crate) fn disks_permitted(in_namespaces: bool, dir: &std::path::Path) -> Result<(), String> {
    if !in_namespaces {
        return Err("cannot create a mount namespace".to_owned());
    }
    let probe = dir.join("probe");
    std::fs::create_dir(&probe).map_err(|error| error.to_string())?;
    limits::mount(&probe, 1)?;
    confine::run("umount", &[&probe.display().to_string()])?;
    std::fs::remove_dir(&probe).map_err(|error| error.to_string())
}
