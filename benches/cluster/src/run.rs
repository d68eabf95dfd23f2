//! One invocation: its directory and seed, the benchmarks in turn, and the files with their results.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};
use bequest_harness::{data_folder, interruption};
use serde::Serialize;
use serde_json::{Value, json};

use crate::deployment::zookeeper;
use crate::interference::Reading;
use crate::machine::Machine;
use crate::options::{Common, UNKNOWN_COMMIT};
use crate::report::{Report, render};

/// The version that the published figures and the goals are based on.
const ETCD_VERSION: &str = "3.5.16";
const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The context of one benchmark.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) common: Common,
    pub(crate) seed: u64,
    pub(crate) dir: PathBuf,
    /// Whether this process is in its own network and mount namespaces, or why not.
    pub(crate) namespaces: Result<(), String>,
    pub(crate) versions: Versions,
}

/// The versions and the protection of the servers that were started.
#[derive(Debug, Default)]
pub(crate) struct Versions {
    pub(crate) zookeeper: OnceLock<String>,
    pub(crate) etcd: OnceLock<String>,
    /// That of the first ensemble.
    pub(crate) security: OnceLock<&'static str>,
}

impl Run {
    /// Selects a default: the first with `--quick`, or else the second.
    pub(crate) fn quick_or<T>(&self, quick: T, full: T) -> T {
        if self.common.quick { quick } else { full }
    }

    /// The order of `count` systems in a round. It varies, so that none always goes first or follows the same one.
    pub(crate) fn turns(&self, count: usize, round: usize) -> Vec<usize> {
        turns(count, self.seed.wrapping_add(round as u64))
    }

    /// Deletes data that is no longer needed, unless `--keep` was given. A failure only wastes space.
    pub(crate) fn discard(&self, dir: &Path) {
        if !self.common.keep {
            drop(std::fs::remove_dir_all(dir));
        }
    }

    fn describe(&self, report: &mut Report) {
        let (zookeeper, etcd) = (self.versions.zookeeper.get(), self.versions.etcd.get());
        let [first, second] = [zookeeper, etcd].map(|version| version.map_or("not measured", String::as_str));
        report.about(format!("ZooKeeper {first}; etcd {second}"));
        if etcd.is_some_and(|version| version != ETCD_VERSION) {
            report.about(format!("the reference is etcd {ETCD_VERSION}: select it with --etcd for comparable figures"));
        }
        if let Some(security) = self.versions.security.get() {
            report.about(format!("the cluster is {security}"));
            report.detail("security", security);
        }
        if etcd.is_some() {
            report.about("etcd is open: no TLS to clients or between members, and no authentication");
        }
        report.about(zookeeper::server(&self.common).describe_shipped_ensemble());
        report.detail("versions", json!({ "zookeeper": zookeeper, "etcd": etcd }));
    }
}

fn turns(count: usize, round: u64) -> Vec<usize> {
    let mut turns: Vec<usize> = (0..count).collect();
    turns.rotate_left((round / 2 % count.max(1) as u64) as usize);
    if !round.is_multiple_of(2) {
        turns.reverse();
    }
    turns
}

