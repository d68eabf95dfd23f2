//! `bench`: measures bequest, bare ZooKeeper and etcd in one run on one machine.
//!
//! Each of the [`benchmarks`] starts servers through a [`deployment`], puts a [`load`] on them, and adds records to a
//! [`report`]. The [`run`] then renders the reports. See `bench --help` and docs/reference/performance.md.
#![forbid(unsafe_code)]

mod benchmarks;
mod cli;
mod cost;
mod counters;
mod deployment;
mod interference;
mod load;
mod machine;
mod node;
mod options;
mod report;
mod run;
mod wait;

use std::process::ExitCode;

use anyhow::Result;
use bequest_harness::confine;
use clap::Parser;

use cli::{Command, Options};

fn main() -> ExitCode {
    let command = Options::parse().command;
    let filter = match command {
        // A node's log file explains why it took over.
        Command::Follow(_) | Command::Host(_) => "info,zookeeper_client=error",
        // Unreachable servers are expected, and need no warning for each attempt.
        _ => "warn,zookeeper_client=error",
    };
    tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_writer(std::io::stderr).init();
    // Namespaces must be entered before the runtime starts its threads.
    let namespaces = if command.needs_namespaces() { confine::enter() } else { Err("not requested".to_owned()) };
    match execute(command, namespaces) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::from(2)
        }
    }
}

#[tokio::main(flavor = "multi_thread")]
async fn execute(command: Command, namespaces: Result<(), String>) -> Result<()> {
    let (name, common, benchmarks) = match command {
        Command::Benchmark(benchmark) => (benchmark.name(), benchmark.common().clone(), vec![benchmark]),
        Command::All(all) => ("all", all.common.clone(), all.benchmarks()?),
        Command::Lead(options) | Command::Host(options) => return node::run(options).await,
        Command::Follow(options) => return node::run(node::Options { id: 2, ..options }).await,
    };
    let names: Vec<_> = benchmarks.iter().map(benchmarks::Benchmark::name).collect();
    run::execute(name, &names, common, namespaces, async |at, run, report| benchmarks[at].run(run, report).await).await
}
