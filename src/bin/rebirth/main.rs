//! `rebirth`: crashes two nodes in ten ways while clients check that no acknowledged write is lost.
//!
//! This is a black-box test: nodes are processes, and clients use the public HTTP API. See `rebirth --help`.
#![forbid(unsafe_code)]

mod cargo;
mod clock;
mod journal;
mod ledger;
mod load;
mod options;
mod picture;
mod recovery;
mod register;
mod report;
mod schedule;
mod store;
mod stored;
mod summary;
mod value;
mod verify;
mod world;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, Result};
use bequest_harness::{data_folder, interruption, redact, repeat_command};
use clap::{CommandFactory, Parser};

use clock::Clock;
use journal::{Journal, Verbosity};
use ledger::Ledger;
use load::LoadSettings;
use options::{Options, Step};
use schedule::Run;
use store::{Choice, Store};
use summary::Summary;
use world::{Processes, World};

fn main() -> ExitCode {
    let message = match Options::try_parse().map(run) {
        Ok(Ok(code)) => return code,
        Ok(Err(error)) => format!("rebirth: {error:#}"),
        Err(usage) if usage.use_stderr() => usage.to_string(),
        Err(help) => help.exit(),
    };
    let arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());
    eprintln!("{}", redact(message.trim_end(), arguments));
    ExitCode::from(2)
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn run(mut options: Options) -> Result<ExitCode> {
    if let Some(dir) = &options.man_pages {
        clap_mangen::generate_to(Options::command(), dir)
            .with_context(|| format!("cannot write the man page to {}", dir.display()))?;
        return Ok(ExitCode::SUCCESS);
    }
    let seed = options.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let choice = options.snapshot_store.as_deref().map(Choice::parse).transpose()?;
    if options.zk.is_some() && options.steps.contains(&Step::H) {
        println!("skipping step h: an existing ZooKeeper is never killed");
        options.steps.retain(|step| *step != Step::H);
    }
    if (options.zk.is_some() || options.ensemble < 3) && options.steps.contains(&Step::J) {
        println!("skipping step j: it needs a private ensemble of at least three ZooKeeper servers");
        options.steps.retain(|step| *step != Step::J);
    }
    if options.steps.contains(&Step::F) && !options.requires_rebirth() {
        println!(
            "no snapshot is forced before step f: the WAL limit is above {} MiB",
            options::PADDED_WAL_BYTES_MAX >> 20
        );
    }
    if options.program.is_none() {
        cargo::build_node_program()?;
    }
    let (dir, temporary) = data_folder("rebirth", options.dir.as_deref())?;
    println!("rebirth: seed={seed}; data and logs are in {}", dir.display());
    // However the demonstration ends, even by an interruption, it drops its processes, which kills and reaps them.
    let mut store = None;
    let demonstration = async {
        if let Some(choice) = choice {
            store = Some(Store::start(choice, &dir.join("store"), &world::run_name(seed)).await?);
        }
        demonstrate(&options, &dir, seed, store.as_ref()).await
    };
    let outcome = tokio::select! {
        outcome = Box::pin(demonstration) => outcome,
        () = interruption() => Err(anyhow::anyhow!("interrupted; all processes were stopped")),
    };
    let succeeded = matches!(&outcome, Ok(code) if *code == ExitCode::SUCCESS);
    if let Some(store) = store {
        store.close(options.keep || !succeeded);
    }
    if temporary && !options.keep && succeeded {
        // Ignore a failure to delete it, which only leaves a temporary directory behind.
        let _ = std::fs::remove_dir_all(&dir);
    } else if !succeeded && std::fs::remove_dir(&dir).is_err() {
        // `remove_dir` fails unless the directory is empty, so the failed run has left something to inspect.
        eprintln!("rebirth: data and logs are kept in {}", dir.display());
    }
    outcome
}

async fn demonstrate(options: &Options, dir: &Path, seed: u64, store: Option<&Store>) -> Result<ExitCode> {
    let mut world = Processes::prepare(options, dir, seed, store).await?;
    let cleanup = match store {
        Some(store) if !options.keep => Some((store, world.group_uuid().await?)),
        _ => None,
    };
    let clock = Clock::start();
    let ledger = Arc::new(Ledger::new(clock, options.clients, load::SLOTS));
    let settings = LoadSettings {
        nodes: world.addresses().map(|address| address.http).to_vec(),
        clients: options.clients,
        pause: options.pause,
        attempt_timeout: options.attempt_timeout,
        seed,
    };
    for node in 0..2 {
        world.start(node)?;
    }
    let verbosity = if options.verbose { Verbosity::Full } else { Verbosity::FirstCycle };
    let mut journal = Journal::new(clock, verbosity);
    if let Some(store) = store {
        journal.use_store(store.url());
    }
    let run = Run::new(world, Arc::clone(&ledger), journal, settings, options, seed);
    let (journal, cycles) = run.all().await?;
    let summary = Summary::new(&journal, &ledger, cycles, seed);
    let report = report::html(&summary, &journal, &ledger.acks());
    std::fs::write(&options.report, report)
        .with_context(|| format!("cannot write the report to {}: check --report", options.report.display()))?;
    if let Some(path) = &options.picture {
        std::fs::write(path, picture::svg(&summary, &journal, &ledger.acks()))
            .with_context(|| format!("cannot write the picture to {}: check --picture", path.display()))?;
    }
    if let Some(path) = &options.json {
        let json = serde_json::to_vec_pretty(&summary.json(&journal))?;
        std::fs::write(path, json)
            .with_context(|| format!("cannot write the results to {}: check --json", path.display()))?;
    }
    if let Some((store, group)) = cleanup
        && summary.succeeded()
    {
        store.clean(group).await.with_context(|| format!("the run passed, but cleaning {} failed", store.url()))?;
    }
    println!("\n{}", summary.table());
    println!("{}", summary.rebirth_line());
    for violation in &summary.violations {
        println!("{:>7.2} s  VIOLATION: {}", violation.at.seconds(), violation.what);
    }
    for failure in &summary.failures {
        println!("FAILED: {failure}");
    }
    println!("report: {}   to repeat: {}", options.report.display(), repeat_command("rebirth", seed));
    println!("{}", summary.last_line());
    Ok(if summary.succeeded() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
