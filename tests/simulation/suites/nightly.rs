//! Runs many seeds in parallel and adds up their coverage. The nightly test uses every processor.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::checkers::coverage::Counts;
use crate::faults::shrink::RunResult;
use crate::{failure_message, of_seed, setting};

// Enough for ten million faults and a million failovers.
const SEEDS: u64 = 110_000;
// Progress is printed after this many runs.
const REPORT_INTERVAL: u64 = 5_000;

/// Runs `seeds` seeds, starting at `first`. Returns their coverage, and each failed seed with its failure.
pub fn run_seeds(first: u64, seeds: u64, threads: usize) -> (Counts, Vec<(u64, String)>) {
    let next = AtomicU64::new(first);
    let found = Mutex::new((Counts::default(), Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + seeds {
                        return;
                    }
                    let RunResult { counts, failure, .. } = of_seed(seed).run(false);
                    let mut found = found.lock().unwrap_or_else(PoisonError::into_inner);
                    found.0.merge(&counts);
                    if let Some(what) = failure {
                        eprintln!("{}", failure_message(seed, &what));
                        found.1.push((seed, what));
                    }
                    if (seed + 1 - first).is_multiple_of(REPORT_INTERVAL) {
                        eprintln!("{} runs: {}", seed + 1 - first, totals(&found.0));
                    }
                }
            });
        }
    });
    let (counts, mut failed) = found.into_inner().unwrap_or_else(PoisonError::into_inner);
    failed.sort_unstable();
    (counts, failed)
}

/// Summarizes the coverage in one line.
pub fn totals(counts: &Counts) -> String {
    format!(
        "{} faults, {} successions, {} acknowledged, {} s simulated without idle time",
        counts.fault_hits.sum(),
        counts.get("leaderships"),
        counts.get("acknowledged"),
        counts.get("milliseconds simulated") / 1_000,
    )
}

#[test]
#[ignore = "takes hours"]
fn ten_million_faults_break_nothing() {
    let (first, seeds) = (setting("BEQUEST_FIRST_SEED").unwrap_or(0), setting("BEQUEST_SEEDS").unwrap_or(SEEDS));
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let (counts, failed) = run_seeds(first, seeds, threads);
    println!("{counts}\n{}", counts.fault_hits);
    println!("seeds {first} to {}, {} failed: {}", first + seeds - 1, failed.len(), totals(&counts));
    println!(
        "BEQUEST_FIRST_SEED={first} BEQUEST_SEEDS={seeds} cargo test --release --no-default-features --test simulation \
         ten_million_faults -- --ignored --nocapture"
    );
    assert!(failed.is_empty(), "the first: {}", failure_message(failed[0].0, &failed[0].1));
    let missing = counts.fault_hits.missing();
    assert!(missing.is_empty(), "faults that never struck in a step: {missing:?}");
    if seeds >= SEEDS {
        assert!(
            counts.fault_hits.sum() >= 10_000_000 && counts.get("leaderships") >= 1_000_000,
            "too few: {}",
            totals(&counts)
        );
    }
}
