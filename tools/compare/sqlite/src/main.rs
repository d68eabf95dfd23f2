//! Benchmarks `examples/sqlite` beside hiqlite 0.15.3, on loopback and in under four
//! minutes. It is outside the workspace. `--quick` only checks that it works. `--dir` moves the data
//! from `/var/tmp`; on a tmpfs, syncs cost nothing.
//!
//! ```sh
//! scripts/cargo build --release -p bequest-sqlite
//! cargo run --release --manifest-path tools/compare/sqlite/Cargo.toml --target-dir target/compare -- \
//!     run target/release/bequest-sqlite
//! ```
//!
//! | System | Processes | A write is acknowledged | SQLite's `synchronous` |
//! |---|---|---|---|
//! | `example` | Two nodes, and three ZooKeeper servers with `deploy/zoo.cfg` | Once two ZooKeeper servers have synced it | `NORMAL` |
//! | `hiqlite` | Three nodes with the default settings | Before any sync. The log is synced every 200 ms, so a power failure can lose acknowledged writes. | `OFF` |
//! | `hiqlite-sync` | The same with `LogSync::Immediate` | Once two nodes have synced it | `OFF` |
//!
//! hiqlite has the features `sqlite` and `auto-heal`, and runs behind the example's routes on the same HTTP server. All
//! systems stay up during the run and take turns. ZooKeeper's JVMs first get 20 s of load to warm up.
//!
//! - **Load** is closed-loop over HTTP/1.1, from one thread. Each request inserts one row of about 100 bytes. After every
//!   trial, a linearizable count must equal the acknowledged inserts, and the table is emptied.
//! - **Throughput** is measured at the leader with 1, 64 and 256 clients, in three rounds of 2 s in rotating order.
//! - **Latency** is that of one client at the leader: alone, beside a linearizable query of about 5 s on the leader, and
//!   beside a busy thread of the benchmark. The query keeps one core busy. The thread takes as much CPU without using the
//!   database, so it shows how much of the difference is competition for cores.
//! - **Failover** is the longest gap between one client's acknowledgements after SIGKILL of the leader. The client writes
//!   to a follower and retries 1 ms after an error. Every 50 ms without an acknowledgement, it also sends the insert to the
//!   next survivor. There are three kills, and each node has caught up before the next. The example sets `fast_failover` to
//!   30 ms. hiqlite keeps its default election timeout of 1.5 to 3 s. Its gap includes the time that its embedded client
//!   takes to find the new leader, which it looks for five times at intervals of 1 s, and then every 5 s.

mod deployment;
mod front;
mod http;
mod load;

use std::path::{Path, PathBuf};
use std::slice::from_ref;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bequest_harness::stats::percentile;
use clap::Parser;
use serde_json::json;
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use deployment::Deployment;
use http::TIMEOUT;
use load::Inserts;

const CLIENTS: [usize; 3] = [1, 64, 256];
/// During a failover, a client repeats an insert that has no answer after this time.
const RESEND_AFTER: Duration = Duration::from_millis(50);
/// Keeps one core busy, and reads no table.
const SLOW_QUERY: &str =
    "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < ?1) SELECT count(*) AS n FROM c";

/// Benchmarks the SQLite example beside hiqlite.
#[derive(Parser)]
enum Command {
    /// Runs the benchmark. It needs Java, and ZooKeeper from Debian or in ZOOKEEPER_HOME.
    Run {
        /// The program `bequest-sqlite`, from a release build.
        example: PathBuf,
        /// Where to create the data directory. On a tmpfs, syncs cost nothing.
        #[arg(long, default_value = "/var/tmp")]
        dir: PathBuf,
        /// Only checks that the benchmark works.
        #[arg(long)]
        quick: bool,
    },
    #[command(hide = true)]
    Hiqlite(front::Options),
}

struct Plan {
    /// For ZooKeeper's JIT compilers, which would otherwise take CPU from every system.
    warm_up: Duration,
    trial: Duration,
    rounds: usize,
    query: Duration,
    kills: usize,
}

fn main() -> Result<()> {
    let (example, dir, quick) = match Command::parse() {
        Command::Hiqlite(options) => return Runtime::new()?.block_on(front::serve(options)),
        Command::Run { example, dir, quick } => (example, dir, quick),
    };
    let seconds = Duration::from_secs;
    let plan = match quick {
        false => Plan { warm_up: seconds(20), trial: seconds(2), rounds: 3, query: seconds(5), kills: 3 },
        true => Plan { warm_up: seconds(1), trial: seconds(1) / 2, rounds: 1, query: seconds(1), kills: 2 },
    };
    let dir = tempfile::tempdir_in(&dir).with_context(|| format!("cannot use --dir {}", dir.display()))?;
    // One thread for all clients leaves the most time to the servers.
    let result = Builder::new_current_thread().enable_all().build()?.block_on(compare(&example, dir.path(), &plan));
    result.with_context(|| format!("the benchmark failed; its logs are in {}", dir.keep().display()))
}

