//! Brings faults about and ends them.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest_harness::client::Client;
use bequest_harness::{confine, Close, ControlGroup, Process, Proxy};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::fault::{Fault, Kind};
use super::history::{Clock, Moment};
use super::limits;
use super::load::{Load, Shared};
use super::membership::{self, ABSENT_NODE};
use super::network::{self, Cable};
use super::world::World;

/// How often nodes that have ended are looked for.
const SUPERVISE: Duration = Duration::from_millis(200);
/// Writes that must be acknowledged before a round counts as survived.
const SERVED_WRITES: u64 = 20;
/// How long a node may take to notice that its disk failed to sync.
const SYNC_ERROR_LIMIT: Duration = Duration::from_secs(10);

/// One fault as it was.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    /// Which.
    pub(crate) fault: Fault,
    /// When it began.
    pub(crate) from: Moment,
    /// When it was ended.
    pub(crate) to: Moment,
}

/// A round as it was.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round {
    /// When its last fault was ended.
    pub(crate) over: Moment,
    /// When the group had served again.
    pub(crate) served: Moment,
}

/// The nemesis, and what it has done.
#[derive(Debug)]
pub(crate) struct Nemesis {
    clock: Clock,
    /// Who traces each node, and which of its lives.
    tracers: [Option<(Process, u32)>; 2],
    /// The tracers that delay the syncs of ZooKeeper servers, and their logs.
    slow_disks: Vec<(Process, PathBuf)>,
    groups: [Option<ControlGroup>; 2],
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
    /// Of faults that repeat something.
    Again(u32),
    End,
}

impl Nemesis {
    /// It has done nothing yet.
    pub(crate) fn new(clock: Clock) -> Self {
        let (tracers, groups) = ([None, None], [None, None]);
        Self {
            clock,
            tracers,
            slow_disks: Vec::new(),
            groups,
            spans: Vec::new(),
            rounds: Vec::new(),
            served: false,
            follower_checks: 0,
            gateway_checks: 0,
        }
    }

