//! A deterministic simulator for the protocol core. It runs the real core in a simulated environment, injects faults,
//! and checks the invariants. A seed determines the whole run.
//!
//! | Folder | Contents |
//! |---|---|
//! | [`environment`] | The event loop, processes, clocks, disks, the network, ZooKeeper, the store and clients |
//! | [`faults`] | The kinds of run (*mixes*), fault injection, and the shrinking of failed runs |
//! | [`checkers`] | The checks of the invariants, and coverage counters |
//! | [`suites`] | The tests: random runs, fault pairs, fixed schedules, golden scripts and injected bugs |
//!
//! Start reading at `World::run` in `environment/world.rs`, which dispatches each event and then calls the checkers.
//!
//! # Where each invariant is checked
//!
//! `design.md` states W1, W2 and I1 to I10, and names the pages that state the others.
//!
//! A checker panics when its invariant breaks, usually with the invariant's name at the start of the message.
//!
//! | Invariant | Topic | File | Checked by |
//! |---|---|---|---|
//! | I1 | Acknowledged writes | `checkers/history.rs` | `acknowledged`, `leads` |
//! | | | `checkers/liveness.rs` | `must_converge` |
//! | I2 | Fencing | `checkers/wal.rs` | `take_request`, `appended` |
//! | I3 | WAL continuity | `checkers/wal.rs` | `appended`, `closed`, `trimmed` |
//! | I4 | Agreement | `checkers/history.rs` | `record_applied`, `check_state` |
//! | I5 | Linearizability and retries | `checkers/history.rs` | `read`, `scan`, `record_applied` |
//! | | | `checkers/accounts.rs` | `check` |
//! | I6 | Corrupt data | `checkers/history.rs` | `read`, `check_state` |
//! | | | `checkers/store.rs` | `must_repair` |
//! | | | `faults/rollback.rs` | `answers_in_new_history` |
//! | I7 | Unknown outcomes | `checkers/history.rs` | `check_refused`, `acknowledged` |
//! | I8 | Liveness | `checkers/liveness.rs` | `must_serve`, `must_converge` |
//! | I9 | Group time | `checkers/group_time.rs` | `advanced` |
//! | I10 | Published objects | `checkers/store.rs` | `check_publications`, `check_store_request` |
//! | I11 | Divergence | `suites/operator.rs` | `check` |
//! | I12 | Ready standbys | `checkers/liveness.rs` | `must_fail_over` |
//! | I13 | Health checks | `suites/schedules/readiness.rs` | `healthy_nodes_serve` |
//! | I14 | Load balancers | `checkers/balancer.rs` | `check_balancer` |
//! | | | `suites/schedules/readiness.rs` | `some_node_is_ready_while_every_group_commits` |
//! | I15 | Reported states | `suites/operator.rs` | `check_reports` |
//! | I16 | Saved copies | `checkers/corruption.rs` | `replace`, `check_status` |
//! | I17 | Sound snapshots | `checkers/corruption.rs` | `check_status` |
//! | I18 | Writes after a report | `suites/operator/latent.rs` | `write_through_sound_member` |
//! | I19 | Failover during a restore | `checkers/copies.rs` | `check_copies` |
//! | I20 | Resuming a restore | `checkers/copies.rs` | `check_download` |
//! | I21 | Rebirth of a group that is `ok` | `suites/misconfigured.rs` | `check`, `rebirth` |
//! | I22 | A full store | `suites/misconfigured.rs` | `write` |
//! | I23 | Retired groups | `suites/schedules/retirement.rs` | `no_node_serves_a_group_between_its_retirement_and_its_reinstatement` |
//! | I25 | A cloned ZooKeeper | `suites/schedules/clones.rs` | `a_clone_deletes_no_object_of_the_original` |
//! | I26 | Service during a divergence | `suites/operator.rs` | `settle` |
//! | I27 | States in doubt | `suites/operator/latent.rs` | `descendant_of_a_reported_node` |
//! | I28 | Accepted states | `suites/schedules/divergence.rs` | `a_state_that_is_being_replaced_is_not_accepted` |
//! | W1 | Witnesses' acknowledgements | `checkers/history.rs` | `acknowledged` |
//! | | | `environment/clients.rs` | `check_applied` |
//! | W2 | Witnesses' votes | `checkers/history.rs` | `leads` |
//! | | | `checkers/wal.rs` | `appended` |
//!
//! The witnesses are internal to the core, so W1 and W2 are checked by their consequences: nothing is applied or
//! acknowledged beyond the log in ZooKeeper, a term has one leader, and its first segment continues that log.
//!
//! I11 and I15 to I18 need an operator or a corrupt state, I13 needs a lasting fault, I19 and I20 need slow copies, and
//! I21 and I22 need a misconfigured store, so the ordinary random runs do not check them. Their own suites and mixes do,
//! as for I23 and I25 to I28. I24 concerns the restore tool, which the system tests check.
//!
//! # Selecting and replaying runs
//!
//! | Variable | Effect |
//! |---|---|
//! | `BEQUEST_SEEDS`, `BEQUEST_FIRST_SEED` | The number of runs, and the first seed |
//! | `BEQUEST_STEPS` | The number of core steps before the faults end |
//! | `BEQUEST_MIX` | Uses this mix for every seed |
//! | `BEQUEST_SEED` | The run that the test `one_seed` replays |
//! | `BEQUEST_TRACE=1` | Prints the end of the replayed run's trace |
//! | `BEQUEST_WITHOUT` | The names of faults that `one_seed` leaves out |
//! | `BEQUEST_SHRINK` | The most runs that are spent on shrinking a failure to a replay script |
//! | `BEQUEST_KEEP` | The replay script for the test `one_script` (see `faults/replay_script.rs`) |

