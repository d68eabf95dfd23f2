//! Counts how often each kind of fault hits each protocol step, so that a suite can require every combination.

use std::fmt;

use crate::checkers::protocol_steps::Step;
use crate::environment::world::{Pid, World};
use crate::faults::mix::Fault;

/// A kind of fault, as it is counted: one of the weighted faults, or one that hits a single message, request or effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FaultHit {
    Drawn(Fault),
    MessageDropped,
    MessageTwice,
    MessageLate,
    /// A copy of a message arrives much later, at whichever process has the address by then.
    MessageFromThePast,
    /// The client times a request out early, although ZooKeeper may still serve it.
    GivenUp,
    /// A process is killed between two effects of one step.
    BetweenEffects,
    /// A state machine fails to provide a view for a snapshot.
    NoView,
    /// ZooKeeper is rolled back.
    RolledBack,
}

const OTHERS: [FaultHit; 8] = [
    FaultHit::MessageDropped,
    FaultHit::MessageTwice,
    FaultHit::MessageLate,
    FaultHit::MessageFromThePast,
    FaultHit::GivenUp,
    FaultHit::BetweenEffects,
    FaultHit::NoView,
    FaultHit::RolledBack,
];
const ROWS: usize = Fault::ALL.len() + OTHERS.len();
const STEPS: usize = Step::ALL.len();

impl FaultHit {
    pub fn all() -> impl Iterator<Item = Self> {
        Fault::ALL.into_iter().map(Self::Drawn).chain(OTHERS)
    }

    /// Its name in replay scripts.
    pub fn word(self) -> &'static str {
        match self {
            Self::Drawn(fault) => fault.word(),
            Self::MessageDropped => "dropped",
            Self::MessageTwice => "duplicated",
            Self::MessageLate => "reordered",
            Self::MessageFromThePast => "stale",
            Self::GivenUp => "given-up",
            Self::BetweenEffects => "killed",
            Self::NoView => "snapshot-fails",
            Self::RolledBack => "roll-back",
        }
    }

    fn row(self) -> usize {
        match self {
            Self::Drawn(fault) => fault as usize,
            other => {
                Fault::ALL.len() + OTHERS.iter().position(|fault_hit| *fault_hit == other).expect("all are listed")
            }
        }
    }

    /// Why this fault cannot hit `step`, or `None` if it can.
    pub fn never(self, step: Step) -> Option<&'static str> {
        use Step::*;
        match (self, step) {
            (Self::Drawn(Fault::HandOver), Leading | Snapshotting | Trimming) => None,
            (Self::Drawn(Fault::HandOver), _) => Some("only a leader hands over"),
            (Self::NoView, Snapshotting) => None,
            (Self::NoView, _) => Some("only a leader that snapshots asks for a view"),
            _ => None,
        }
    }
}

impl fmt::Display for FaultHit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Drawn(fault) => fault.name(),
            Self::MessageDropped => "message dropped",
            Self::MessageTwice => "message doubled",
            Self::MessageLate => "message overtaken",
            Self::MessageFromThePast => "message from the past",
            Self::GivenUp => "request given up early",
            Self::BetweenEffects => "killed between two effects",
            Self::NoView => "snapshot fails",
            Self::RolledBack => "zookeeper goes back",
        })
    }
}

/// The hits, by kind of fault and protocol step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultCoverage {
    // The faults of each kind, and the replicas that they hit in each step.
    total: [u64; ROWS],
    cells: [[u64; STEPS]; ROWS],
}

impl Default for FaultCoverage {
    fn default() -> Self {
        Self { total: [0; ROWS], cells: [[0; STEPS]; ROWS] }
    }
}

impl FaultCoverage {
    pub fn merge(&mut self, other: &Self) {
        let pairs = self.total.iter_mut().zip(&other.total);
        pairs.for_each(|(sum, count)| *sum += count);
        let pairs = self.cells.iter_mut().flatten().zip(other.cells.iter().flatten());
        pairs.for_each(|(sum, count)| *sum += count);
    }

    /// The total number of faults.
    pub fn sum(&self) -> u64 {
        self.total.iter().sum()
    }

    /// The possible combinations of fault and step that never occurred.
    pub fn missing(&self) -> Vec<String> {
        // Only a few runs have a rollback, once each. The test in `faults/rollback.rs` checks that coverage itself.
        let drawn = FaultHit::all().filter(|fault_hit| *fault_hit != FaultHit::RolledBack);
        let missing =
            drawn.flat_map(|fault_hit| self.missed_steps(fault_hit).into_iter().map(move |step| (fault_hit, step)));
        missing.map(|(fault_hit, step)| format!("{fault_hit} in {step}")).collect()
    }

    /// The steps that this fault can hit and never did.
    pub fn missed_steps(&self, fault_hit: FaultHit) -> Vec<Step> {
        let never = |step: &Step| self.cells[fault_hit.row()][*step as usize] == 0 && fault_hit.never(*step).is_none();
        Step::ALL.into_iter().filter(never).collect()
    }

    /// The combinations that occurred although [`FaultHit::never`] rules them out.
    pub fn impossible(&self) -> Vec<String> {
        let cells = FaultHit::all().flat_map(|fault_hit| Step::ALL.map(|step| (fault_hit, step)));
        cells
            .filter(|(fault_hit, step)| {
                self.cells[fault_hit.row()][*step as usize] > 0 && fault_hit.never(*step).is_some()
            })
            .map(|(fault_hit, step)| format!("{fault_hit} in {step}"))
            .collect()
    }
}

impl fmt::Display for FaultCoverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<27}{:>9}", "", "all")?;
        Step::ALL.iter().try_for_each(|step| write!(f, " {step:>9}"))?;
        writeln!(f)?;
        for fault_hit in FaultHit::all() {
            write!(f, "{fault_hit:<27}{:>9}", self.total[fault_hit.row()])?;
            for step in Step::ALL {
                match (self.cells[fault_hit.row()][step as usize], fault_hit.never(step)) {
                    (0, Some(_)) => write!(f, " {:>9}", "-")?,
                    (count, _) => write!(f, " {count:>9}")?,
                }
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

impl World {
    /// Counts a fault that hits one process.
    pub fn record_hit(&mut self, fault_hit: FaultHit, pid: Pid) {
        self.record_hits(fault_hit, &[pid]);
    }

    /// Counts a fault that hits one replica.
    pub fn record_hit_in_step(&mut self, fault_hit: FaultHit, step: Step) {
        self.counts.fault_hits.total[fault_hit.row()] += 1;
        self.counts.fault_hits.cells[fault_hit.row()][step as usize] += 1;
    }

    /// Counts one fault that hits several processes.
    pub fn record_hits(&mut self, fault_hit: FaultHit, pids: &[Pid]) {
        self.counts.fault_hits.total[fault_hit.row()] += 1;
        for pid in pids {
            for step in self.steps_of(*pid) {
                self.counts.fault_hits.cells[fault_hit.row()][step as usize] += 1;
            }
        }
    }

    /// Counts one fault that hits every process.
    pub fn record_hit_on_all(&mut self, fault_hit: FaultHit) {
        let pids = self.pids();
        self.record_hits(fault_hit, &pids);
    }
}
