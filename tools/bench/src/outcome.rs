//! What came of a run, printed, as a page and as JSON.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use bequest_harness::report::Html;
use bequest_harness::{data_folder, interruption};
use serde_json::{json, Value};

use crate::machine::Machine;
use crate::options::Common;
use crate::results::{told, Ratio};
use crate::warm::keeper;

/// What one measurement came to.
#[derive(Debug)]
pub(crate) struct Outcome {
    /// What was measured.
    pub(crate) name: &'static str,
    /// What was measured, how, and with which releases: a line each.
    pub(crate) about: Vec<String>,
    /// Tables, to be printed.
    pub(crate) text: String,
    /// Tables and plots of the page.
    pub(crate) html: Html,
    /// What is held against what.
    pub(crate) ratios: Vec<Ratio>,
    /// Every figure.
    pub(crate) json: Value,
    /// Whether all was measured. If not, the rest tells what was until then.
    pub(crate) ended: Result<()>,
}

impl Outcome {
    fn failure(&self) -> Option<String> {
        self.ended.as_ref().err().map(|error| format!("{} is incomplete: {error:#}", self.name))
    }

    fn printed(&self) -> String {
        let mut text: String = self.failure().iter().chain(&self.about).map(|line| format!("{line}\n")).collect();
        text += &self.text;
        text.push_str("\nsummary: median (min..max)\n");
        for ratio in &self.ratios {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{:<88}{:>24}", ratio.name, told(Some(ratio.spread), 2));
        }
        text
    }

    fn section(&self) -> Html {
        let ratios = self.ratios.iter().map(|ratio| {
            let met = ratio.bound.is_none_or(|bound| bound.holds(ratio.spread.median));
            [Html::from(&ratio.name), told(Some(ratio.spread), 2).into(), Html::verdict(met, &ratio.verdict())]
        });
        Html::default()
            .title(format!("bench {}", self.name))
            .list(self.failure().iter().chain(&self.about))
            .heading("Ratios")
            .table(&["ratio or goal", "median (min..max)", ""], ratios)
            .append(self.html.clone())
    }
}

/// How a run ended, for [`Outcome::ended`].
///
/// # Errors
/// Its failure, if nothing was measured before it: an empty report must not replace the last one.
pub(crate) fn worth_telling(ended: Result<()>, has_measured: bool) -> Result<Result<()>> {
    if has_measured {
        Ok(ended)
    } else {
        ended.map(Ok)
    }
}

/// A page with everything in it.
fn page(title: &str, head: &[String], outcomes: &[Outcome]) -> String {
    let sections: Html = outcomes.iter().map(Outcome::section).collect();
    Html::default().list(head).append(sections).page(&format!("bench {title}"))
}

