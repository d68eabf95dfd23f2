//! Shrinks a failing run by delta debugging over its injected faults.
//!
//! The run is repeated with fewer allowed faults (Zeller's ddmin, on complements) and with a shorter duration, for as
//! long as it fails in the same way. Any fault that a failing run did not reach is dropped at once.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::checkers::coverage::Counts;
use crate::environment::world::World;
use crate::faults::decisions::{Allowed, InjectedFault};
use crate::faults::mix::{Micros, Mix};
use crate::panic_message;

/// The parameters that determine a run.
#[derive(Clone, Debug)]
pub struct Trial {
    pub seed: u64,
    pub mix: &'static Mix,
    /// The faults end after this many steps of the cores.
    pub steps: u64,
    /// The faults end at this time, unless `steps` is reached first.
    pub until: Micros,
    pub allowed: Allowed,
}

/// The result of a run.
#[derive(Debug)]
pub struct RunResult {
    /// The message of the failure, if there was one.
    pub failure: Option<String>,
    /// When the faults ended, or the run if it failed earlier.
    pub faults_end: Micros,
    pub injected: Vec<InjectedFault>,
    pub counts: Counts,
    pub hash: u64,
    /// The last lines of the trace, if it was kept.
    pub lines: Vec<String>,
}

/// A failing run from which the search could remove no further fault.
#[derive(Debug)]
pub struct Shrunk {
    /// Allows only the faults that the run injects.
    pub trial: Trial,
    pub run_result: RunResult,
    /// The number of faults before shrinking.
    pub from: usize,
    /// The number of runs that the search took.
    pub runs: u64,
    /// The search finished within its limit of runs.
    pub minimal: bool,
}

impl Trial {
    pub fn run(&self, keep_trace: bool) -> RunResult {
        let mut world = World::new(self.seed, self.mix, keep_trace);
        world.decisions.allowed = self.allowed.clone();
        let result = catch_unwind(AssertUnwindSafe(|| world.run_to_end(self.steps, self.until)));
        RunResult {
            failure: result.err().map(|payload| panic_message(&*payload)),
            faults_end: world.healed_at.unwrap_or(world.now),
            injected: world.decisions.injected,
            counts: world.counts,
            hash: world.trace.hash(),
            lines: world.trace.lines().map(str::to_owned).collect(),
        }
    }
}

/// Classifies a failure by the first two clauses of its message, without numbers, hashes, or anything in quotes or
/// braces. The names of invariants and nodes stay, such as I1 and n2. The length of a list of numbers does not.
pub fn class(failure: &str) -> String {
    const NAME_MAX: usize = 3;
    let line = failure.lines().next().unwrap_or_default();
    let line = line.strip_prefix("assertion `left == right` failed: ").unwrap_or(line);
    let line = &line[..line.find(['{', '"', '=']).unwrap_or(line.len())];
    let mut text = String::new();
    for part in line.split_inclusive(|symbol: char| !symbol.is_ascii_alphanumeric()) {
        let end = part.find(|symbol: char| !symbol.is_ascii_alphanumeric()).unwrap_or(part.len());
        let (word, rest) = part.split_at(end);
        let name = word.len() <= NAME_MAX && !word.starts_with(|symbol: char| symbol.is_ascii_digit());
        let value = !name && word.contains(|symbol: char| symbol.is_ascii_digit());
        text.push_str(if value { "#" } else { word });
        text.push_str(rest);
    }
    while text.contains("#, #") {
        text = text.replace("#, #", "#");
    }
    let clauses: Vec<&str> = text.split(": ").take(2).collect();
    clauses.join(": ").trim().to_owned()
}

/// Shrinks a failing run, in at most `runs_max` runs. Returns `None` if it does not fail.
///
/// The run's length is converted from steps to time, because with fewer faults the cores take more steps before the
/// remaining ones are due.
pub fn shrink(trial: &Trial, runs_max: u64, play: impl FnMut(&Trial) -> RunResult) -> Option<Shrunk> {
    let mut search = Search { play, runs: 0, runs_max };
    let run_result = search.run(trial)?;
    let from = run_result.injected.len();
    let class = class(run_result.failure.as_ref()?);
    let mut best = Best { trial: Trial { steps: u64::MAX, ..trial.clone() }, run_result, class };
    best.settle();
    let until = best.trial.until;
    let all = best.trial.allowed.clone();
    if !search.fails(&mut best, all, until) {
        return None;
    }
    search.drop_kinds(&mut best, until);
    search.drop_parts(&mut best, until);
    search.shorten(&mut best);
    let until = best.trial.until;
    let minimal = search.drop_parts(&mut best, until);
    Some(Shrunk { trial: best.trial, run_result: best.run_result, from, runs: search.runs, minimal })
}