// A test program exports nothing. `pub` marks what its other files use.
#![allow(unreachable_pub)]

// The ordinary tests run this file in `tools/planted/core`, which is optimized and can also inject bugs.
#[cfg(planted)]
extern crate bequest_planted as bequest;

mod checkers;
mod environment;
#[path = "../model/failover/mod.rs"]
#[allow(dead_code)]
mod failover;
mod faults;
mod suites;

use std::cell::Cell;
use std::sync::Once;

use faults::decisions::Allowed;
use faults::mix;
use faults::shrink::Trial;

const STEPS: u64 = 5_000;
const THREADS: usize = 2;

fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")))
}

fn steps() -> u64 {
    setting("BEQUEST_STEPS").unwrap_or(STEPS)
}

/// The message of a panic.
fn panic_message(payload: &(dyn std::any::Any + Send)) -> String {
    let text = payload.downcast_ref::<String>().cloned();
    text.or_else(|| payload.downcast_ref::<&str>().map(ToString::to_string)).unwrap_or_default()
}

thread_local! {
    static QUIET: Cell<bool> = const { Cell::new(false) };
}

/// Runs `act` without printing its panics, which the caller reports in another way.
fn quietly<T>(act: impl FnOnce() -> T) -> T {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let loud = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !QUIET.get() {
                loud(panic);
            }
        }));
    });
    let before = QUIET.replace(true);
    let done = act();
    QUIET.set(before);
    done
}

/// The trial that a seed selects.
fn of_seed(seed: u64) -> Trial {
    Trial { seed, mix: mix::of_seed(seed), steps: steps(), until: mix::Micros::MAX, allowed: Allowed::All }
}

fn failure_message(seed: u64, what: &str) -> String {
    let mix = mix::of_seed(seed).name;
    let settings: String = ["BEQUEST_STEPS", "BEQUEST_MIX", "BEQUEST_WITHOUT"]
        .iter()
        .filter_map(|name| std::env::var(name).ok().map(|value| format!("{name}={value:?} ")))
        .collect();
    format!(
        "seed {seed} (mix {mix}): {what}\n  replay: {settings}BEQUEST_TRACE=1 BEQUEST_SEED={seed} \
         cargo test --no-default-features --test simulation one_seed -- --ignored --nocapture"
    )
}
