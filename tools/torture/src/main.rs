//! `torture`: injects faults into two nodes and a ZooKeeper ensemble, and checks the history that clients observed.
//!
//! This is a black-box test. Nodes and servers are processes on separate simulated hosts, clients use the public HTTP
//! API, and the verdict rests on the responses that clients received. See `torture --help`.
#![forbid(unsafe_code)]

mod chain;
mod edn;
mod etcd;
mod fault;
mod gateway;
mod history;
mod http;
mod limits;
mod linear;
mod load;
mod membership;
mod nemesis;
mod network;
mod options;
mod plan;
mod report;
mod store;
mod upgrade;
mod verdict;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest_harness::{StoreKind, confine, data_folder, interruption, repeat_command};
use clap::Parser;

use fault::Kind;
use history::{Clock, Outcome, Record, Request, Value};
use http::Transport;
use load::{Client, Load, LoadConfig, SETS, SURGES, Shared};
use nemesis::Nemesis;
use options::{Api, Options, StoreChoice};
use plan::Plan;
use report::Report;
use upgrade::Releases;
use world::{Permitted, World};

/// How long a node's local state may lag behind.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const LOCAL_READ_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

fn main() -> ExitCode {
    let options = Options::parse();
    // This re-executes the program in private namespaces, so it must run before any thread starts.
    let in_namespaces = confine::enter();
    match run(options, &in_namespaces) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("torture: {error:#}");
            ExitCode::from(2)
        }
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn run(options: Options, in_namespaces: &Result<(), String>) -> Result<ExitCode> {
    let seed = options.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let (dir, temporary) = data_folder("torture", options.dir.as_deref())?;
    println!("torture: seed={seed}; data and logs are in {}", dir.display());
    // However this block ends, even by a signal, the processes are dropped, which kills them and waits for them.
    let outcome = tokio::select! {
        outcome = run_test(&options, in_namespaces, &dir, seed) => outcome,
        () = interruption() => Err(anyhow::anyhow!("interrupted; all processes were stopped")),
    };
    let succeeded = matches!(&outcome, Ok(code) if *code == ExitCode::SUCCESS);
    if temporary && !options.keep && succeeded {
        // A mount point cannot be removed. Errors are ignored, because leftover files do no harm.
        for disk in world::disks(&dir) {
            let _ = confine::run("umount", &[&disk.display().to_string()]);
        }
        let _ = std::fs::remove_dir_all(&dir);
    } else {
        if let Err(why) = world::keep_disks(&dir) {
            eprintln!("torture: the nodes' disks are not kept: {why}");
        }
        if !succeeded {
            eprintln!("torture: data and logs are kept in {}", dir.display());
        }
    }
    outcome
}

