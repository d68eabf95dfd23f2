//! Plans which faults are injected when. The plan depends on a seed, and not on what happens during the run.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::fault::{Fault, Kind};

/// The maximum number of faults in one round.
const FAULTS_MAX: usize = 4;
/// Faults of a round begin within this time, unless they must wait for each other.
const BEGIN_MS: u64 = 4000;
/// The minimum gap between two faults that affect the same part.
const GAP: Duration = Duration::from_millis(300);
/// The range, in seconds, of the one long ZooKeeper outage in a long run.
const LONG_OUTAGE_SECONDS: (u64, u64) = (70, 150);
/// The size of the ensemble, and so the number of faults in one rolling upgrade.
const MEMBERS: usize = 3;
const NODES: usize = 2;

/// Draws rounds of faults from a shuffled deck that holds every kind once, and one complete rolling upgrade.
#[derive(Debug)]
pub(crate) struct Plan {
    random: StdRng,
    kinds: Vec<Kind>,
    deck: Vec<Kind>,
    /// The members that the current rolling upgrade or rollback has not reached.
    upgrade_order: Vec<usize>,
    /// Whether the long ZooKeeper outage is still to come.
    long_outage_pending: bool,
    /// The factor by which start times and durations are shortened.
    scale: f64,
}

impl Plan {
    /// A plan of these kinds for a run of this length.
    pub(crate) fn new(seed: u64, kinds: &[Kind], length: Duration) -> Self {
        // A short run uses short faults, so that it covers many kinds.
        let scale = if length < Duration::from_secs(120) { 0.4 } else { 1.0 };
        let long_outage_pending = length >= Duration::from_secs(600);
        Self {
            random: StdRng::seed_from_u64(seed),
            kinds: kinds.to_vec(),
            deck: Vec::new(),
            upgrade_order: Vec::new(),
            long_outage_pending,
            scale,
        }
    }

    /// Draws the next round, sorted by start time.
    pub(crate) fn round(&mut self) -> Vec<Fault> {
        let count = if self.scale < 1.0 { FAULTS_MAX } else { self.random.random_range(1..=FAULTS_MAX) };
        let mut round: Vec<Fault> = Vec::new();
        for _ in 0..count {
            let Some(kind) = self.next_kind(&round) else { break };
            let mut fault = self.draw(kind);
            // Postpone the fault until it overlaps no other fault that affects the same part.
            while let Some(other) = round.iter().find(|other| collide(&fault, other)) {
                fault.begin = other.end() + GAP;
            }
            round.push(fault);
        }
        round.sort_by_key(|fault| fault.begin);
        round
    }

    /// A round upgrades at most one member, which must rejoin before the next one is stopped.
    fn next_kind(&mut self, round: &[Fault]) -> Option<Kind> {
        if self.deck.is_empty() {
            self.deck = self.kinds.iter().flat_map(|kind| std::iter::repeat_n(*kind, copies(*kind))).collect();
            self.deck.shuffle(&mut self.random);
        }
        let upgrading = round.iter().any(|fault| fault.kind == Kind::MemberUpgrade);
        let position = self.deck.iter().rposition(|kind| !upgrading || *kind != Kind::MemberUpgrade)?;
        Some(self.deck.remove(position))
    }

    fn target(&mut self, kind: Kind) -> usize {
        if kind != Kind::MemberUpgrade {
            let targets = if kind.is_aimed_at_server() { MEMBERS } else { NODES };
            return self.random.random_range(0..targets);
        }
        if self.upgrade_order.is_empty() {
            self.upgrade_order.extend(0..MEMBERS);
            self.upgrade_order.shuffle(&mut self.random);
        }
        self.upgrade_order.remove(0)
    }

