//! Three sites, each with one ZooKeeper server: distances, silent servers, abandoned sessions and the loss of a site.

use bequest_recovery::path;
use rand::Rng;

use crate::checkers::fault_coverage::Blow;
use crate::environment::network::Block;
use crate::environment::process::Process;
use crate::environment::rng::Roll;
use crate::environment::world::{Happening, Pid, World};
use crate::environment::zookeeper::{Silence, SESSION_TIMEOUT};
use crate::faults::crash::Death;
use crate::faults::inject::{self, Aim};
use crate::faults::mix::{Fault, Micros, MILLI, SECOND};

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
        (self.keepers.leader, self.keepers.distances) = (site, (1..=self.mix.nodes).map(distance).collect());
    }

    /// A connection goes silent, and its client soon abandons the session for a new one.
    pub fn silence_session(&mut self, roll: &mut Roll, pid: Pid) {
        let Some(client) = self.keeper(pid).filter(|client| client.connection.is_some()) else { return };
        client.abandons_session = true;
        let silence = if roll.random_bool(0.3) { Silence::Answers } else { Silence::Both };
        self.mute(pid, silence, roll.random_range(MILLI..200 * MILLI));
    }

    /// Inflicts a silent server, a silent ZooKeeper leader or the loss of a site, if a majority of the servers stays.
    pub fn trouble_site(&mut self, roll: &mut Roll, fault: Fault, aim: &Aim) {
        if self.keepers.down || !self.troubles.servers.is_empty() {
            return;
        }
        let site = match fault {
            Fault::SilentServer => aim.server,
            Fault::SilentLeader => self.keepers.leader,
            _ => self.site_of(aim.from),
        };
        self.struck_all(Blow::Drawn(fault));
        self.silence_server(roll, site, aim.spell);
        if fault == Fault::SiteLoss {
            self.unplug_nodes(roll, site, aim.spell);
        }
    }

    fn silence_server(&mut self, roll: &mut Roll, server: usize, spell: Micros) {
        self.troubles.servers.insert(server);
        self.keepers.lagging.insert(server);
        self.after(spell, Happening::End(inject::Fault::Server(server)));
        if server != self.keepers.leader {
            let is_hit = |process: &&Process| process.keeper.connection.is_some_and(|to| to.server == server);
            let hit: Vec<Pid> = self.processes.values().filter(is_hit).map(|process| process.pid).collect();
            return hit.into_iter().for_each(|pid| self.silence_session(roll, pid));
        }
        // The other servers wait for their leader, then close all connections and elect one of them.
        self.counts.one("zookeeper's leader silent");
        let (noticed, elected) = (roll.random_range(300 * MILLI..600 * MILLI), roll.random_range(600 * MILLI..SECOND));
        self.pids().into_iter().for_each(|pid| self.mute(pid, Silence::Both, noticed));
        self.keepers.down = true;
        self.zoo.begin_epoch();
        self.after(elected, Happening::End(inject::Fault::Election));
        self.place_zookeeper_leader((server + roll.random_range(1..self.zoo.servers())) % self.zoo.servers());
    }

    /// The site's nodes reach nobody. Half of the time they have lost power too.
    fn unplug_nodes(&mut self, roll: &mut Roll, site: usize, spell: Micros) {
        let (inside, outside): (Vec<u64>, Vec<u64>) =
            (1..=self.mix.nodes).partition(|node| self.site_of(*node) == site);
        for &node in &inside {
            self.keepers.isolated.insert(node);
            self.after(spell, Happening::End(inject::Fault::Isolate(node)));
            for (from, to) in outside.iter().flat_map(|&other| [(node, other), (other, node)]) {
                self.block(from, to, Block::Silent);
                self.after(spell, Happening::End(inject::Fault::Block(from, to)));
            }
        }
        let has_power = roll.random_bool(0.5);
        for pid in self.pids() {
            match (inside.contains(&self.processes[&pid].place.node), has_power) {
                (true, true) => self.mute(pid, Silence::Both, SESSION_TIMEOUT * 2 / 5),
                (true, false) => self.kill(pid, Death::Power),
                (false, _) => {}
            }
        }
    }

    /// After the last fault, every group's leadership must reach a member that is nearest to ZooKeeper, and stay there.
    pub fn must_settle(&mut self) {
        let is_placed = |world: &mut Self| {
            let distance = |pid: &Pid| world.keepers.distances[&world.processes[pid].place.node];
            let nearest = world.processes.keys().map(distance).min();
            (0..world.groups.len()).all(|group| {
                let term = world.groups[group].mirror.ballot.0.term;
                world.leaders(group).iter().any(|(pid, its)| *its == term && Some(distance(pid)) == nearest)
            })
        };
        // The faults' late requests and silent connections may still depose a leader.
        self.run(u64::MAX, self.now + 3 * SECOND, |_| false);
        let grace = if self.counts.get("snapshot failed in the machine") > 1 { GRACE } else { 0 };
        let until = self.now + grace + SETTLES_WITHIN;
        let is_placed = !self.mix.lead_near_zookeeper || self.run(u64::MAX, until, is_placed);
        assert!(is_placed, "leadership stays far from zookeeper: {}", self.situation());
        let settled = self.terms();
        self.run(u64::MAX, self.now + STAYS_FOR, |_| false);
        assert_eq!(self.terms(), settled, "leadership flaps: {}", self.situation());
        self.must_own_live_znodes();
    }

    /// No abandoned session may have taken a running node's `live` znode with it.
    pub fn must_own_live_znodes(&self) {
        for process in self.processes.values() {
            let owner = self.zoo.head().get(&path::live(process.place.node)).and_then(|live| live.owner);
            assert_eq!(owner, process.keeper.session, "I8: the session of {:?} has no live znode", process.pid);
        }
    }
}
