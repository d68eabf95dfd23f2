//! Replay scripts, which describe a shrunk run. Those in `tests/scripts/shrunk` are regression tests.
//!
//! Lines that begin with `#` describe the failure. `seed`, `mix` and `until`, in microseconds, select the run. `fails`
//! is the class of its failure, and `bug` names the injected bug if it needs one. Each `keep` line allows one fault by
//! name, and tells the reader its time and victim. The end of the recorded trace follows the line `---`.
//!
//! `BEQUEST_KEEP` with the test `one_script` replays a script.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::faults::decisions::Allowed;
use crate::faults::mix;
use crate::faults::shrink::{Shrunk, Trial, class, shrink};
use crate::setting;
use crate::suites::golden;

const RUNS: u64 = 300;
// A script ends with this many lines of the trace.
const TAIL: usize = 60;

/// A parsed script, without the parts that are only for the reader.
#[derive(Clone, Debug)]
pub struct Script {
    pub trial: Trial,
    /// The injected bug that it needs.
    pub bug: Option<String>,
    /// The class of its failure.
    pub fails: String,
}

/// A script's lines, as keys and values.
struct Lines<'a> {
    values: Vec<(&'a str, &'a str)>,
}

impl<'a> Lines<'a> {
    fn all(&self, key: &'a str) -> impl Iterator<Item = &'a str> + '_ {
        self.values.iter().filter(move |(found, _)| *found == key).map(|(_, value)| *value)
    }

    fn one<T: FromStr>(&self, key: &'a str) -> Result<T, String> {
        let mut all = self.all(key);
        let value = all.next().filter(|_| all.next().is_none()).ok_or_else(|| format!("not one line {key:?}"))?;
        value.parse().map_err(|_| format!("{key} cannot be {value:?}"))
    }
}

impl FromStr for Script {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (head, _) = text.split_once("\n---\n").ok_or("no line --- behind the decisions")?;
        let mut lines = Lines { values: Vec::new() };
        for (place, line) in head.lines().enumerate().filter(|(_, line)| !line.starts_with('#')) {
            match line.split_once(' ') {
                Some((key @ ("seed" | "mix" | "until" | "bug" | "fails" | "keep"), value)) => {
                    lines.values.push((key, value));
                }
                _ => return Err(format!("line {}: {line:?} says nothing", place + 1)),
            }
        }
        let name: String = lines.one("mix")?;
        let names = lines.all("keep").filter_map(|line| line.split_whitespace().next());
        let names: BTreeSet<String> = names.map(str::to_owned).collect();
        let bug = lines.all("bug").next().map(str::to_owned);
        Ok(Self {
            trial: Trial {
                seed: lines.one("seed")?,
                mix: mix::named(&name).ok_or_else(|| format!("no such mix: {name:?}"))?,
                steps: u64::MAX,
                until: lines.one("until")?,
                allowed: Allowed::Only(names),
            },
            bug,
            fails: lines.one("fails")?,
        })
    }
}

/// Formats a shrunk run as a script.
pub struct ScriptText<'a> {
    pub shrunk: &'a Shrunk,
    pub bug: Option<String>,
    /// The script's path, for the command that replays it.
    pub path: &'a Path,
}

impl fmt::Display for ScriptText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { shrunk, bug, path } = self;
        let Shrunk { trial, run_result, from, runs, minimal } = shrunk;
        let failure = run_result.failure.as_deref().unwrap_or_default();
        let line: String = failure.lines().next().unwrap_or_default().chars().take(200).collect();
        let package =
            if bug.is_some() { "-p bequest-planted --test planted" } else { "--no-default-features --test simulation" };
        writeln!(f, "# {line}")?;
        writeln!(f, "#")?;
        let enough =
            if *minimal { "with none less it fails so" } else { "runs were over before it was sure that it takes all" };
        let left = run_result.injected.len();
        writeln!(f, "# Decisions to hurt: {from}, shrunk to {left} in {runs} runs; {enough}. To replay it:")?;
        let path = path.display();
        writeln!(f, "#   BEQUEST_KEEP={path} cargo test --release {package} one_script -- --ignored --nocapture")?;
        writeln!(f, "seed {}\nmix {}\nuntil {}", trial.seed, trial.mix.name, trial.until)?;
        if let Some(bug) = bug {
            writeln!(f, "bug {bug}")?;
        }
        writeln!(f, "fails {}", class(failure))?;
        for injected in &run_result.injected {
            let at = injected.at as f64 / 1_000.0;
            let victim = if injected.victim.is_empty() { String::new() } else { format!(": {}", injected.victim) };
            writeln!(f, "keep {:<32} at {at:.3} ms{victim}", injected.name.to_string())?;
        }
        writeln!(f, "---")?;
        // A step of a core is traced without text.
        let lines: Vec<&str> =
            run_result.lines.iter().map(|line| line.trim_end()).filter(|line| !line.ends_with(" ms")).collect();
        let skipped = lines.len().saturating_sub(TAIL);
        lines[skipped..].iter().try_for_each(|line| writeln!(f, "{line}"))
    }
}

/// Shrinks a failing run and records its trace. Returns `None` if it does not fail, or if `BEQUEST_SHRINK` allows too
/// few runs.
pub fn shrink_quietly(trial: &Trial) -> Option<Shrunk> {
    let mut shrunk = shrink(trial, setting("BEQUEST_SHRINK").unwrap_or(RUNS), |trial| trial.run(false))?;
    shrunk.run_result = shrunk.trial.run(true);
    Some(shrunk)
}

/// Shrinks a failing run, prints its script, and saves it. Returns the script's path.
pub fn shrink_and_save(trial: &Trial) -> Option<PathBuf> {
    let shrunk = crate::quietly(|| shrink_quietly(trial))?;
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("seed-{}.txt", trial.seed));
    let text = ScriptText { shrunk: &shrunk, bug: None, path: &path }.to_string();
    println!(
        "seed {} shrunk to {} ({} decisions):\n{text}",
        trial.seed,
        path.display(),
        shrunk.run_result.injected.len()
    );
    std::fs::write(&path, text).map_err(|error| println!("{} cannot be written: {error}", path.display())).ok()?;
    Some(path)
}

/// The folder of the saved scripts.
pub fn folder() -> PathBuf {
    golden::root().join("tests/scripts/shrunk")
}

/// Reads all saved scripts.
pub fn kept() -> Vec<(PathBuf, Script)> {
    let parsed = |path: PathBuf| {
        let script = golden::read(&path).parse().unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        (path, script)
    };
    golden::texts(&folder()).into_iter().map(parsed).collect()
}

/// The script that `BEQUEST_KEEP` names.
pub fn requested_script() -> Option<Script> {
    let path = golden::root().join(std::env::var_os("BEQUEST_KEEP")?);
    Some(golden::read(&path).parse().unwrap_or_else(|error| panic!("{}: {error}", path.display())))
}

/// Replays a script and prints its trace. Panics if the run fails.
pub fn replay(script: &Script) {
    let run_result = script.trial.run(true);
    run_result.lines.iter().for_each(|line| eprintln!("{line}"));
    println!("{}trace hash {:016x}; decisions that came true:", run_result.counts, run_result.hash);
    for injected in &run_result.injected {
        println!("{:>11.3} ms  {}  {}", injected.at as f64 / 1_000.0, injected.name, injected.victim);
    }
    if let Some(what) = run_result.failure {
        let alike = if class(&what) == script.fails { "as written" } else { "in another way than written" };
        panic!("fails {alike}: {what}");
    }
}

mod tests;
