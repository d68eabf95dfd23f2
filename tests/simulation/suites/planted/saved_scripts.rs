//! The saved replay scripts of injected bugs. Each must fail as recorded with its bug, and pass without it.
//!
//! A change to the simulator or the core can invalidate a script. `BEQUEST_UPDATE_GOLDEN=1` then searches for a run
//! that shows the bug, and shrinks it. Set `BEQUEST_BUG` as well to add a script for another bug.

use std::path::PathBuf;

use super::*;
use crate::faults::decisions::Allowed;
use crate::faults::replay_script::{self, Script, ScriptText};
use crate::faults::shrink::{Shrunk, class};

fn named(name: &str) -> Bug {
    *Bug::ALL.iter().find(|bug| format!("{bug:?}") == name).unwrap_or_else(|| panic!("no such bug: {name}"))
}

/// The first run that shows a bug, in the mix of the bug's script if it has one.
fn first_failing_run(bug: Bug) -> FailingRun {
    let recorded = replay_script::kept().into_iter().find(|(_, script)| script.bug == Some(format!("{bug:?}")));
    let kind = recorded.map(|(_, script)| script.trial.mix.name).or(searched(bug).0);
    find_failing_run(&[bug], kind, RUNS_MAX).unwrap_or_else(|| panic!("{bug:?} is shown by no run"))
}

/// Shrinks the first run that shows a bug.
fn shrink_failing_run(bug: Bug) -> Shrunk {
    let (trial, _) = first_failing_run(bug);
    with(&[bug], || replay_script::shrink_quietly(&trial))
        .ok()
        .flatten()
        .unwrap_or_else(|| panic!("{bug:?} cannot be shrunk"))
}

fn snake(bug: Bug) -> String {
    let mut text = String::new();
    for symbol in format!("{bug:?}").chars() {
        if symbol.is_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.extend(symbol.to_lowercase());
    }
    text
}

fn record_again() {
    let kept = replay_script::kept().into_iter().filter_map(|(_, script)| script.bug);
    for bug in kept.chain(std::env::var("BEQUEST_BUG").ok()) {
        let bug = named(&bug);
        let name = format!("{}.txt", snake(bug));
        let path = PathBuf::from("tests/scripts/shrunk").join(&name);
        let written = ScriptText { shrunk: &shrink_failing_run(bug), bug: Some(format!("{bug:?}")), path: &path };
        std::fs::write(replay_script::folder().join(name), written.to_string()).expect("the folder can be written to");
    }
}

#[test]
fn every_script_kept_of_a_planted_bug_fails_as_written() {
    if std::env::var("BEQUEST_UPDATE_GOLDEN").is_ok_and(|value| value == "1") {
        record_again();
    }
    let mut played = 0;
    for (path, script) in replay_script::kept() {
        let Some(bug) = script.bug.as_deref().map(named) else { continue };
        let name = golden::name(&path);
        let run_result = with(&[bug], || script.trial.run(false)).expect("a run does not panic");
        assert_eq!(run_result.failure.as_deref().map(class), Some(script.fails), "{name}");
        let injected = run_result.injected.iter().map(|injected| injected.name.to_string()).collect();
        assert_eq!(Allowed::Only(injected), script.trial.allowed, "{name}: every decision comes true");
        assert_eq!(quietly(|| script.trial.run(false)).failure, None, "{name}, without {bug:?}");
        played += 1;
    }
    assert!(played > 0, "none is kept");
}

#[test]
fn a_failing_run_is_shrunk_to_a_few_necessary_faults() {
    let bug = Bug::ReadByAnEarlierFence;
    let shrunk = shrink_failing_run(bug);
    let left = shrunk.run_result.injected.len();
    assert!(shrunk.minimal && left > 0 && left <= 10 && shrunk.from >= left * 5, "{left} of {}", shrunk.from);
    let path = PathBuf::from("bug.txt");
    let text = ScriptText { shrunk: &shrunk, bug: Some(format!("{bug:?}")), path: &path }.to_string();
    let script: Script = text.parse().unwrap_or_else(|error| panic!("{error}\n{text}"));
    let again = with(&[bug], || script.trial.run(false)).expect("a run does not panic");
    assert_eq!(again.failure, shrunk.run_result.failure);
    assert_eq!((again.hash, &again.injected), (shrunk.run_result.hash, &shrunk.run_result.injected));
    let Allowed::Only(names) = &script.trial.allowed else { panic!("a script says what is allowed") };
    for name in names {
        let mut rest = names.clone();
        rest.remove(name);
        let trial = Trial { allowed: Allowed::Only(rest), ..script.trial.clone() };
        let run_result = with(&[bug], || trial.run(false)).expect("a run does not panic");
        assert_ne!(run_result.failure.as_deref().map(class).as_ref(), Some(&script.fails), "without {name}");
    }
}

#[test]
fn a_seed_that_fails_is_written_down_as_a_script_that_fails_in_the_same_way() {
    let bug = Bug::DeposedAnswersDone;
    let (trial, what) = first_failing_run(bug);
    let path =
        with(&[bug], || replay_script::shrink_and_save(&trial)).expect("nothing panics").expect("it is written down");
    let script: Script = golden::read(&path).parse().unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    assert_eq!(script.fails, class(&what));
    let again = with(&[bug], || script.trial.run(false)).expect("a run does not panic");
    assert_eq!(again.failure.as_deref().map(class), Some(script.fails));
}

/// Replays the script that `BEQUEST_KEEP` names, with its bug.
#[test]
#[ignore = "replays the script that BEQUEST_KEEP names"]
fn one_script() {
    if let Some(script) = replay_script::requested_script() {
        choose(script.bug.as_deref().map(named).as_slice());
        replay_script::replay(&script);
    }
}
