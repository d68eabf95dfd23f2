//! A deterministic simulator for the protocol core. It runs the real core in a simulated environment, injects faults,
//! and checks the invariants of `design.md`. A seed determines the whole run.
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
//! A checker panics when its invariant breaks, usually with the invariant's name at the start of the message.
//!
//! | | Invariant | File | Checked by |
//! |---|---|---|---|
//! | I1 | No acknowledged write is lost | `checkers/history.rs` | `acknowledged`, `leads` |
//! | | | `checkers/liveness.rs` | `must_converge` |
//! | I2 | A seal fences lower ballots | `checkers/wal.rs` | `take_request`, `appended` |
//! | I3 | A WAL is a verified prefix without gaps | `checkers/wal.rs` | `appended`, `closed`, `trimmed` |
//! | I4 | All nodes apply the same entries | `checkers/history.rs` | `record_applied`, `check_state` |
//! | I5 | Linearizability; a retry takes effect once | `checkers/history.rs` | `read`, `scan`, `record_applied` |
//! | | | `checkers/accounts.rs` | `check` |
//! | I6 | Corrupt data is never served | `checkers/history.rs` | `read`, `check_state` |
//! | | | `checkers/store.rs` | `must_repair` |
//! | | | `faults/rollback.rs` | `answers_in_new_history` |
//! | I7 | An unknown outcome is reported as unknown | `checkers/history.rs` | `check_refused`, `acknowledged` |
//! | I8 | Some node serves after the last fault | `checkers/liveness.rs` | `must_serve`, `must_converge` |
//! | I9 | Group time never decreases or runs ahead | `checkers/group_time.rs` | `advanced` |
//! | I10 | Published objects are stored and kept | `checkers/store.rs` | `check_publications`, `check_store_request` |
//! | I11 | No member reports `ok` during a divergence | `suites/operator.rs` | `check` |
//! | I12 | A ready standby can take over | `checkers/liveness.rs` | `must_fail_over` |
//! | I13 | A failing node reports itself unhealthy | `suites/schedules/readiness.rs` | `healthy_nodes_serve` |
//! | I14 | Some node keeps the balancer's clients | `checkers/balancer.rs` | `check_balancer` |
//! | | | `suites/schedules/readiness.rs` | `some_node_is_ready_while_every_group_commits` |
//! | I15 | A reported state is not published | `suites/operator.rs` | `check_reports` |
//! | I16 | No sound state is replaced without a copy | `checkers/corruption.rs` | `replace`, `check_status` |
//! | I17 | An unreported snapshot counts as sound | `checkers/corruption.rs` | `check_status` |
//! | I18 | Writes resume while a sound member runs | `suites/operator/latent.rs` | `write_through_sound_member` |
//! | I19 | A node with the state does not wait for a copy | `checkers/copies.rs` | `check_copies` |
//! | I20 | A restart repeats no download | `checkers/copies.rs` | `check_download` |
//! | W1 | Witnesses acknowledge only what ZooKeeper has | `checkers/history.rs` | `acknowledged` |
//! | | | `environment/clients.rs` | `check_applied` |
//! | W2 | Only the ballot's holder leads, with a full log | `checkers/history.rs` | `leads` |
//! | | | `checkers/wal.rs` | `appended` |
//!
//! The witnesses are internal to the core, so W1 and W2 are checked by their consequences: nothing is applied or
//! acknowledged beyond the log in ZooKeeper, a term has one leader, and its first segment continues that log.
//!
//! I11 and I15 to I18 need an operator or a corrupt state, I13 needs a lasting fault, and I19 and I20 need slow copies, so
//! the ordinary random runs do not check them. Their own suites and mixes do.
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
