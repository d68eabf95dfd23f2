//! Seeded runs of the decision: against a model of a group behind a lossy network, and against arbitrary reports.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::gateway::poll::{INTERVAL, TIMEOUT};

/// Times are in ms, and the event begins at 0.
const START: i64 = -500;
const END: i64 = 12_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Nothing,
    Transfer,
    LeaderShutsDown,
    ZooKeeperOutage,
    FailoverAfterOutage,
    GatewayCutOff,
    /// It still answers its clients, but no poll in time.
    LeaderOverloaded,
    LeaderFrozen,
    LeaderLosesZooKeeper,
    LeadersDiskHangs,
    FollowerFrozen,
    Partition,
    PathToLeaderCut,
}

/// Node 0 leads in term 1. Node 1 is the follower that an event concerns, or that takes over.
#[derive(Debug)]
struct World {
    event: Event,
    nodes: usize,
    /// The chance that a response is lost, and retransmitted.
    loss: f64,
    round_trips: Vec<i64>,
    /// How much later than the others each node notices a change.
    lateness: Vec<i64>,
}

impl World {
    /// What a node would answer now. `None` if no packet gets through.
    fn answer(&self, node: usize, now: i64) -> Option<Report> {
        let late = self.lateness[node];
        let mut check = Check::Passes;
        let mut status = Status { id: node as u64, term: 1, leads: node == 0, serves: true, ..Status::default() };
        let succeed = |status: &mut Status, at: i64, took_over: bool| {
            if now >= at {
                status.term = 2;
                status.leads = node == 1;
                status.took_over = took_over && node == 1;
            }
        };
        match (self.event, node) {
            _ if now < 0 => {}
            (Event::Transfer, 0) => {
                status.leads = false;
                status.serves = false;
                if now >= 20 + late {
                    status.term = 2;
                    status.serves = true;
                }
            }
            (Event::Transfer, _) => succeed(&mut status, 20, false),
            (Event::LeaderShutsDown, 0) => {
                return (now < 10_000).then_some(Report { check: Check::ShuttingDown, status: None });
            }
            (Event::LeaderShutsDown, _) => {
                succeed(&mut status, 250, false);
                if now >= 300 {
                    status.lost.push(0);
                }
            }
            (Event::ZooKeeperOutage | Event::FailoverAfterOutage, _) => {
                if (2400 + late..5000 + late).contains(&now) {
                    status.serves = false;
                    status.lacks_zookeeper = true;
                } else if self.event == Event::FailoverAfterOutage {
                    succeed(&mut status, 5000 + late, true);
                }
            }
            (Event::GatewayCutOff, _) if now < 8000 + late => return None,
            (Event::LeaderOverloaded, 0) if now < 8000 => return None,
            (Event::LeaderFrozen | Event::PathToLeaderCut, 0) | (Event::FollowerFrozen, 1) => return None,
            (Event::LeaderLosesZooKeeper, 0) => {
                status.serves = now < 130;
                status.lacks_zookeeper = now >= 2400;
            }
            (Event::LeaderFrozen | Event::LeaderLosesZooKeeper, _) => succeed(&mut status, 130, true),
            (Event::LeadersDiskHangs, 0) => {
                status.leads = false;
                status.serves = false;
                status.has_own_fault = true;
            }
            (Event::LeadersDiskHangs, _) => succeed(&mut status, 20, false),
            (Event::FollowerFrozen | Event::Partition, 0) if now >= 2000 => status.lost.push(1),
            (Event::Partition, 1) => {
                status.serves = now < 400;
                if now >= 300 {
                    status.lost.push(0);
                }
                check = if now < 900 { Check::Passes } else { Check::Fails };
            }
            _ => {}
        }
        Some(Report { check, status: Some(status) })
    }

    /// The node whose clients are not served, and by when they must be moved if no packet is lost.
    fn victim(&self) -> Option<(usize, i64)> {
        match self.event {
            Event::LeaderFrozen | Event::LeaderLosesZooKeeper => Some((0, 250)),
            Event::LeadersDiskHangs => Some((0, 100)),
            Event::FollowerFrozen => Some((1, 2100)),
            Event::Partition => Some((1, 1000)),
            Event::PathToLeaderCut => Some((0, 5000)),
            _ => None,
        }
    }

    /// Every poll, in the order in which they end.
    fn polls(&self, random: &mut StdRng) -> Vec<(i64, usize, Option<Report>)> {
        let interval = INTERVAL.as_millis() as i64;
        let timeout = TIMEOUT.as_millis() as i64;
        let mut polls = Vec::new();
        for node in 0..self.nodes {
            let mut now = START + random.random_range(0..interval);
            while now < END {
                let mut took = self.round_trips[node];
                let mut back_off = 200;
                while random.random_bool(self.loss) {
                    took += back_off;
                    back_off *= 2;
                }
                let answer = if took < timeout { self.answer(node, now) } else { None };
                let took = if answer.is_some() { took } else { timeout };
                polls.push((now + took, node, answer));
                now += took.max(interval);
            }
        }
        polls.retain(|poll| poll.0 < END);
        polls.sort_by_key(|poll| poll.0);
        polls
    }
}