    /// Brings about a round of faults, and ends it.
    pub(crate) async fn torment(&mut self, world: &mut World, load: &mut Load, round: &[Fault]) -> Result<()> {
        let mut began = Instant::now();
        let mut steps: Vec<(Duration, Step, usize)> = Vec::new();
        for (at, fault) in round.iter().enumerate() {
            steps.push((fault.begin, Step::Begin, at));
            steps.extend(repetitions(fault).into_iter().map(|(when, count)| (when, Step::Again(count), at)));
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
                tokio::time::sleep(left.min(SUPERVISE)).await;
            }
            let (fault, step_began) = (&round[at], Instant::now());
            match step {
                Step::Begin => {
                    world.note(format!("{} for {:.1} s", fault.describe(), fault.length.as_secs_f64()));
                    from[at] = self.clock.now();
                    self.begin(world, load, fault).await?;
                }
                Step::Again(count) => again(world, fault, count).await?,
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

    /// Waits until the group serves again and both nodes are settled; a failure after `patience`.
    pub(crate) async fn wait_until_served(
        &mut self,
        world: &mut World,
        load: &Shared,
        patience: Duration,
    ) -> Result<()> {
        let (began, over) = (Instant::now(), self.clock.now());
        let before = load.acknowledged();
        self.served = false;
        let mut round = Round { over, served: over };
        loop {
            world.supervise()?;
            world.start_what_stopped().await?;
            let served = load.acknowledged() - before >= SERVED_WRITES;
            if served && round.served == over {
                round.served = self.clock.now();
            }
            let settled = world.settled_leader().await.map(drop);
            match settled {
                Ok(()) if served => break self.served = true,
                Ok(()) if began.elapsed() > patience => {
                    world.fail(format!("no write was acknowledged for {patience:?} although both nodes are healthy"));
                    break;
                }
                Err(found) if began.elapsed() > patience => {
                    world.fail(format!("not recovered {patience:?} after the last fault (served={served}): {found}"));
                    break;
                }
                _ => tokio::time::sleep(SUPERVISE).await,
            }
        }
        self.rounds.push(round);
        if self.served {
            self.check_follower(world, load, patience).await;
            self.check_gateway(world, patience).await;
        }
        Ok(())
    }

    /// Requires a forwarding follower to serve writes and reads. Clients would otherwise just avoid a broken one.
    async fn check_follower(&mut self, world: &mut World, load: &Shared, timeout: Duration) {
        let Ok(leader) = world.settled_leader().await else { return };
        let follower = 1 - leader;
        let address = world.addresses()[follower];
        let (began, before) = (Instant::now(), load.served_by(address));
        while world.nodes[follower].forwards() {
            tokio::time::sleep(SUPERVISE).await;
            let now = load.served_by(address);
            if world.settled_leader().await != Ok(leader) {
                return;
            }
            if now.writes > before.writes && now.reads > before.reads {
                self.follower_checks += 1;
                return;
            }
            if began.elapsed() > timeout {
                return world
                    .fail(format!("node {} follows but served no write or no read in {timeout:?}", follower + 1));
            }
        }
    }

    /// Requires the gateway to send new connections to the leader. Clients would otherwise just avoid a broken one.
    async fn check_gateway(&mut self, world: &mut World, timeout: Duration) {
        let began = Instant::now();
        while let Some(gateway) = &world.gateway {
            let found = Client::new(timeout).status(gateway.address).await.map(|status| status.role);
            if found.as_ref().is_ok_and(|role| role == "leader") {
                self.gateway_checks += 1;
                return;
            }
            if began.elapsed() > timeout || !gateway.process.is_running() {
                let log = gateway.process.log_tail();
                return world.fail(format!("the gateway does not lead to the leader: {found:?}\n{log}"));
            }
            tokio::time::sleep(SUPERVISE).await;
        }
    }

    async fn begin(&mut self, world: &mut World, load: &mut Load, fault: &Fault) -> Result<()> {
        let target = fault.target % 2;
        if fault.kind.excuses_an_end() {
            world.nodes[target].excuse(fault.kind);
        }
        let mut random = StdRng::seed_from_u64(fault.draw);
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
            // It may make new files meanwhile: then some are left, and most are gone.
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
                // Its log's file was given room in advance. Started anew, it needs files for which there is none.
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
                    self.tracers[target] = Some((tracer, world.nodes[target].life));
                }
            }
            Kind::MemoryGroup => {
                if let Some(process) = world.nodes[target].process() {
                    let group =
                        ControlGroup::memory(&format!("node{}", target + 1), random.random_range(64..=512) << 10)
                            .map_err(anyhow::Error::msg)?;
                    // It may have ended by itself a moment ago, and that is told elsewhere.
                    let _ = group.add(process.pid());
                    self.groups[target] = Some(group);
                }
            }
            Kind::MemoryLimit => {
                if let Some(process) = world.nodes[target].process() {
                    let _ = limits::limit_memory(process.pid(), random.random_range(0..=128) << 10);
                }
            }
            Kind::LinkKeeper => cut(&[Cable::Keeper(target)])?,
            Kind::LinkPeers => cut(&[Cable::Peers(target)])?,
            Kind::LinkClients => cut(&[Cable::Clients(target)])?,
            Kind::Unplug | Kind::FlapAll => cut(&network::cables(target))?,
            Kind::FlapKeeper => cut(&[Cable::Keeper(target)])?,
            Kind::FlapPeers => cut(&[Cable::Peers(target)])?,
            Kind::LinkMember => cut(&[Cable::Member(fault.target)])?,
            Kind::SiteLoss => cut(&site_cables(fault))?,
            Kind::KeeperRotate => silence_all_but(world, target, fault.server()).await,
            Kind::KeeperDelay => {
                let leader = world.leader().await.unwrap_or(target);
                // The longer delays exceed the noise of a busy host, which favours the current leader.
                let delay = Duration::from_millis(random.random_range(10..=150));
                world.keepers[leader].iter().for_each(|proxy| proxy.delay_replies(delay));
                // A node remembers a connection's best latency for up to 30 s. An election would close it too.
                world.keepers[leader].iter().for_each(|proxy| proxy.cut(Close::Fin));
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
                // Where none leads, any will do.
                let leader = world.ensemble.leader().await.unwrap_or(fault.target);
                kill_member(world, leader).await?;
            }
            // It may have ended by itself a moment ago.
            Kind::MemberPause => drop(world.ensemble.servers()[fault.target].pause().await),
            Kind::KeeperDown => {
                world.down = [true; 3];
                world.ensemble.kill_all().await?;
            }
            Kind::Surge => load.surge(fault.length, &mut random),
            Kind::NodeAdd => membership::add(world, ABSENT_NODE).await?,
            Kind::NodeRemove | Kind::NodeReplace => membership::evict(world, target).await?,
            kind if kind.is_of_store() => world.store()?.begin(fault).await?,
            _ => proxies(world, fault, &mut random).await,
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
            // It would be without a disk for as long as it does not look for it.
            Kind::DiskGone => {
                world.nodes[target].kill().await?;
                world.nodes[target].wipe()?;
            }
            Kind::Pause => resume(world, target),
            Kind::PauseBoth => (0..2).for_each(|node| resume(world, node)),
            Kind::Stop => stopped(world, target).await?,
            Kind::StopBoth => {
                stopped(world, 0).await?;
                stopped(world, 1).await?;
            }
            Kind::DiskFull => limits::drain(&world.nodes[target].disk),
            Kind::SyncError => self.end_sync_error(world, target).await?,
            Kind::MemoryGroup | Kind::MemoryLimit => {
                world.nodes[target].kill().await?;
                self.groups[target] = None;
            }
            Kind::LinkKeeper | Kind::FlapKeeper => join(&[Cable::Keeper(target)])?,
            Kind::LinkPeers | Kind::FlapPeers => join(&[Cable::Peers(target)])?,
            Kind::LinkClients => join(&[Cable::Clients(target)])?,
            Kind::Unplug | Kind::FlapAll => join(&network::cables(target))?,
            Kind::LinkMember => join(&[Cable::Member(fault.target)])?,
            Kind::SiteLoss => join(&site_cables(fault))?,
            Kind::KeeperDelay => {
                if let Some(leader) = world.leader().await {
                    world.note(format!("node {} leads at the end of the delay", leader + 1));
                }
                world.keepers.iter().flatten().for_each(|proxy| proxy.delay_replies(Duration::ZERO));
            }
            Kind::MemberPause | Kind::MemberLeaderPause => {
                world.ensemble.servers().iter().for_each(|server| drop(server.resume()));
            }
            Kind::MemberSlowSync => self.restore_disks(world).await?,
            Kind::MemberKill | Kind::MemberLeaderKill | Kind::KeeperDown | Kind::MemberUpgrade => {
                world.down = [false; 3];
                world.supervise()?;
            }
            // Its clients stop by themselves.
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
            kind if kind.is_of_store() => world.store()?.end(fault).await?,
            _ => mend(world, fault).await,
        }
        if fault.kind.excuses_an_end() {
            let node = &mut world.nodes[target];
            node.excuse = None;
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
            delayed += u32::from(limits::trace_no_more(tracer, &log).await?);
        }
        world.note(format!("servers that completed a delayed fsync: {delayed}"));
        Ok(())
    }

    /// A node one of whose syncs failed may not go on.
    async fn end_sync_error(&mut self, world: &mut World, target: usize) -> Result<()> {
        let Some((tracer, life)) = self.tracers[target].take() else { return Ok(()) };
        let log = trace_log(world, target);
        if !limits::trace_no_more(tracer, &log).await? {
            world.note(format!("node {} made no fsync during the fault", target + 1));
            return Ok(());
        }
        let began = Instant::now();
        while world.nodes[target].life == life && world.nodes[target].process().is_some() {
            let stopped = world.stop_reason(target).await.is_some();
            if stopped {
                break;
            }
            if began.elapsed() > SYNC_ERROR_LIMIT {
                world.fail(format!("node {} keeps running after a failed fsync", target + 1));
                break;
            }
            world.supervise()?;
            tokio::time::sleep(SUPERVISE).await;
        }
        Ok(())
    }
}