/// The smallest failing run so far.
struct Best {
    trial: Trial,
    run_result: RunResult,
    class: String,
}

impl Best {
    /// Restricts the trial to the faults that it injected, and to the time that it took.
    fn settle(&mut self) {
        self.trial.allowed = only(&self.run_result.injected);
        self.trial.until = self.run_result.faults_end;
    }
}

fn only<'a>(injected: impl IntoIterator<Item = &'a InjectedFault>) -> Allowed {
    Allowed::Only(injected.into_iter().map(|injected| injected.name.to_string()).collect())
}

struct Search<P> {
    play: P,
    runs: u64,
    runs_max: u64,
}

impl<P: FnMut(&Trial) -> RunResult> Search<P> {
    /// Returns `None` once the limit of runs is reached.
    fn run(&mut self, trial: &Trial) -> Option<RunResult> {
        (self.runs < self.runs_max).then(|| {
            self.runs += 1;
            (self.play)(trial)
        })
    }

    /// Whether the run fails in the same way with only these faults. If so, it becomes the best one.
    fn fails(&mut self, best: &mut Best, allowed: Allowed, until: Micros) -> bool {
        let trial = Trial { allowed, until, ..best.trial.clone() };
        let run_result = self
            .run(&trial)
            .filter(|run_result| run_result.failure.as_deref().map(class).as_ref() == Some(&best.class));
        let Some(run_result) = run_result else { return false };
        best.trial = trial;
        best.run_result = run_result;
        best.settle();
        true
    }

    /// Tries to remove all faults, and then all faults of each kind. Most faults of a run are irrelevant to its
    /// failure.
    fn drop_kinds(&mut self, best: &mut Best, until: Micros) {
        if self.fails(best, Allowed::Only(BTreeSet::new()), until) {
            return;
        }
        let mut kinds: BTreeMap<&'static str, usize> = BTreeMap::new();
        best.run_result.injected.iter().for_each(|injected| *kinds.entry(injected.name.what).or_default() += 1);
        let mut kinds: Vec<(usize, &'static str)> = kinds.into_iter().map(|(what, count)| (count, what)).collect();
        kinds.sort_unstable_by(|one, other| other.cmp(one));
        for (_, what) in kinds {
            let rest = only(best.run_result.injected.iter().filter(|injected| injected.name.what != what));
            self.fails(best, rest, until);
        }
    }

    /// Tries to remove ever smaller groups of faults. Returns `true` once no single fault can be removed.
    fn drop_parts(&mut self, best: &mut Best, until: Micros) -> bool {
        let mut parts = 2;
        while !best.run_result.injected.is_empty() {
            let count = best.run_result.injected.len();
            let size = count.div_ceil(parts);
            let mut smaller = false;
            for from in (0..count).step_by(size) {
                let (before, after) =
                    (&best.run_result.injected[..from], &best.run_result.injected[(from + size).min(count)..]);
                let rest = only(before.iter().chain(after));
                smaller = self.fails(best, rest, until);
                if smaller {
                    break;
                }
            }
            if self.runs == self.runs_max {
                return false;
            }
            match (smaller, size) {
                (true, _) => parts = (parts - 1).max(2),
                (false, 1) => return true,
                (false, _) => parts = (parts * 2).min(count),
            }
        }
        true
    }

    /// Tries to end the faults earlier.
    fn shorten(&mut self, best: &mut Best) {
        let mut passes = 0;
        // A shorter run may fail where a longer one passes, so bisection finds no minimum. A few attempts are enough.
        for _ in 0..6 {
            let until = passes + (best.trial.until - passes) / 2;
            let allowed = best.trial.allowed.clone();
            if !self.fails(best, allowed, until) {
                passes = until;
            }
        }
    }
}