    fn draw(&mut self, kind: Kind) -> Fault {
        let (from, to) = kind.length_ms();
        let scaled = |ms: u64| Duration::from_millis((ms as f64 * self.scale) as u64);
        let mut length = scaled(self.random.random_range(from..=to));
        if matches!(kind, Kind::Stop | Kind::StopBoth) {
            length = Duration::from_millis(from);
        }
        if kind == Kind::KeeperDown && self.long_outage_pending {
            self.long_outage_pending = false;
            length = Duration::from_secs(self.random.random_range(LONG_OUTAGE_SECONDS.0..=LONG_OUTAGE_SECONDS.1));
        }
        let begin = scaled(self.random.random_range(0..BEGIN_MS));
        let target = self.target(kind);
        let seed = self.random.random();
        Fault { kind, target, begin, length, seed }
    }
}

/// How often a kind occurs in one deck.
fn copies(kind: Kind) -> usize {
    if kind == Kind::MemberUpgrade { MEMBERS } else { 1 }
}

fn collide(one: &Fault, other: &Fault) -> bool {
    let apart = one.end() + GAP <= other.begin || other.end() + GAP <= one.begin;
    one.parts() & other.parts() != 0 && !apart
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(seed: u64, count: usize) -> Vec<Vec<Fault>> {
        let mut plan = Plan::new(seed, Kind::ALL, Duration::from_secs(900));
        (0..count).map(|_| plan.round()).collect()
    }

    #[test]
    fn a_seed_says_which_faults_come() {
        assert_eq!(rounds(7, 20), rounds(7, 20));
        assert_ne!(rounds(7, 20), rounds(8, 20));
    }

    #[test]
    fn no_two_faults_at_a_time_are_about_the_same_part() {
        for round in rounds(1, 500) {
            for (at, fault) in round.iter().enumerate() {
                assert!(round[..at].iter().all(|other| !collide(fault, other)), "{round:?}");
            }
        }
    }

    #[test]
    fn every_kind_comes_before_any_comes_again_and_several_come_at_a_time() {
        let rounds = rounds(3, 100);
        let first: Vec<Kind> = rounds.iter().flatten().map(|fault| fault.kind).collect();
        let mut kinds = first.clone();
        kinds.sort_unstable();
        kinds.dedup();
        assert_eq!(kinds.len(), Kind::ALL.len());
        let counts = Kind::ALL.iter().map(|kind| first.iter().filter(|other| *other == kind).count() / copies(*kind));
        let fewest = counts.clone().min().unwrap_or(0);
        let most = counts.max().unwrap_or(0);
        assert!(most - fewest <= 1, "fewest={fewest} most={most}");
        let overlaps = |round: &Vec<Fault>| round.windows(2).any(|pair| pair[1].begin < pair[0].end());
        assert!(rounds.iter().filter(|round| overlaps(round)).count() > 30);
    }

    #[test]
    fn each_node_and_each_server_is_struck_about_equally_often() {
        let faults: Vec<Fault> = rounds(1, 20_000).into_iter().flatten().collect();
        let nodes = ["kill node 1", "kill node 2"].as_slice();
        let servers = ["member-kill server 1", "member-kill server 2", "member-kill server 3"].as_slice();
        for names in [nodes, servers] {
            let count = |name: &&str| faults.iter().filter(|fault| fault.describe() == *name).count();
            let counts: Vec<usize> = names.iter().map(count).collect();
            let mean = counts.iter().sum::<usize>() / counts.len();
            assert!(counts.iter().all(|count| count.abs_diff(mean) < mean / 6), "{names:?}: {counts:?}");
        }
    }

    #[test]
    fn rolling_upgrades_take_one_member_per_round_in_every_order() {
        let mut members = Vec::new();
        for round in rounds(1, 2000) {
            let upgrades = round.iter().filter(|fault| fault.kind == Kind::MemberUpgrade);
            assert!(upgrades.clone().count() <= 1, "{round:?}");
            members.extend(upgrades.map(|fault| fault.target));
        }
        let mut orders = members.as_chunks::<MEMBERS>().0.to_vec();
        orders.sort_unstable();
        orders.dedup();
        assert_eq!(orders, [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]]);
    }

    #[test]
    fn zookeeper_is_away_for_minutes_once_in_a_long_run() {
        let long = |fault: &&Fault| fault.length >= Duration::from_secs(60);
        let rounds = rounds(5, 200);
        assert_eq!(rounds.iter().flatten().filter(long).count(), 1);
    }
}
