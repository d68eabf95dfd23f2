//! Enumerates the single faults and the pairs, and adds up their results.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use super::scenario;
use crate::environment::world::World;
use crate::faults::effects::{EffectFault, EffectFaults, Kind, Outcome};
use crate::{THREADS, panic_message, setting};

// The ordinary tests run one in this many pairs. It is prime, so that the sample skips no kind of effect.
const STRIDE: u64 = 719;
// The most failures that the summary prints.
const FAILURES_PRINTED: usize = 20;

/// The results of some runs.
#[derive(Debug, Default)]
struct Tally {
    singles: u64,
    pairs: u64,
    /// The number of pairs, including those that were not run.
    possible: u64,
    /// The runs in which all planned faults were injected. The first one may prevent the effect that the second would
    /// hit.
    landed: u64,
    /// The number of injected faults, by kind of effect and outcome.
    hit: BTreeMap<(Kind, Outcome), u64>,
    failure_messages: Vec<String>,
}

impl Tally {
    fn merge(&mut self, other: Self) {
        self.singles += other.singles;
        self.pairs += other.pairs;
        self.possible += other.possible;
        self.landed += other.landed;
        for (what, count) in other.hit {
            *self.hit.entry(what).or_default() += count;
        }
        self.failure_messages.extend(other.failure_messages);
    }

    /// The possible combinations of kind and outcome that were never injected.
    fn missing(&self) -> Vec<(Kind, Outcome)> {
        let all = Kind::ALL.into_iter().flat_map(|kind| Outcome::ALL.map(|outcome| (kind, outcome)));
        all.filter(|(kind, outcome)| outcome.applies_to(*kind) && !self.hit.contains_key(&(*kind, *outcome))).collect()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} runs: {} of one strike, {} of two, of which there are {}; in {} of them all strikes came about",
            self.singles + self.pairs,
            self.singles,
            self.pairs,
            self.possible,
            self.landed
        )?;
        write!(f, "{:<26}", "strikes that came about")?;
        Outcome::ALL.iter().try_for_each(|outcome| write!(f, "{:>14}", outcome.to_string()))?;
        writeln!(f)?;
        for kind in Kind::ALL {
            write!(f, "{:<26}", kind.to_string())?;
            for outcome in Outcome::ALL {
                match self.hit.get(&(kind, outcome)) {
                    _ if !outcome.applies_to(kind) => write!(f, "{:>14}", "-")?,
                    count => write!(f, "{:>14}", count.copied().unwrap_or(0))?,
                }
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

/// Plays the scenario with these faults, and adds the result to `tally`. Returns the kinds of its effects.
fn run(effect_faults: &[EffectFault], tally: &mut Tally) -> Vec<Kind> {
    play(effect_faults, tally).kinds
}

fn play(effect_faults: &[EffectFault], tally: &mut Tally) -> EffectFaults {
    let mut stage: Option<World> = None;
    let played = catch_unwind(AssertUnwindSafe(|| scenario::play(effect_faults.iter().copied(), false, &mut stage)));
    let world = stage.expect("it began");
    match effect_faults.len() {
        0 => {}
        1 => tally.singles += 1,
        _ => tally.pairs += 1,
    }
    tally.landed += u64::from(!effect_faults.is_empty() && world.effect_faults.landed.len() == effect_faults.len());
    for what in &world.effect_faults.landed {
        *tally.hit.entry(*what).or_default() += 1;
    }
    if let Err(payload) = played {
        tally.failure_messages.push(failure_message(effect_faults, &panic_message(&*payload)));
    }
    world.effect_faults
}

fn failure_message(effect_faults: &[EffectFault], what: &str) -> String {
    let words: Vec<String> = effect_faults.iter().map(ToString::to_string).collect();
    let words = words.join(" ");
    format!(
        "strikes {words}: {what}\n  replay: BEQUEST_TRACE=1 BEQUEST_STRIKES=\"{words}\" \
         cargo test --release --no-default-features --test simulation one_pair -- --ignored --nocapture"
    )
}

/// All possible faults for the effects in `kinds`, except the first `from` effects.
fn possible_faults(kinds: &[Kind], from: usize) -> impl Iterator<Item = EffectFault> + '_ {
    kinds.iter().enumerate().skip(from).flat_map(|(place, kind)| {
        let applicable = Outcome::ALL.into_iter().filter(|outcome| outcome.applies_to(*kind));
        applicable.map(move |outcome| EffectFault { effect: place as u64 + 1, outcome })
    })
}

/// Runs every single fault, and one in `stride` of the `wanted` pairs. `BEQUEST_FIRST_SEED` selects which.
fn enumerate(stride: u64, wanted: impl Fn(EffectFault, EffectFault) -> bool + Sync) -> Tally {
    let mut all = Tally::default();
    let kinds = run(&[], &mut all);
    let firsts: Vec<EffectFault> = possible_faults(&kinds, 0).collect();
    let offset = setting("BEQUEST_FIRST_SEED").unwrap_or(0) as usize;
    let (next, all) = (AtomicUsize::new(0), Mutex::new(all));
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                loop {
                    let place = next.fetch_add(1, Ordering::Relaxed);
                    let Some(first) = firsts.get(place).copied() else { return };
                    let mut tally = Tally::default();
                    let kinds = run(&[first], &mut tally);
                    let seconds =
                        possible_faults(&kinds, first.effect as usize).filter(|second| wanted(first, *second));
                    let seconds: Vec<EffectFault> = seconds.collect();
                    tally.possible += seconds.len() as u64;
                    // Each first fault has another offset, so that together they cover every second fault.
                    for second in seconds.into_iter().skip((offset + place) % stride as usize).step_by(stride as usize)
                    {
                        run(&[first, second], &mut tally);
                    }
                    for failure_message in &tally.failure_messages {
                        eprintln!("{failure_message}");
                    }
                    let mut all = all.lock().unwrap_or_else(PoisonError::into_inner);
                    all.merge(tally);
                    if setting("BEQUEST_PROGRESS") == Some(1) && place % 50 == 0 {
                        eprintln!("{place} of {} first strikes, {} pairs", firsts.len(), all.pairs);
                    }
                }
            });
        }
    });
    let tally = all.into_inner().unwrap_or_else(PoisonError::into_inner);
    println!("{} effects without a strike, {} single strikes\n{tally}", kinds.len(), firsts.len());
    tally
}