/// Calls `benchmark` with the position of each of `names`, even after a failure, and publishes all results.
pub(crate) async fn execute(
    title: &str,
    names: &[&'static str],
    common: Common,
    namespaces: Result<(), String>,
    benchmark: impl AsyncFn(usize, &Run, &mut Report) -> Result<()>,
) -> Result<()> {
    let seed = common.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let (root, is_temporary) = data_folder("bench", common.dir.as_deref())?;
    println!("bench {title}: seed={seed}; data and logs are in {}", root.display());
    let machine = Machine::probe(&root)?;
    println!("{machine}");
    let mut run = Run { common, seed, dir: root.clone(), namespaces, versions: Versions::default() };
    let (mut reports, mut failures) = (Vec::new(), Vec::new());
    let all = async {
        for (at, &name) in names.iter().enumerate() {
            (run.dir, run.versions) = (root.join(name), Versions::default());
            let mut report = Report::new(name);
            println!("\n{name}");
            let before = Reading::now();
            let ended = benchmark(at, &run, &mut report).await;
            report.interference = Reading::now().since(before);
            match ended {
                // An empty report must not replace the files of an earlier run.
                Err(error) if report.records.is_empty() => {
                    failures.push(format!("{name}: {error:#}"));
                    drop(std::fs::remove_dir(&run.dir));
                }
                ended => {
                    match report.finish(ended) {
                        Some(failure) => failures.push(failure),
                        None => run.discard(&run.dir),
                    }
                    run.describe(&mut report);
                    reports.push(report);
                }
            }
        }
    };
    // An interruption drops the benchmark, which kills its processes and waits for them.
    let interrupted = tokio::select! {
        () = all => false,
        () = interruption() => true,
    };
    failures.extend(interrupted.then(|| "interrupted; all processes were stopped".to_owned()));
    // This removes only an empty directory.
    let is_removed = (is_temporary || !failures.is_empty()) && std::fs::remove_dir(&root).is_ok();
    if !is_removed && !failures.is_empty() {
        eprintln!("bench: data and logs are kept in {}", root.display());
    }
    if !reports.is_empty() {
        publish(title, &run, &machine, &reports)?;
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// A benchmark's object in the JSON file.
#[derive(Serialize)]
struct Results<'a> {
    release: &'static str,
    commit: &'a str,
    seed: u64,
    machine: &'a Machine,
    #[serde(flatten)]
    report: &'a Report,
}

fn publish(title: &str, run: &Run, machine: &Machine, reports: &[Report]) -> Result<()> {
    let (Common { commit, report, json, .. }, seed) = (&run.common, run.seed);
    let write = |option: &str, given: &Option<PathBuf>, extension: &str, text: String| {
        let path = given.clone().unwrap_or_else(|| format!("bench-{title}.{extension}").into());
        std::fs::write(&path, text).with_context(|| format!("cannot write {}: check {option}", path.display()))?;
        anyhow::Ok(path)
    };
    reports.iter().for_each(|report| println!("\n{}", render::text(report)));
    let mut build = format!("release {RELEASE}");
    if commit != UNKNOWN_COMMIT {
        build += &format!(", commit {commit}");
    }
    let page = render::page(title, &[format!("{build}; seed {seed}"), machine.to_string()], reports);
    println!("report: {}", write("--report", report, "html", page)?.display());
    let results: Vec<_> =
        reports.iter().map(|report| Results { release: RELEASE, commit, seed, machine, report }).collect();
    let results: Value = if reports[0].name == title { json!(results[0]) } else { json!(results) };
    println!("results: {}", write("--json", json, "json", format!("{results:#}"))?.display());
    for conclusion in reports.iter().filter_map(render::conclusion) {
        println!("\n{conclusion}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failed_run_publishes_its_results_as_incomplete_unless_it_has_none() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let at = |name| Some(dir.path().join(name));
        let common = Common { json: at("json"), report: at("page"), dir: at("data"), ..Common::default() };
        for (samples, expected) in [(&[4711.0][..], "append is incomplete: no session"), (&[], "append: no session")] {
            let benchmark = async |_, _: &Run, report: &mut Report| {
                report.row("table", "case", "system").samples("measure", "ms", samples.iter().copied());
                anyhow::bail!("no session")
            };
            let error = execute("append", &["append"], common.clone(), Ok(()), benchmark).await.expect_err("it failed");
            assert_eq!(error.to_string(), expected);
            for name in ["json", "page"] {
                let text = std::fs::read_to_string(dir.path().join(name)).expect("the first run wrote it");
                assert!(text.contains("4711") && text.contains("append is incomplete: no session"), "{text}");
            }
        }
    }

    #[test]
    fn every_system_has_every_position_equally_often() {
        let mut positions = [[0; 5]; 5];
        for round in 0..10 {
            for (position, system) in turns(5, round).into_iter().enumerate() {
                positions[system][position] += 1;
            }
        }
        assert_eq!(positions, [[2; 5]; 5]);
        assert!(turns(0, 3).is_empty());
    }

    #[test]
    fn no_system_always_follows_the_same_one() {
        let before = |round| turns(4, round).windows(2).find(|pair| pair[1] == 2).map(|pair| pair[0]);
        let all: std::collections::BTreeSet<_> = (0..8).map(before).collect();
        assert_eq!(all, [None, Some(1), Some(3)].into());
    }
}
