//! Runs with random faults, one per seed, and the tests that replay one of them.

use std::collections::BTreeSet;

use crate::checkers::coverage::Counts;
use crate::faults::decisions::Allowed;
use crate::faults::mix::{self, SEEDS};
use crate::faults::replay_script;
use crate::faults::shrink::{RunResult, Trial, class};
use crate::suites::nightly;
use crate::{THREADS, failure_message, of_seed, setting};

// A prime, so that it does not fall in step with a list of mixes.
const SAMPLE_INTERVAL: usize = 13;
const SPREAD_SEEDS: u64 = 16;
const SPREAD_STEPS: u64 = 30_000;
const COPY_SEEDS: u64 = 36;
const ENGINE_SEEDS: u64 = 20;
const COPY_STEPS: u64 = 30_000;
// The most failures that are shrunk, each of another class.
const SHRUNK_MAX: usize = 3;

#[test]
fn every_seed_keeps_the_invariants() {
    let seeds = setting("BEQUEST_SEEDS").unwrap_or(SEEDS);
    let first = setting("BEQUEST_FIRST_SEED").unwrap_or(0);
    let (counts, failed) = nightly::run_seeds(first, seeds, THREADS);
    println!("{counts}\n{}\n{}", counts.fault_hits, nightly::totals(&counts));
    for (seed, what) in failed.iter().take(20) {
        println!("{}", failure_message(*seed, what));
    }
    let mut classes = BTreeSet::new();
    let each = failed.iter().filter(|(_, what)| classes.insert(class(what)));
    each.take(SHRUNK_MAX).for_each(|(seed, _)| drop(replay_script::shrink_and_save(&of_seed(*seed))));
    let first = failed.first().map(|(seed, what)| failure_message(*seed, what));
    assert!(first.is_none(), "{} of {seeds} seeds failed; the first: {}", failed.len(), first.unwrap_or_default());
    let missing = counts.missing();
    assert!(seeds < SEEDS || missing.is_empty(), "never reached: {missing:?}");
    let missing = counts.fault_hits.missing();
    assert!(seeds < SEEDS || missing.is_empty(), "faults that never struck in a step: {missing:?}");
    let impossible = counts.fault_hits.impossible();
    assert!(impossible.is_empty(), "faults that cannot strike in a step, and did: {impossible:?}");
}

/// For the quick tier. Its seeds follow those of the test above, so it repeats no run.
#[test]
fn a_sample_of_seeds_keeps_the_invariants() {
    for seed in (SEEDS..2 * SEEDS).step_by(SAMPLE_INTERVAL) {
        if let Some(what) = of_seed(seed).run(false).failure {
            panic!("{}", failure_message(seed, &what));
        }
    }
}

#[test]
fn leaders_spread_after_random_faults() {
    let seeds = 0..setting("BEQUEST_SEEDS").unwrap_or(SPREAD_SEEDS);
    for (seed, mix) in seeds.zip(mix::SPREADS.iter().cycle()) {
        let RunResult { failure, .. } = Trial { mix, steps: SPREAD_STEPS, ..of_seed(seed) }.run(false);
        let name = mix.name;
        assert_eq!(
            failure, None,
            "replay one_seed with BEQUEST_MIX={name} BEQUEST_STEPS={SPREAD_STEPS} BEQUEST_SEED={seed}"
        );
    }
}

/// The run of a seed in which copies outlast the time between faults.
pub fn with_slow_copies(seed: u64) -> Trial {
    Trial { mix: &mix::COPIES[seed as usize % mix::COPIES.len()], steps: COPY_STEPS, ..of_seed(seed) }
}

/// The run of a seed with late copies, and with a state that is durable only after a flush.
pub fn with_an_engine(seed: u64) -> Trial {
    Trial { mix: &mix::ENGINES[seed as usize % mix::ENGINES.len()], steps: COPY_STEPS, ..of_seed(seed) }
}

#[test]
fn slow_copies_delay_no_leader_and_are_not_repeated() {
    let reached = ["restore beside a node with the state, without a leader", "download resumed after a restart"];
    run_copies(with_slow_copies, COPY_SEEDS, &reached);
}

#[test]
fn late_copies_and_lost_batches_keep_the_invariants() {
    run_copies(with_an_engine, ENGINE_SEEDS, &["late copy restored"]);
}

fn run_copies(trial_of: fn(u64) -> Trial, default_seeds: u64, reached: &[&str]) {
    let first = setting("BEQUEST_FIRST_SEED").unwrap_or(0);
    let seeds = setting("BEQUEST_SEEDS").unwrap_or(default_seeds);
    let mut total = Counts::default();
    let mut failed = Vec::new();
    for trial in (first..first + seeds).map(trial_of) {
        let RunResult { failure, counts, .. } = trial.run(false);
        total.merge(&counts);
        let replay = format!("BEQUEST_MIX={} BEQUEST_STEPS={COPY_STEPS} BEQUEST_SEED={}", trial.mix.name, trial.seed);
        failed.extend(failure.map(|what| format!("replay one_seed with {replay}: {what}")));
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    for what in reached {
        println!("{what}: {}", total.get(what));
        assert!(seeds < default_seeds || total.get(what) > 0, "never reached: {what}");
    }
}

/// In this run, the request arrives while a candidate installs a snapshot, with much log still to replay.
#[test]
fn a_stop_during_an_installation_does_not_wait_for_the_replay() {
    assert_eq!(with_slow_copies(267).run(false).failure, None);
}

#[test]
#[ignore = "replays the run that BEQUEST_SEED names"]
fn one_seed() {
    let Some(seed) = setting("BEQUEST_SEED") else { return };
    let names = std::env::var("BEQUEST_WITHOUT").unwrap_or_default();
    let without = names.split_whitespace().map(str::to_owned).collect();
    let trial = Trial { allowed: Allowed::Without(without), ..of_seed(seed) };
    let RunResult { counts, hash, failure, lines, injected, .. } = trial.run(setting("BEQUEST_TRACE") == Some(1));
    lines.iter().for_each(|line| eprintln!("{line}"));
    println!("{counts}seed {seed}: {} decisions to hurt, trace hash {hash:016x}", injected.len());
    if let Some(what) = failure {
        if setting("BEQUEST_SHRINK").is_some() {
            replay_script::shrink_and_save(&trial);
        }
        panic!("{}", failure_message(seed, &what));
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let sites = SEEDS - mix::SURGE_SEEDS - mix::CAP_SEEDS - mix::SITE_SEEDS;
    let last_blocks = (sites - 4..sites + 2).chain([SEEDS - mix::SURGE_SEEDS - 1, SEEDS - 1]);
    for seed in (0..mix::MIXES.len() as u64 * 3).chain(mix::BASE_SEEDS..mix::BASE_SEEDS + 10).chain(last_blocks) {
        // Keeping the trace must not change the run either.
        let (first, second) = (of_seed(seed).run(false), of_seed(seed).run(true));
        assert_eq!(first.hash, second.hash, "seed {seed}");
        assert_eq!(first.injected, second.injected, "seed {seed}");
    }
}

#[test]
#[ignore = "replays the script that BEQUEST_KEEP names"]
fn one_script() {
    if let Some(script) = replay_script::requested_script() {
        replay_script::replay(&script);
    }
}