fn judge(tally: &Tally) {
    let failure_messages = &tally.failure_messages;
    for failure_message in failure_messages.iter().take(FAILURES_PRINTED) {
        println!("{failure_message}");
    }
    assert!(failure_messages.is_empty(), "{} runs failed; the first: {}", failure_messages.len(), failure_messages[0]);
}

#[test]
fn every_failure_and_some_pairs_are_survived() {
    let tally = enumerate(setting("BEQUEST_STRIDE").unwrap_or(STRIDE), |_, _| true);
    judge(&tally);
    assert_eq!(tally.missing(), [], "never struck so");
}

/// A transaction whose response is lost may have been applied. Its retry may then be refused for an unrelated reason,
/// which says nothing about the first attempt.
#[test]
fn a_refused_retry_may_have_been_applied_before() {
    let mut tally = Tally::default();
    let kinds = run(&[], &mut tally);
    let firsts: Vec<EffectFault> = possible_faults(&kinds, 0)
        .filter(|fault| kinds[fault.effect as usize - 1] == Kind::Write)
        .filter(|fault| matches!(fault.outcome, Outcome::Lost | Outcome::Silent | Outcome::Late))
        .collect();
    for first in firsts {
        if let Some(effect) = play(&[first], &mut tally).again {
            run(&[first, EffectFault { effect, outcome: Outcome::Refused }], &mut tally);
        }
    }
    println!("{tally}");
    judge(&tally);
    assert!(tally.pairs > 50, "{} transactions were issued again", tally.pairs);
}

#[test]
#[ignore = "takes long: scripts/nightly runs it"]
fn every_pair_of_failures_is_survived() {
    let tally = enumerate(1, |first, second| !first.outcome.wipes() && !second.outcome.wipes());
    judge(&tally);
    assert_eq!(tally.missing(), [], "never struck so");
}

#[test]
#[ignore = "takes long: scripts/nightly runs it"]
fn every_pair_of_failures_that_takes_a_disk_is_survived() {
    let tally = enumerate(1, |first, second| first.outcome.wipes() || second.outcome.wipes());
    judge(&tally);
    assert_eq!(tally.missing(), [], "never struck so");
}

#[test]
#[ignore = "replays the failures that BEQUEST_STRIKES names"]
fn one_pair() {
    let Ok(text) = std::env::var("BEQUEST_STRIKES") else { return };
    let effect_faults = text.split_whitespace().map(|fault| fault.parse().unwrap_or_else(|error| panic!("{error}")));
    let effect_faults: Vec<EffectFault> = effect_faults.collect();
    let mut stage: Option<World> = None;
    let played = catch_unwind(AssertUnwindSafe(|| {
        scenario::play(effect_faults.iter().copied(), setting("BEQUEST_TRACE") == Some(1), &mut stage);
    }));
    let world = stage.expect("it began");
    world.trace.lines().for_each(|line| eprintln!("{line}"));
    println!(
        "{}{} effects, came about: {:?}",
        world.counts,
        world.effect_faults.kinds.len(),
        world.effect_faults.landed
    );
    if let Err(payload) = played {
        panic!("{}", failure_message(&effect_faults, &panic_message(&*payload)));
    }
}

#[test]
fn an_effect_fault_survives_printing_and_parsing() {
    for outcome in Outcome::ALL {
        let fault = EffectFault { effect: 17, outcome };
        assert_eq!(fault.to_string().parse(), Ok(fault));
    }
    assert_eq!("17:eaten".parse::<EffectFault>(), Err("no strike: \"17:eaten\"; one is like 17:late".to_owned()));
}