/// When a fault that repeats something does so.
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
    let mut random = StdRng::seed_from_u64(!fault.draw);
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

async fn again(world: &mut World, fault: &Fault, count: u32) -> Result<()> {
    let target = fault.target % 2;
    let flap = |cables: &[Cable]| if count.is_multiple_of(2) { join(cables) } else { cut(cables) };
    match fault.kind {
        Kind::FlapKeeper => flap(&[Cable::Keeper(target)])?,
        Kind::FlapPeers => flap(&[Cable::Peers(target)])?,
        Kind::FlapAll => flap(&network::cables(target))?,
        Kind::KeeperFin => world.keepers[target].iter().for_each(|proxy| proxy.cut(Close::Fin)),
        Kind::KeeperReset => world.keepers[target].iter().for_each(|proxy| proxy.cut(Close::Reset)),
        Kind::KeeperRotate => silence_all_but(world, target, (fault.server() + 1 + count as usize) % 3).await,
        Kind::PeerFin => world.peers[target].cut(Close::Fin),
        Kind::PeerReset => world.peers[target].cut(Close::Reset),
        Kind::StoreReset => world.store()?.reset(target),
        _ => {}
    }
    Ok(())
}

async fn silence_all_but(world: &World, node: usize, server: usize) {
    world.keepers[node].iter().for_each(Proxy::silence);
    world.keepers[node][server].resume().await;
}