#[test]
fn only_a_node_that_fails_its_clients_loses_them_and_soon() {
    use Event::*;
    let harmless =
        [Nothing, Transfer, LeaderShutsDown, ZooKeeperOutage, FailoverAfterOutage, GatewayCutOff, LeaderOverloaded];
    let faults = [LeaderFrozen, LeaderLosesZooKeeper, LeadersDiskHangs, FollowerFrozen, Partition, PathToLeaderCut];
    for (seed, event) in harmless.into_iter().chain(faults).cycle().take(1200).enumerate() {
        let random = &mut StdRng::seed_from_u64(seed as u64);
        let nodes = random.random_range(2..=3);
        // A leader that is replaced while its packets are lost cannot be told from a dead one.
        let is_clean = random.random() || event == FailoverAfterOutage;
        let (loss, round_trip_max) = if is_clean { (0.0, 10) } else { (0.05, 150) };
        let mut draw = |max| Vec::from_iter((0..nodes).map(|_| random.random_range(0..max)));
        let world = World { event, nodes, loss, round_trips: draw(round_trip_max), lateness: draw(1500) };
        let mut seen = Observations::new(nodes);
        let mut closed_at = None;
        let mut has_notice = false;
        for (now, node, report) in world.polls(random) {
            if report.as_ref().is_some_and(|report| report.check == Check::ShuttingDown) {
                has_notice = true;
            }
            seen.record(node, report);
            if event == LeaderOverloaded && now % 2000 < 1000 {
                seen.record_traffic(0);
            }
            for (node, reason) in decide(&seen).closed {
                let is_victim = now >= 0 && world.victim().is_some_and(|(victim, _)| victim == node);
                // A node that has left the group while its notice is being retransmitted looks dead too.
                let left_unheard = event == LeaderShutsDown && node == 0 && now >= 300 && !has_notice;
                assert!(is_victim || left_unheard, "seed={seed} now={now} closed={node} {reason:?} {world:?}");
                closed_at.get_or_insert(now);
            }
        }
        if !is_clean {
            continue;
        }
        if let Some((_, deadline)) = world.victim() {
            assert!(closed_at.is_some_and(|at| at <= deadline), "seed={seed} closed_at={closed_at:?} {world:?}");
        }
        let (best, _) = decide(&seen).routes[0];
        let status = world.answer(best, END).and_then(|report| report.status);
        assert!(status.is_some_and(|it| it.serves && (it.leads || event == PathToLeaderCut)), "seed={seed} {world:?}");
    }
}

fn random_subset(nodes: usize, random: &mut StdRng) -> Vec<u64> {
    let mut ids = Vec::new();
    for id in 0..nodes as u64 {
        if random.random() {
            ids.push(id);
        }
    }
    ids
}

fn arbitrary(node: usize, nodes: usize, random: &mut StdRng) -> Option<Report> {
    let status = Status {
        id: node as u64,
        term: random.random_range(0..4),
        leads: random.random(),
        serves: random.random_bool(0.7),
        took_over: random.random(),
        has_own_fault: random.random_bool(0.1),
        lacks_zookeeper: random.random_bool(0.1),
        lost: random_subset(nodes, random),
        ..Status::default()
    };
    let check = [Check::Fails, Check::ShuttingDown].get(random.random_range(0..8)).copied().unwrap_or(Check::Passes);
    random.random_bool(0.9).then(|| Report { check, status: random.random_bool(0.9).then_some(status) })
}

#[test]
fn whatever_nodes_say_one_is_left_and_none_is_closed_on_its_own_word_or_anothers_alone() {
    let mut reasons = Vec::new();
    for seed in 0..300 {
        let random = &mut StdRng::seed_from_u64(seed);
        let nodes = random.random_range(1..=4);
        let mut seen = Observations::new(nodes);
        let mut last = vec![None; nodes];
        let mut node = 0;
        let stickiness = [0.0, 0.8, 0.998][random.random_range(0..3)];
        for _ in 0..500 {
            node = if random.random_bool(stickiness) { node } else { random.random_range(0..nodes) };
            last[node] = arbitrary(node, nodes, random);
            seen.record(node, last[node].clone());
            let Decision { routes, closed } = decide(&seen);
            assert!(!routes.is_empty() && routes.len() + closed.len() == nodes, "seed={seed}");
            let passes = |at: usize| last[at].as_ref().filter(|report| report.check == Check::Passes);
            let serves = |at| passes(at).is_some_and(|report| report.status.as_ref().is_none_or(|it| it.serves));
            for (at, reason) in closed {
                assert!(at != node || !serves(at), "seed={seed}: it has just said that it serves: {reason:?}");
                let vouches =
                    |other| if reason == Reason::LongSilence { passes(other).is_some() } else { serves(other) };
                assert!((0..nodes).any(|other| other != at && vouches(other)), "seed={seed}: {reason:?}");
                if !reasons.contains(&reason) {
                    reasons.push(reason);
                }
            }
        }
    }
    assert_eq!(reasons.len(), 6, "not every reason was reached: {reasons:?}");
}