async fn compare(example: &Path, dir: &Path, plan: &Plan) -> Result<()> {
    let started = Instant::now();
    let mut systems =
        [Deployment::example(example, dir).await?, Deployment::hiqlite(false, dir)?, Deployment::hiqlite(true, dir)?];
    println!("{}\n{}\n\nDurability", load::CREATE, load::INSERT);
    for system in &systems {
        println!("{:14}{}", system.name, system.durability);
        system.leader().await?.execute(load::CREATE, json!([])).await?;
        insert(system, 64, plan.trial).await?;
    }
    insert(&systems[0], 8, plan.warm_up).await?;
    for clients in CLIENTS {
        throughput(&systems, clients, plan).await?;
    }
    println!("\nLatency of one client in ms: median / 99th percentile / maximum. The query keeps a core busy.");
    for system in &systems {
        latency(system, plan.query).await?;
    }
    // Syncs do not change hiqlite's timers, so its second configuration is left out.
    println!("\nFailover after SIGKILL of the leader, in ms: median (range) of {} kills", plan.kills);
    println!("The example has a fast timeout of 30 ms, and hiqlite its default election timeout of 1.5 to 3 s.");
    for system in &mut systems[..2] {
        failover(system, plan.kills).await?;
    }
    println!("\nEvery acknowledged row was found. The run took {:.0?}.", started.elapsed());
    Ok(())
}

async fn insert(system: &Deployment, clients: usize, duration: Duration) -> Result<Inserts> {
    let wait = async {
        sleep(duration).await;
        Ok(())
    };
    Ok(load::run(from_ref(system.leader().await?), clients, TIMEOUT, wait).await.context(system.name)?.0)
}

async fn throughput(systems: &[Deployment], clients: usize, plan: &Plan) -> Result<()> {
    let mut rates = vec![Vec::new(); systems.len()];
    for round in 0..plan.rounds {
        for turn in (round..round + systems.len()).map(|turn| turn % systems.len()) {
            rates[turn].push(insert(&systems[turn], clients, plan.trial).await?.per_second());
        }
    }
    println!("\nInserts per second with clients={clients}: median (range) of {}", plan.rounds);
    systems.iter().zip(rates).for_each(|(system, rates)| println!("{:14}{}", system.name, spread(&rates)));
    Ok(())
}

async fn latency(system: &Deployment, duration: Duration) -> Result<()> {
    let leader = system.leader().await?;
    let query = async |steps: u64| {
        let began = Instant::now();
        ensure!(leader.query(SLOW_QUERY, steps).await? == steps, "the slow query gave a wrong result");
        Ok(began.elapsed())
    };
    let (sample, alone) = (2_000_000, insert(system, 1, duration).await?);
    // Under the same load as the real one.
    let (_, sample_took) = load::run(from_ref(leader), 1, TIMEOUT, query(sample)).await?;
    let steps = (sample as f64 * duration.div_duration_f64(sample_took)) as u64;
    let (beside_query, took) = load::run(from_ref(leader), 1, TIMEOUT, query(steps)).await?;
    // The control: it takes as much CPU as the query, but holds none of the database's locks or threads.
    let spin = move || {
        let began = Instant::now();
        while began.elapsed() < duration {}
    };
    let spinning = async { Ok(tokio::task::spawn_blocking(spin).await?) };
    let (beside_spin, ()) = load::run(from_ref(leader), 1, TIMEOUT, spinning).await?;
    let query = format!("beside a query of {took:.1?}");
    for (case, inserts) in [("alone", alone), (&query, beside_query), ("beside a busy thread", beside_spin)] {
        let [median, high, max] = [0.5, 0.99, 1.0].map(|quantile| inserts.latency_ms(quantile));
        println!("{:14}{case:26}{median:.3} / {high:.3} / {max:.1}", system.name);
    }
    Ok(())
}

async fn failover(system: &mut Deployment, kills: usize) -> Result<()> {
    let mut gaps = Vec::new();
    for _ in 0..kills {
        let leader = system.settle().await?;
        let mut survivors: Vec<_> = system.nodes.iter().map(|node| node.endpoint.clone()).collect();
        survivors.remove(leader);
        let kill = async {
            sleep(Duration::from_secs(1)).await;
            let killed = Instant::now();
            system.nodes[leader].process.kill().await?;
            // The last insert then starts after the kill, or is held up by it.
            sleep(Duration::from_millis(100)).await;
            Ok(killed)
        };
        let (inserts, killed) = load::run(&survivors, 1, RESEND_AFTER, kill).await.context(system.name)?;
        let gap = inserts.longest_gap(killed).context("no insert succeeded before the kill")?;
        gaps.push(gap.as_secs_f64() * 1e3);
        system.nodes[leader].restart()?;
    }
    println!("{:14}{}", system.name, spread(&gaps));
    Ok(())
}

fn spread(sample: &[f64]) -> String {
    let [median, min, max] = [0.5, 0.0, 1.0].map(|at| percentile(sample.iter().copied(), at).unwrap_or(f64::NAN));
    format!("{median:.0} ({min:.0} to {max:.0})")
}
