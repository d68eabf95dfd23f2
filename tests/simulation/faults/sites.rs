//! Three sites, each with one ZooKeeper server: distances, silent servers, abandoned sessions and the loss of a site.

use bequest_recovery::path;
use rand::RngExt;

use crate::checkers::fault_coverage::FaultHit;
use crate::environment::network::Block;
use crate::environment::process::Process;
use crate::environment::rng::SimRng;
use crate::environment::world::{Pid, SimEvent, World};
use crate::environment::zookeeper::{SESSION_TIMEOUT, Silence};
use crate::faults::crash::Termination;
use crate::faults::inject::{FaultTarget, LastingFault};
use crate::faults::mix::{Fault, MILLI, Micros, SECOND};

/// Longer than the back-off that the transfers of one run can build up.
const SETTLES_WITHIN: Micros = 120 * SECOND;
/// A leader that yields because its snapshots keep failing does not ask for the leadership for this long.
const GRACE: Micros = 300 * SECOND;
/// Longer than placement needs to decide, and than a late request and its session last.
const STAYS_FOR: Micros = 5 * SECOND;

impl World {
    /// Sites are numbered like their servers.
    fn site_of(&self, node: u64) -> usize {
        (node - 1) as usize % self.zoo.servers()
    }

    /// A transaction takes one round trip from this site, and two from the others.
    pub fn place_zookeeper_leader(&mut self, site: usize) {
        let distance = |node| (node, self.mix.site_distance * if self.site_of(node) == site { 1 } else { 2 });
        (self.ensemble.leader, self.ensemble.distances) = (site, (1..=self.mix.nodes).map(distance).collect());
    }

    /// A connection goes silent, and its client soon abandons the session for a new one.
    pub fn silence_session(&mut self, rng: &mut SimRng, pid: Pid) {
        let Some(client) = self.zk_client(pid).filter(|client| client.connection.is_some()) else { return };
        client.abandons_session = true;
        let silence = if rng.random_bool(0.3) { Silence::Answers } else { Silence::Both };
        self.mute(pid, silence, rng.random_range(MILLI..200 * MILLI));
    }

    /// Injects a silent server, a silent ZooKeeper leader or the loss of a site, if a majority of the servers stays.
    pub fn inject_site_fault(&mut self, rng: &mut SimRng, fault: Fault, target: &FaultTarget) {
        if self.ensemble.down || !self.infrastructure.servers.is_empty() {
            return;
        }
        let site = match fault {
            Fault::SilentServer => target.server,
            Fault::SilentLeader => self.ensemble.leader,
            _ => self.site_of(target.from),
        };
        self.record_hit_on_all(FaultHit::Drawn(fault));
        self.silence_server(rng, site, target.fault_duration);
        if fault == Fault::SiteLoss {
            self.unplug_nodes(rng, site, target.fault_duration);
        }
    }

    fn silence_server(&mut self, rng: &mut SimRng, server: usize, fault_duration: Micros) {
        self.infrastructure.servers.insert(server);
        self.ensemble.lagging.insert(server);
        self.after(fault_duration, SimEvent::End(LastingFault::Server(server)));
        if server != self.ensemble.leader {
            let is_hit = |process: &&Process| process.zk_client.connection.is_some_and(|to| to.server == server);
            let hit: Vec<Pid> = self.processes.values().filter(is_hit).map(|process| process.pid).collect();
            return hit.into_iter().for_each(|pid| self.silence_session(rng, pid));
        }
        // The other servers wait for their leader, then close all connections and elect one of them.
        self.counts.one("zookeeper's leader silent");
        let (noticed, elected) = (rng.random_range(300 * MILLI..600 * MILLI), rng.random_range(600 * MILLI..SECOND));
        self.pids().into_iter().for_each(|pid| self.mute(pid, Silence::Both, noticed));
        self.ensemble.down = true;
        self.zoo.begin_epoch();
        self.after(elected, SimEvent::End(LastingFault::Election));
        self.place_zookeeper_leader((server + rng.random_range(1..self.zoo.servers())) % self.zoo.servers());
    }

    /// The site's nodes reach nobody. Half of the time they have lost power too.
    fn unplug_nodes(&mut self, rng: &mut SimRng, site: usize, fault_duration: Micros) {
        let (inside, outside): (Vec<u64>, Vec<u64>) =
            (1..=self.mix.nodes).partition(|node| self.site_of(*node) == site);
        for &node in &inside {
            self.ensemble.isolated.insert(node);
            self.after(fault_duration, SimEvent::End(LastingFault::Isolate(node)));
            for (from, to) in outside.iter().flat_map(|&other| [(node, other), (other, node)]) {
                self.block(from, to, Block::Silent);
                self.after(fault_duration, SimEvent::End(LastingFault::Block(from, to)));
            }
        }
        let has_power = rng.random_bool(0.5);
        for pid in self.pids() {
            match (inside.contains(&self.processes[&pid].place.node), has_power) {
                (true, true) => self.mute(pid, Silence::Both, SESSION_TIMEOUT * 2 / 5),
                (true, false) => self.kill(pid, Termination::Power),
                (false, _) => {}
            }
        }
    }

    /// After the last fault, every group's leadership must reach a member that is nearest to ZooKeeper among those
    /// with the highest priority, and stay there.
    pub fn must_settle(&mut self) {
        let is_placed = |world: &mut Self| {
            (0..world.groups.len()).all(|group| {
                let ballot = &world.groups[group].mirror.ballot.0;
                let rank = |pid: &Pid| {
                    let node = world.processes[pid].place.node;
                    (std::cmp::Reverse(ballot.priority(node)), world.ensemble.distances[&node])
                };
                let best = world.processes.keys().map(rank).min();
                world.leaders(group).iter().any(|(pid, term)| *term == ballot.term && Some(rank(pid)) == best)
            })
        };
        // The faults' late requests and silent connections may still depose a leader.
        self.run(u64::MAX, self.now + 3 * SECOND, |_| false);
        let grace = if self.counts.get("snapshot failed in the machine") > 1 { GRACE } else { 0 };
        let until = self.now + grace + SETTLES_WITHIN;
        let is_placed = !self.mix.lead_near_zookeeper || self.run(u64::MAX, until, is_placed);
        assert!(is_placed, "leadership stays far from zookeeper: {}", self.describe());
        let settled = self.terms();
        self.run(u64::MAX, self.now + STAYS_FOR, |_| false);
        assert_eq!(self.terms(), settled, "leadership flaps: {}", self.describe());
        self.must_own_live_znodes();
    }

    /// No abandoned session may have taken a running node's `live` znode with it.
    pub fn must_own_live_znodes(&self) {
        for process in self.processes.values() {
            let owner = self.zoo.head().get(&path::live(process.place.node)).and_then(|live| live.owner);
            assert_eq!(owner, process.zk_client.session, "I8: the session of {:?} has no live znode", process.pid);
        }
    }
}
