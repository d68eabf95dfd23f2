//! `rebirth`: recovery from ZooKeeper after both disks are lost, and the sustained writes whose snapshots keep it short.

mod aged;
mod recovery;
mod sustained;

use std::time::{Duration, Instant};

use anyhow::Result;
use bequest_harness::parse_duration_in;
use clap::{Args, ValueEnum};

use crate::cost::Cost;
use crate::deployment::Deployment;
use crate::deployment::nodes::Nodes;
use crate::options::{Common, Program, chosen, seconds, selects, size, size_in_words, within};
use crate::report::{Report, millis};
use crate::run::Run;
use recovery::{Source, Tail};

const STATE_BYTES_MAX: u64 = 400 << 20;
const TAILS: [Tail; 8] = [
    Tail::Entries(1),
    Tail::Entries(1000),
    Tail::Entries(10_000),
    Tail::Entries(100_000),
    Tail::Bytes(1 << 20),
    Tail::Bytes(16 << 20),
    Tail::Bytes(64 << 20),
    Tail::Bytes(256 << 20),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Rebirth from the log.
    Tails,
    /// Rebirth from a snapshot.
    Snapshots,
    /// Rebirth of a small state after a long run, compared with an empty group.
    Aged,
    /// Sustained writes.
    Steady,
}

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(super) common: Common,
    /// Only these parts, separated by commas.
    #[arg(long, value_name = "PARTS", value_delimiter = ',')]
    only: Vec<Part>,
    /// Tails of the log: entries written one by one, or bytes; 1,1000,10000,100000,1MiB,16MiB,64MiB,256MiB by default.
    #[arg(long, value_name = "TAILS", value_delimiter = ',')]
    tails: Vec<Tail>,
    /// Sizes of the state that the snapshot holds; 1MiB,16MiB,64MiB,256MiB by default.
    #[arg(long, value_name = "BYTES", value_delimiter = ',', value_parser = state)]
    snapshots: Vec<u64>,
    /// Rebirths per size; 5 by default. At most 16, because more terms would trigger a snapshot.
    #[arg(long, value_name = "TIMES", value_parser = within(16))]
    repeat: Option<usize>,
    /// Seconds of load that make a long run; 30 by default. At least a tenth of it precedes each further rebirth.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    age: Option<Duration>,
    /// State sizes for sustained writes; 1MiB,64MiB,256MiB by default.
    #[arg(long, value_name = "BYTES", value_delimiter = ',', value_parser = state)]
    states: Vec<u64>,
    /// Minutes of writing at each of these sizes; 10 by default.
    #[arg(long, value_name = "MINUTES", value_parser = minutes)]
    minutes: Option<Duration>,
    /// Uses the 30 ms failover timers during sustained writes, to count the needless failovers that they cause.
    #[arg(long)]
    fast_failover: bool,
    #[command(flatten)]
    program: Program,
}

fn state(text: &str) -> Result<u64, String> {
    let bytes = Some(size(text)?).filter(|bytes| (1..=STATE_BYTES_MAX).contains(bytes));
    bytes.ok_or_else(|| format!("expected 1B to {} MiB", STATE_BYTES_MAX >> 20))
}

fn minutes(text: &str) -> Result<Duration, String> {
    let time = parse_duration_in(Duration::from_secs(60), text).ok();
    time.filter(|time| (0.02..=1440.0).contains(&(time.as_secs_f64() / 60.0)))
        .ok_or_else(|| "expected 0.02 to 1440 minutes".to_owned())
}

pub(super) async fn run(options: &Options, run: &Run, report: &mut Report) -> Result<()> {
    let (has, program) = (|part| selects(&options.only, &part), &options.program.find()?);
    let repeat = options.repeat.unwrap_or(run.quick_or(1, 5));
    let age = options.age.unwrap_or(Duration::from_secs(run.quick_or(1, 30)));
    let length = options.minutes.unwrap_or(Duration::from_secs(run.quick_or(3, 600)));
    let tails = chosen(&options.tails, run.quick_or(&[Tail::Entries(1), Tail::Bytes(1 << 20)][..], &TAILS));
    let snapshots = chosen(&options.snapshots, run.quick_or(&[1 << 20][..], &[1 << 20, 16 << 20, 64 << 20, 256 << 20]));
    let states = chosen(&options.states, run.quick_or(&[1 << 20][..], &[1 << 20, 64 << 20, 256 << 20]));
    report.about(format!("each size {repeat} times, alternating between bequest and the bare reader"));
    report
        .about("bequest: from the start of both processes, whose disks were deleted, to the first acknowledged write");
    report
        .about("bare reader: from connecting to the last byte; 32 requests in flight, for one large znode or 64 small");
    report.about("tails of bytes are values of 4096 bytes; entries are values of 100, a segment each");
    report.about(format!("long run: {age:.0?} of small writes over HTTP, then more before each rebirth"));
    report.about(format!(
        "steady: {length:.1?} of small writes, {} in flight in the leader's process",
        sustained::IN_FLIGHT
    ));

    let (mut recoveries, mut aged, mut sustained) = (Vec::new(), Vec::new(), Vec::new());
    let ended = async {
        let tails = tails.into_iter().map(Source::Tail).filter(|_| has(Part::Tails));
        for source in tails.chain(snapshots.into_iter().map(Source::Snapshot).filter(|_| has(Part::Snapshots))) {
            let measure = async |deployment: Deployment<'_>| {
                recovery::measure(&deployment.closed()?, program, source, repeat).await
            };
            recoveries.push(Deployment::part(run, &source.title(), measure).await?);
        }
        if has(Part::Aged) {
            let measure = async |deployment| aged::measure(&deployment, program, age, repeat as u32).await;
            aged = Deployment::part(run, "small state after a long run", measure).await?;
        }
        for state in states.into_iter().filter(|_| has(Part::Steady)) {
            let measure =
                async |deployment| sustained::measure(&deployment, state, length, options.fast_failover).await;
            sustained
                .push(Deployment::part(run, &format!("sustained writes to {}", size_in_words(state)), measure).await?);
        }
        Ok(())
    };
    let ended = ended.await;
    recoveries.iter().for_each(|series| series.record(report));
    aged::record(&aged, report);
    sustained.iter().for_each(|sustained| sustained.record(report));
    report.detail("measurements", recoveries);
    report.detail("aged", aged);
    report.detail("steady", sustained);
    ended
}

/// Kills both nodes, deletes their disks and starts them. Returns the milliseconds until the first write, and the cost.
async fn time_rebirth(nodes: &mut Nodes) -> Result<(f64, Cost)> {
    nodes.destroy().await?;
    let (before, began) = (Cost::so_far(), Instant::now());
    nodes.cluster.start()?;
    let served = nodes.first_write().await?;
    let cost = Cost::so_far().since(before);
    nodes.leader().await?;
    Ok((millis(served - began), cost))
}