async fn run_test(options: &Options, in_namespaces: &Result<(), String>, dir: &Path, seed: u64) -> Result<ExitCode> {
    let links = in_namespaces.clone().and_then(|()| network::create());
    let disks = nemesis::disks_permitted(in_namespaces.is_ok(), dir);
    let store = options.snapshot_store.map(StoreChoice::kind).transpose()?;
    let wanted = wanted_faults(&options.faults, store)?;
    let releases = Releases::find(options.zookeeper.as_deref()).await;
    let upgrades = releases.as_ref().map(|_| ()).map_err(|error| format!("{error:#}"));
    let (kinds, skipped) = nemesis::available(&wanted, &links, &disks, &upgrades);
    let releases = releases.ok().filter(|_| kinds.contains(&Kind::MemberUpgrade));
    for (kind, why) in &skipped {
        println!("skipped: {} ({why})", kind.name());
    }
    anyhow::ensure!(!kinds.is_empty(), "none of the selected faults is available on this host");

    let clock = Clock::start();
    // The mounted disks are small, so they are used only if a fault needs to fill them.
    let permitted = Permitted { links: links.is_ok(), disks: kinds.contains(&Kind::DiskFull), store };
    let mut world = World::start(options, &permitted, releases, dir, clock).await?;
    let zookeeper = match &world.releases {
        Some(releases) => releases.describe(),
        None => world.ensemble.servers()[0].info().await.map_or_else(|_| String::new(), |info| info.version),
    };
    let shared = Shared::new(clock);
    let config = LoadConfig {
        nodes: world.client_addresses(),
        credentials: world.security.client(),
        clients: options.clients,
        pause: options.pause,
        timeout: options.timeout,
        seed,
        journal: (options.api == Api::Etcd).then(|| Arc::new(etcd::Journal::new(clock))),
    };
    let mut load = Load::start(&config, &shared);
    let mut workload = config.journal.clone().map(|journal| {
        let store = etcd::Store::new(config.timeout, &config.credentials, journal);
        etcd::Workload::start(&store, &config.nodes, config.pause, seed)
    });
    let mut nemesis = Nemesis::new(clock);
    nemesis.wait_until_served(&mut world, &shared, options.patience).await?;
    anyhow::ensure!(nemesis.served, "the group does not serve even without faults: {:?}", world.failures);
    nemesis.rounds.clear();
    let and_store = world.store.as_ref().map(|store| format!(" and the store {}", store.inner.url()));
    world.note(format!("serving, with ZooKeeper {zookeeper}{}", and_store.unwrap_or_default()));

    let mut plan = Plan::new(seed, &kinds, options.length);
    let began = Instant::now();
    while began.elapsed() < options.length && nemesis.served {
        let faults = plan.round();
        nemesis.run_round(&mut world, &mut load, &faults).await?;
        nemesis.wait_until_served(&mut world, &shared, options.patience).await?;
        if faults.iter().any(|fault| fault.kind == Kind::MemberUpgrade) {
            nemesis::wait_for_upgrade(&mut world, options.patience).await?;
        }
        if let Some(round) = nemesis.rounds.last().filter(|_| nemesis.served) {
            let after = round.served.seconds_since(round.faults_ended);
            world.note(format!("round {} ended, recovered after {after:.1} s", nemesis.rounds.len()));
        }
    }
    let minutes = began.elapsed().as_secs_f64() / 60.0;
    let mut records = load.stop().await;
    if let Some(workload) = &mut workload {
        workload.stop_writers().await;
    }
    world.note("stopped the clients; reading all keys");
    let (last, read) = last_reads(&mut world, &config, &shared, &records, options.patience).await;
    records.extend(read);
    check_local_states(&mut world, &Transport::new(LOCAL_READ_TIMEOUT, &config), &last).await;
    let mut etcd_fields = String::new();
    if let Some(workload) = workload {
        let findings = workload.finish(CATCH_UP_TIMEOUT).await;
        findings.violations().for_each(|text| world.fail(text));
        etcd_fields = format!(" {}", findings.summary());
    }
    let store_fields = inspect_store(&mut world).await;

    for invalid_response in shared.invalid_responses() {
        world.fail(format!("invalid response: {invalid_response}"));
    }
    for defect in world.defects() {
        world.fail(format!("defect in a log: {defect}"));
    }
    let verdict = verdict::judge(&records, &last);
    let served = nemesis.served;
    let clean = verdict.is_clean() && world.failures.is_empty() && served;
    let last_line = format!(
        "torture: minutes={minutes:.1} faults={} ops={} acked={} unknown={} lost={} twice={} sums={} failures={} \
         linearizable={} served={served}{etcd_fields}{store_fields}",
        nemesis.spans.len(),
        verdict.operations,
        verdict.acknowledged,
        verdict.unknown,
        verdict.lost,
        verdict.twice,
        if verdict.sums == 0 { "kept" } else { "broken" },
        world.failures.len(),
        verdict.refuted == 0,
    );
    let report = Report {
        seed,
        last_line: &last_line,
        clean,
        verdict: &verdict,
        failures: &world.failures,
        skipped: &skipped,
        zookeeper: &zookeeper,
        security: world.security.describe(),
        records: &records,
        spans: &nemesis.spans,
        rounds: &nemesis.rounds,
        events: &world.events,
    };
    write(&options.report, &report.html(), "--report")?;
    if let Some(path) = &options.edn {
        write(path, &edn::edn(&records), "--edn")?;
    }
    if !clean {
        write(&dir.join("history.edn"), &edn::edn(&records), "--dir")?;
        write(&dir.join("report.html"), &report.html(), "--dir")?;
    }
    for text in world.failures.iter().chain(&verdict.violations) {
        println!("FAILED: {text}");
    }
    print_fault_counts(&kinds, &nemesis);
    print_surges(&records);
    println!("checks in which a follower served writes and reads: {}", nemesis.follower_checks);
    println!("checks in which the gateway led to the leader: {}", nemesis.gateway_checks);
    println!("report: {}   to repeat: {}", options.report.display(), repeat_command("torture", seed));
    println!("{last_line}");
    Ok(if clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The faults that were asked for, or else all that apply to a run with this store.
fn wanted_faults(requested: &[Kind], store: Option<StoreKind>) -> Result<Vec<Kind>> {
    if let Some(kind) = requested.iter().find(|kind| !kind.applies_to(store)) {
        anyhow::bail!("the fault {} needs --snapshot-store s3", kind.name());
    }
    let kinds = if requested.is_empty() { Kind::ALL } else { requested };
    Ok(kinds.iter().copied().filter(|kind| kind.applies_to(store)).collect())
}

/// Checks that the group has used its store, and returns the verdict's fields about it.
async fn inspect_store(world: &mut World) -> String {
    let Some(store) = &world.store else { return String::new() };
    let objects = store.inner.objects().await.unwrap_or_else(|error| {
        world.fail(format!("cannot list the store: {error}"));
        Vec::new()
    });
    if objects.is_empty() {
        world.fail("the store holds no object");
    }
    format!(" objects={} object_bytes={}", objects.len(), objects.iter().map(|object| object.bytes).sum::<u64>())
}

/// Prints how often each kind of fault was injected, and names the kinds that never were.
fn print_fault_counts(kinds: &[Kind], nemesis: &Nemesis) {
    let count = |kind: &Kind| nemesis.spans.iter().filter(|span| span.fault.kind == *kind).count();
    let counts: Vec<String> = kinds.iter().map(|kind| format!("{}={}", kind.name(), count(kind))).collect();
    println!("faults: {}", counts.join(" "));
    let never: Vec<&str> = kinds.iter().filter(|kind| count(kind) == 0).map(|kind| kind.name()).collect();
    if !never.is_empty() {
        println!("not injected (run too short): {}", never.join(" "));
    }
}

fn print_surges(records: &[Record]) {
    let writes = records.iter().filter(|record| record.key.starts_with(SURGES) && record.request != Request::Read);
    let [acked, refused, unknown] = [Outcome::Done, Outcome::Refused, Outcome::Unknown]
        .map(|outcome| writes.clone().filter(|record| record.outcome == outcome).count());
    println!("writes in surges: {acked} acknowledged, {refused} refused, {unknown} unknown");
}

/// Reads the final value of every key in the history from the leader. Also returns the records of those reads.
async fn last_reads(
    world: &mut World,
    config: &LoadConfig,
    shared: &Arc<Shared>,
    records: &[Record],
    timeout: Duration,
) -> (BTreeMap<String, Value>, Vec<Record>) {
    let requested: BTreeSet<&str> =
        records.iter().filter(|record| record.request != Request::Scan).map(|record| record.key.as_str()).collect();
    // Sets have many keys, so each set is read with one scan of its prefix.
    let read_target = |key: &str| match key.strip_prefix(SETS).and_then(|rest| rest.split_once('/')) {
        Some((generation, _)) => format!("{SETS}{generation}/"),
        None => key.to_owned(),
    };
    let targets: BTreeSet<String> = requested.iter().map(|key| read_target(key)).collect();
    let (found, read) = Client::new(config, shared, 0).read_all(targets, timeout).await;
    let mut last = BTreeMap::new();
    for (target, answer) in found {
        match answer {
            Some(Outcome::Value(value)) => {
                last.insert(target, value);
            }
            Some(Outcome::Page(pairs)) => {
                let below = requested.range(target.as_str()..).take_while(|key| key.starts_with(&target));
                last.extend(below.map(|key| ((*key).to_owned(), None)));
                last.extend(pairs.into_iter().map(|(key, value)| (key, Some(value))));
            }
            _ => world.fail(format!("final read of {target} failed")),
        }
    }
    (last, read)
}

/// Checks that each node's local state matches the final reads, allowing it time to catch up.
async fn check_local_states(world: &mut World, client: &Transport, last: &BTreeMap<String, Value>) {
    for node in 0..world.nodes.len() {
        let began = Instant::now();
        loop {
            let differing = match client.local_state(world.addresses()[node]).await {
                Ok(local) => verdict::differences(node as u64 + 1, &local.into_iter().collect(), last),
                Err(failure) => vec![format!("node {}: {failure}", node + 1)],
            };
            if differing.is_empty() {
                break;
            }
            if began.elapsed() > CATCH_UP_TIMEOUT {
                differing.into_iter().for_each(|text| world.fail(text));
                break;
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

fn write(path: &Path, text: &str, option: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}: check {option}", path.display()))
}