/// Gives `run` a folder and a seed, and tells what came of it. `run` hands over each outcome as soon as it is known.
pub(crate) async fn told_of(
    name: &str,
    common: &Common,
    run: impl AsyncFnOnce(&Path, u64, &mut Vec<Outcome>) -> Result<()>,
) -> Result<()> {
    let seed = common.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let (dir, temporary) = data_folder("bench", common.dir.as_deref())?;
    println!("bench {name}: seed={seed}; data and logs are in {}", dir.display());
    let machine = Machine::look(&dir)?;
    println!("{}", machine.in_words());
    let mut outcomes = Vec::new();
    // Whatever ends this block, an interruption too, drops the processes, which kills and waits for them.
    let ended = tokio::select! {
        ended = run(&dir, seed, &mut outcomes) => ended,
        () = interruption() => Err(anyhow::anyhow!("interrupted; all processes were stopped")),
    };
    for outcome in &mut outcomes {
        outcome.about.push(keeper(common).describe_shipped_ensemble());
    }
    // A rival may not have come to its best: no goal is met or missed by a part of the run.
    for outcome in outcomes.iter_mut().filter(|outcome| outcome.ended.is_err()) {
        outcome.ratios.iter_mut().for_each(|ratio| ratio.bound = None);
    }
    let mut failures: Vec<String> = outcomes.iter().filter_map(Outcome::failure).collect();
    failures.extend(ended.err().map(|error| format!("{error:#}")));
    let ended = if failures.is_empty() { Ok(()) } else { Err(anyhow::Error::msg(failures.join("\n"))) };
    if temporary && !common.keep && ended.is_ok() {
        let _ = std::fs::remove_dir_all(&dir);
    } else if ended.is_err() && std::fs::remove_dir(&dir).is_err() {
        // Only an empty folder can be removed so: what failed left something to look at.
        eprintln!("bench: data and logs are kept in {}", dir.display());
    }
    if outcomes.is_empty() {
        return ended;
    }
    // What was measured before something failed took its time, and is told.
    outcomes.iter().for_each(|outcome| println!("\n{}", outcome.printed()));
    let head = [format!("commit: {}; seed {seed}", common.commit), machine.in_words()];
    let report = common.report.clone().unwrap_or_else(|| PathBuf::from(format!("bench-{name}.html")));
    write(&report, &page(name, &head, &outcomes), "--report")?;
    println!("report: {}", report.display());
    let told = |outcome: &Outcome| {
        let Outcome { name, about, ratios, json, .. } = outcome;
        let head = json!({
            "name": name, "commit": common.commit, "seed": seed, "about": about, "machine": machine,
            "ratios": ratios, "failure": outcome.failure(),
        });
        let (Value::Object(mut all), Value::Object(more)) = (head, json.clone()) else { unreachable!("objects") };
        all.extend(more);
        Value::Object(all)
    };
    let all = match outcomes.as_slice() {
        [only] if only.name == name => told(only),
        several => several.iter().map(told).collect(),
    };
    let results = common.json.clone().unwrap_or_else(|| PathBuf::from(format!("bench-{name}.json")));
    write(&results, &serde_json::to_string_pretty(&all)?, "--json")?;
    println!("results: {}", results.display());
    ended
}

fn write(path: &Path, text: &str, option: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}: check {option}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::Bound;
    use bequest_harness::stats::Spread;

    #[tokio::test]
    async fn what_was_measured_before_a_failure_is_told_as_incomplete_and_the_run_fails() {
        let dir = tempfile::tempdir().expect("temporary folders can be made");
        let at = |name| Some(dir.path().join(name));
        let common = Common {
            no_launcher: false,
            quick: true,
            seed: None,
            json: at("json"),
            report: at("page"),
            zookeeper: None,
            dir: at("data"),
            keep: false,
            commit: String::new(),
        };
        let run = async |_: &Path, _, outcomes: &mut Vec<Outcome>| {
            let (html, json) = ("until then".into(), json!({ "measurements": "until then" }));
            let ended = worth_telling(Err(anyhow::anyhow!("no session")), true)?;
            outcomes.push(Outcome {
                name: "append",
                about: Vec::new(),
                text: String::new(),
                html,
                ratios: Vec::new(),
                json,
                ended,
            });
            Ok(())
        };
        let error = told_of("append", &common, run).await.expect_err("not all was measured").to_string();
        assert_eq!(error, "append is incomplete: no session");
        for name in ["json", "page"] {
            let told = std::fs::read_to_string(dir.path().join(name)).expect("it is written");
            assert!(told.contains("until then") && told.contains(&error), "{told}");
        }
    }

    #[test]
    fn the_page_needs_nothing_from_elsewhere_and_tells_everything() {
        let spread = Spread::of([17.0, 18.0, 19.0]).expect("a sample");
        let ratios = vec![Ratio { name: "ours < theirs".to_owned(), spread, bound: Some(Bound::AtLeast(10.0)) }];
        let (about, html) = (vec!["seed <7>".to_owned()], Html::default().paragraph("plots"));
        let outcome =
            Outcome { name: "append", about, text: String::new(), html, ratios, json: Value::Null, ended: Ok(()) };
        assert!(outcome.printed().ends_with("18.00 (17.00..19.00)\n"), "a goal is printed: {}", outcome.printed());
        let page = page("all", &["a machine".to_owned()], &[outcome]);
        for told in ["seed &lt;7&gt;", "ours &lt; theirs", "18.00", "met: at least 10", "<p>plots</p>", "a machine"] {
            assert!(page.contains(told), "{told}: {page}");
        }
        for outside in ["http:", "https:", "src=", "<script", "@import"] {
            assert!(!page.contains(outside), "the page has {outside}");
        }
    }
}
