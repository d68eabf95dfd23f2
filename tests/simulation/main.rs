//! A simulated world around the real core: one seed, one run, the same every time.
//!
//! `BEQUEST_SEEDS` and `BEQUEST_STEPS` say how many runs and how long; `BEQUEST_SEED` with the test `one_seed` replays
//! one of them, and `BEQUEST_TRACE=1` prints what happened last in it. `BEQUEST_MIX` forces one kind of run on every seed.
//! `BEQUEST_WITHOUT` names decisions that do not come true in it.
//!
//! A seed that fails is shrunk and printed as a script, in `BEQUEST_SHRINK` runs at most; `BEQUEST_KEEP` with the test
//! `one_script` replays that (`shrunk.rs`).

// Nothing of a test program is exported; `pub` says what other files of it use.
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

/// The words of a panic.
fn panic_message(payload: &(dyn std::any::Any + Send)) -> String {
    let text = payload.downcast_ref::<String>().cloned();
    text.or_else(|| payload.downcast_ref::<&str>().map(ToString::to_string)).unwrap_or_default()
}

thread_local! {
    static QUIET: Cell<bool> = const { Cell::new(false) };
}

/// Does something whose panics are expected, and told in another way.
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

/// The run of a seed.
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