fn site_cables(fault: &Fault) -> Vec<Cable> {
    network::cables(fault.target % 2).into_iter().chain([Cable::Member(fault.server())]).collect()
}

/// Faults between a node and ZooKeeper, or towards a node.
async fn proxies(world: &World, fault: &Fault, random: &mut StdRng) {
    let target = fault.target % 2;
    let requests = random.random_range(0..=6);
    for proxy in &world.keepers[target] {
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

/// Everything is carried again. Connections that missed something are closed: a stream has no holes.
async fn mend(world: &World, fault: &Fault) {
    let target = fault.target % 2;
    let lossy = matches!(fault.kind, Kind::KeeperSwallow | Kind::KeeperRequests | Kind::PeerSwallow);
    let of_keeper = fault.kind.parts(0) == Kind::LinkKeeper.parts(0);
    let proxies = if of_keeper { &world.keepers[target][..] } else { &world.peers[target..] };
    for proxy in proxies {
        if lossy || fault.kind == Kind::KeeperHalfOpen {
            proxy.cut(Close::Reset);
        }
        proxy.resume().await;
    }
}

async fn pause(world: &World, node: usize) {
    if let Some(process) = world.nodes[node].process() {
        // It may have ended by itself a moment ago, and that is told elsewhere.
        let _ = process.pause().await;
    }
}

fn resume(world: &World, node: usize) {
    if let Some(process) = world.nodes[node].process() {
        let _ = process.resume();
    }
}

/// Whoever was asked to end has ended by now, and well.
async fn stopped(world: &mut World, node: usize) -> Result<()> {
    if let Err(found) = world.nodes[node].has_ended_cleanly().await {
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
            Ok(versions) => break world.note(format!("ensemble versions: {versions}")),
            Err(error) if began.elapsed() > timeout => break world.fail(format!("upgrade did not complete: {error}")),
            Err(_) => tokio::time::sleep(SUPERVISE).await,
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

fn join(cables: &[Cable]) -> Result<()> {
    cables.iter().try_for_each(|cable| cable.join()).map_err(anyhow::Error::msg)
}

/// Which kinds can be brought about here, and which not and why.
pub(crate) fn available(
    kinds: &[Kind],
    links: &Result<(), String>,
    disks: &Result<(), String>,
    releases: &Result<(), String>,
) -> (Vec<Kind>, Vec<(Kind, String)>) {
    use super::fault::Need;
    let trace = limits::can_trace();
    let group = ControlGroup::memory("probe", 1 << 20).map(drop);
    let mut left_out = Vec::new();
    let mut here = Vec::new();
    for kind in kinds {
        let permitted = match kind.need() {
            Need::Nothing => &Ok(()),
            Need::Links => links,
            Need::Disk => disks,
            Need::Trace => &trace,
            Need::Group => &group,
            Need::Releases => releases,
        };
        match permitted {
            Ok(()) => here.push(*kind),
            Err(refusal) => left_out.push((*kind, refusal.clone())),
        }
    }
    (here, left_out)
}

/// Whether a disk can be made for each node.
pub(crate) fn disks_permitted(inside: bool, dir: &std::path::Path) -> Result<(), String> {
    if !inside {
        return Err("cannot create a mount namespace".to_owned());
    }
    let probe = dir.join("probe");
    std::fs::create_dir(&probe).map_err(|error| error.to_string())?;
    limits::mount(&probe, 1)?;
    confine::run("umount", &[&probe.display().to_string()])?;
    std::fs::remove_dir(&probe).map_err(|error| error.to_string())
}
