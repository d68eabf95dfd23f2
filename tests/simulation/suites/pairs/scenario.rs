//! The fixed scenario: writes, a failover, a transfer, snapshots, trimming and a rebirth, with as few other effects as
//! possible.

use bequest::unstable::replica::status::ReplicaRole;

use crate::environment::forwarding::LONG_TIMEOUT;
use crate::environment::rng::RngStreams;
use crate::environment::world::{Pid, SimEvent, World};
use crate::faults::effects::EffectFault;
use crate::faults::mix::{Delay, FAST_TIMEOUT, MILLI, Machines, Micros, Mix, QUIET, SECOND};

/// All latencies are constant. The WAL is so short that three snapshots are taken, and one of them is collected.
pub const MIX: Mix = Mix {
    name: "pairs",
    clients: 1,
    servers: 1,
    fast_timeout: FAST_TIMEOUT,
    machines: Machines::Durable,
    zookeeper: fixed(MILLI),
    network: fixed(200),
    disk: fixed(500),
    machine: fixed(100),
    downtime: fixed(20 * MILLI),
    wal_bytes: 1 << 20,
    wal_segments: 9,
    log_cache_bytes: 1 << 20,
    ..QUIET
};

// The longest wait for a condition. The back-off between seals doubles up to 30 seconds.
const TIMEOUT: Micros = 120 * SECOND;
// The most writes that a condition may need.
const WRITES: u64 = 300;
// The delay before a client retries a refused write.
const RETRY: Micros = 5 * MILLI;

const fn fixed(delay: Micros) -> Delay {
    Delay { min: delay, max: delay }
}

/// Plays the scenario with these faults, in ascending order. Panics if an invariant breaks or the group does not
/// recover by itself.
pub fn play(effect_faults: impl IntoIterator<Item = EffectFault>, keep_trace: bool, world: &mut Option<World>) {
    let world = world.insert(World::empty(RngStreams::even(), &MIX, keep_trace));
    world.effect_faults.planned = effect_faults.into_iter().collect();
    world.effect_faults.scripted = true;
    for place in world.places() {
        world.after(MILLI, SimEvent::Start(place));
    }
    world.write_until("two writes", |_| true);
    world.write_until("two writes", |_| true);
    // The leader crashes and keeps its disk.
    world.replace_leader(|world, leader| world.kill_now(leader, false));
    world.write_until("two writes", |_| true);
    // The next leader shuts down, once it has a peer to transfer the leadership to.
    world.wait("both follow", |world| world.processes.len() == 2);
    world.replace_leader(|world, leader| world.shut_down(leader));
    world.write_until("snapshots, the oldest of them collected, and a log trimmed", |world| {
        let done = ["snapshot pointer moved", "trimmed segment", "chunk collected", "manifest collected"];
        done.iter().all(|what| world.counts.get(what) > 0)
    });
    // All nodes crash and lose their disks.
    world.replace_leader(|world, _| world.pids().into_iter().for_each(|pid| world.kill_now(pid, true)));
    world.write_until("a write", |_| true);
    world.effect_faults.over = true;
    world.heal();
    world.must_serve();
    world.must_converge();
    assert!(world.counts.get("restore finished") > 0, "nobody restored a snapshot");
}

impl World {
    fn wait(&mut self, what: &str, condition: impl FnMut(&mut Self) -> bool) {
        let until = self.now + TIMEOUT;
        let reached = self.run(u64::MAX, until, condition);
        assert!(reached, "I8: never came: {what}; {}", self.describe());
    }

    /// Calls `remove` on the leader, and waits for a leader of a later term.
    fn replace_leader(&mut self, remove: impl FnOnce(&mut Self, Pid)) {
        self.wait("a leader", |world| world.leader().is_some());
        let Some(leader) = self.leader() else { return };
        let term = self.groups[0].mirror.ballot.0.term;
        remove(self, leader);
        self.wait("another leader", |world| world.leader().is_some() && world.groups[0].mirror.ballot.0.term > term);
    }

    /// Writes through the leader and the follower in turn, until `condition` holds and at least one write is
    /// acknowledged. A write that is refused, or whose outcome is unknown, is followed by a new one.
    fn write_until(&mut self, what: &str, mut condition: impl FnMut(&mut Self) -> bool) {
        let before = self.groups[0].clients.acknowledged;
        let mut next = self.now;
        self.after(1, SimEvent::Moment);
        self.wait(what, |world| {
            if world.groups[0].clients.waiting() > 0 {
                return false;
            }
            if world.groups[0].clients.acknowledged > before && condition(world) {
                return true;
            }
            let writes = world.groups[0].clients.acknowledged - before;
            assert!(writes < WRITES, "I8: {writes} writes did not bring about: {what}; {}", world.describe());
            if world.now >= next
                && let Some(leader) = world.leader()
            {
                next = world.now + RETRY;
                let follower = world
                    .pids()
                    .into_iter()
                    .find(|pid| world.processes[pid].replicas[0].role() == ReplicaRole::Follower);
                match follower.filter(|_| world.groups[0].history.writes.len() % 2 == 1) {
                    Some(follower) => world.forward_write(0, follower, LONG_TIMEOUT),
                    None => world.write(0, leader),
                }
            }
            false
        });
    }
}
