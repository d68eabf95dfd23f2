//! `groups`: many groups on one pair of nodes. What they cost while nothing happens, what they do together, and how
//! long it takes until all of them serve when a node dies.

pub(crate) mod host;
mod idle;
mod results;

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest::limits::default_limits;
use bequest_harness::stats::Spread;
use bequest_harness::{four_letter_word, Process, ZooKeeperServer};
use clap::Args;
use serde::Serialize;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::load::{Measured, Timing};
use crate::machine::{busy_seconds, resident_mib};
use crate::options::{chosen, seconds, within, Common};
use crate::outcome::{worth_telling, Outcome};
use crate::plan::{turns, Case, Kind};
use crate::warm::start_warm;
use host::{name, Answer, Order, Place, Report};
use idle::Idle;

/// Groups that are created at once.
const CREATORS: usize = 16;
/// A thousand groups take their time to be joined.
const START_LIMIT: Duration = Duration::from_secs(3600);
/// A pair is quiet when ZooKeeper wrote nothing for so long.
const QUIET: Duration = Duration::from_secs(1);
const QUIET_LIMIT: u32 = 60;
const BYTES: usize = 100;
const GROUPS_MAX: usize = 4096;
/// Writes in flight over all groups: about one in each of a thousand, four, and 64 in each.
const IN_FLIGHT: [usize; 3] = [1024, 4096, 64_000];
const IN_FLIGHT_MAX: usize = 65_536;

/// How many groups, and how to measure them.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Numbers of groups; 1,10,100,1000 by default.
    #[arg(long, value_name = "GROUPS", value_delimiter = ',', value_parser = within(GROUPS_MAX))]
    groups: Vec<usize>,
    /// Seconds of idle time to measure; 10 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    idle: Option<f64>,
    /// Seconds of load; 5 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    seconds: Option<f64>,
    /// Seconds of warm-up; 2 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    warm_up: Option<f64>,
    /// Writes in flight, over all groups together; 1024,4096,64000 by default.
    #[arg(long, value_name = "WRITES", value_delimiter = ',', value_parser = within(IN_FLIGHT_MAX))]
    in_flight: Vec<usize>,
    /// Number of repetitions; 3 by default.
    #[arg(long, value_name = "TIMES", value_parser = clap::value_parser!(u32).range(1..=1000))]
    repeat: Option<u32>,
    /// Also compares the failover of idle groups with and without leaders that are spread over both nodes.
    #[arg(long)]
    spread: bool,
}

impl Options {
    fn groups(&self) -> Vec<usize> {
        chosen(&self.groups, if self.common.quick { &[1, 10] } else { &[1, 10, 100, 1000] })
    }

    fn in_flight(&self) -> Vec<usize> {
        chosen(&self.in_flight, if self.common.quick { &IN_FLIGHT[..1] } else { &IN_FLIGHT })
    }

    fn idle(&self) -> Duration {
        Duration::from_secs_f64(self.idle.unwrap_or(if self.common.quick { 1.0 } else { 10.0 }))
    }

    fn timing(&self) -> Timing {
        let (warm_up, seconds) = if self.common.quick { (0.1, 0.3) } else { (2.0, 5.0) };
        Timing { warm_up: self.warm_up.unwrap_or(warm_up), seconds: self.seconds.unwrap_or(seconds) }
    }

    fn repeat(&self) -> u32 {
        self.repeat.unwrap_or(if self.common.quick { 1 } else { 3 })
    }
}

/// What was measured once with a number of groups.
#[derive(Clone, Debug, Serialize)]
struct Run {
    /// Seconds until all groups were there: created, joined by both nodes, led and followed.
    start: f64,
    /// While nothing is asked: transactions of ZooKeeper per second, by its own count.
    idle_writes: f64,
    /// Percent of a core: leader, follower, ZooKeeper.
    idle_cpu: [f64; 3],
    idle: Idle,
    /// One after the other, with ever more in flight.
    loads: Vec<Load>,
    /// Milliseconds from the leader's death until every group had acknowledged a write.
    all_serve: f64,
    /// The same of each group, counted from the order to write.
    served: Vec<f64>,
    /// Measured with `--spread`.
    spreading: Option<Spreading>,
}

/// The time from a node's death until every group had acknowledged a write, with and without spread leaders.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Spreading {
    with_ms: f64,
    without_ms: f64,
}

/// What was measured under one load.
#[derive(Clone, Debug, Default, Serialize)]
struct Load {
    /// Over all groups.
    in_flight: usize,
    measured: Measured,
    /// Percent of a core: leader, follower, ZooKeeper.
    cpu: [f64; 3],
    /// MiB after it, in the same order.
    resident: [u64; 3],
}

/// All repetitions with a number of groups.
#[derive(Clone, Debug, Serialize)]
struct Row {
    groups: usize,
    runs: Vec<Run>,
}

impl Row {
    /// Of each load.
    fn in_flight(&self) -> Vec<usize> {
        self.runs.first().into_iter().flat_map(|run| &run.loads).map(|load| load.in_flight).collect()
    }

    fn spread(&self, figure: impl Fn(&Run) -> f64) -> Option<Spread> {
        Spread::of(self.runs.iter().map(figure))
    }

    /// The load under which most is written.
    fn best_load(&self) -> usize {
        let rate = |load: usize| self.spread(|run| run.loads[load].measured.per_second()).map_or(0.0, |one| one.median);
        (0..self.in_flight().len()).max_by(|one, other| rate(*one).total_cmp(&rate(*other))).unwrap_or(0)
    }
}

/// Measures every number of groups.
pub(crate) async fn measure(options: &Options, dir: &Path, seed: u64) -> Result<Outcome> {
    let groups = options.groups();
    let mut rows: Vec<Row> = groups.iter().map(|groups| Row { groups: *groups, runs: Vec::new() }).collect();
    let all = async {
        for repetition in 0..options.repeat() {
            for turn in turns(groups.len(), seed.wrapping_add(u64::from(repetition))) {
                let count = groups[turn];
                let dir = dir.join(format!("groups-{count}-{repetition}"));
                let run = run(count, options, &dir, seed, repetition).await;
                let run = run.with_context(|| format!("{count} groups, repetition {}", repetition + 1))?;
                println!(
                "{count:>5} groups: ready after {:.1} s; idle {:.2} writes/s; {:.0?} writes/s; all serve after {:.0} ms",
                run.start,
                run.idle_writes,
                run.loads.iter().map(|load| load.measured.per_second()).collect::<Vec<_>>(),
                run.all_serve
            );
                rows[turn].runs.push(run);
                options.common.discard(&dir);
            }
        }
        Ok(())
    };
    let ended = all.await;
    rows.retain(|row| !row.runs.is_empty());
    let ended = worth_telling(ended, !rows.is_empty())?;
    let timing = options.timing();
    let mut about = vec![
        format!("{} repetitions; each begins with a new ZooKeeper and new nodes", options.repeat()),
        format!("idle: {:?} without a request; ZooKeeper's transactions are counted by its zxid", options.idle()),
        "per group: the cost of one more idle group, between the lowest and the highest count".to_owned(),
        format!("load: {BYTES} bytes, {:?} in flight over all groups, {} s", options.in_flight(), timing.seconds),
        "fault: kill -9 of the node that leads all groups; each is written to until it acknowledges".to_owned(),
        "both nodes are processes with the library; the load is made in the leader's".to_owned(),
    ];
    if options.spread {
        about.push(
            "idle failover: new groups and nodes; the killed node leads half with spreading, else all".to_owned(),
        );
    }
    Ok(Outcome {
        name: "groups",
        about,
        text: results::text(&rows),
        html: results::html(&rows),
        ratios: results::ratios(&rows),
        json: json!({ "measurements": rows }),
        ended,
    })
}

/// A node's process, and the connection over which it is told what to do.
struct Host {
    process: Process,
    control: BufReader<TcpStream>,
}

impl Host {
    async fn start(id: u64, keeper: &str, groups: usize, dir: &Path, seed: u64, spread: bool) -> Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let disk = dir.join(format!("node-{id}"));
        let place =
            Place { id, keeper: keeper.to_owned(), disk, groups, control: listener.local_addr()?, seed, spread };
        let program = std::env::current_exe().context("cannot find this program")?;
        let builder = Process::builder(program).name(format!("node {id}")).args(place.arguments());
        let process = builder.log(dir.join(format!("node-{id}.log"))).spawn()?;
        // It connects when it has joined all groups.
        let connection = tokio::select! {
            connection = tokio::time::timeout(START_LIMIT, listener.accept()) => connection,
            status = process.wait() => anyhow::bail!("node {id} exited, {status}; its log:\n{}", process.log_tail()),
        };
        let (connection, _) = connection.map_err(|_| process.not_ready("it to join its groups", START_LIMIT))??;
        connection.set_nodelay(true)?;
        Ok(Self { process, control: BufReader::new(connection) })
    }

    async fn tell(&mut self, order: Order) -> Result<()> {
        let mut line = serde_json::to_string(&order)?;
        line.push('\n');
        Ok(self.control.write_all(line.as_bytes()).await?)
    }

    async fn answer(&mut self) -> Result<Answer> {
        let mut answer = String::new();
        if self.control.read_line(&mut answer).await? == 0 {
            self.process.check_running()?;
            anyhow::bail!("a node hung up; the end of its log:\n{}", self.process.log_tail());
        }
        serde_json::from_str::<Report>(&answer)?.map_err(anyhow::Error::msg)
    }

    async fn order(&mut self, order: Order) -> Result<Answer> {
        self.tell(order).await?;
        self.answer().await
    }
}

async fn run(groups: usize, options: &Options, dir: &Path, seed: u64, repetition: u32) -> Result<Run> {
    std::fs::create_dir_all(dir).context("cannot make a folder")?;
    let server = start_warm(&options.common, dir).await?;
    let zk = format!("zk://{}/groups", server.address());
    let began = Instant::now();
    let (mut leader, follower) = start_pair(&zk, groups, dir, seed, false).await?;
    leader.order(Order::Pair).await?;
    let start = began.elapsed().as_secs_f64();

    let pids = [leader.process.pid(), follower.process.pid(), server.pid().unwrap_or(0)];
    quiet(&server).await?;
    let usage = Usage::begin(pids);
    let before = zxid(&server).await?;
    let mut idle = Idle::measure(&server, [pids[0], pids[1]], options.idle()).await?;
    let idle_writes = (zxid(&server).await? - before) as f64 / usage.began.elapsed().as_secs_f64();
    let idle_cpu = usage.percent();
    idle.heap_bytes = idle::live_heap_bytes(&server).await?;
    // The collection pauses ZooKeeper, which may move a leadership.
    leader.order(Order::Pair).await?;

    let mut loads = Vec::new();
    for in_flight in options.in_flight() {
        let case = Case { kind: Kind::Append, bytes: BYTES, in_flight, writers: 0 };
        let usage = Usage::begin(pids);
        let measured = leader.order(Order::Measure(case, options.timing())).await?.measured;
        loads.push(Load { in_flight, measured, cpu: usage.percent(), resident: pids.map(resident_mib) });
    }
    // Whoever was not able to lead all the time gets back what it lost.
    leader.order(Order::Pair).await?;

    let (all_serve, served) = fail_over(leader, follower).await?;
    let spreading = match options.spread {
        true => Some(compare_spreading(&server, groups, dir, seed, repetition).await?),
        false => None,
    };
    Ok(Run { start, idle_writes, idle_cpu, idle, loads, all_serve, served, spreading })
}

/// Each side gets new groups and nodes, and they take turns to go first.
async fn compare_spreading(
    server: &ZooKeeperServer,
    groups: usize,
    dir: &Path,
    seed: u64,
    repetition: u32,
) -> Result<Spreading> {
    let mut times = Spreading::default();
    let mut sides = [("with", true, &mut times.with_ms), ("without", false, &mut times.without_ms)];
    sides.rotate_left(repetition as usize % 2);
    for (side, spread, millis) in sides {
        let (zk, dir) = (format!("zk://{}/{side}", server.address()), dir.join(side));
        std::fs::create_dir_all(&dir).context("cannot make a folder")?;
        let (mut leader, follower) = start_pair(&zk, groups, &dir, seed, spread).await?;
        let placed = if spread { Order::LeadHalf } else { Order::Pair };
        leader.order(placed).await?;
        quiet(server).await?;
        leader.order(placed).await?;
        (*millis, _) = fail_over(leader, follower).await?;
        println!("{groups:>5} groups: idle failover {side} spreading: {millis:.0} ms");
    }
    Ok(times)
}

/// Creates the groups, and starts the second node once the first leads them all.
async fn start_pair(zk: &str, groups: usize, dir: &Path, seed: u64, spread: bool) -> Result<(Host, Host)> {
    create(zk, groups).await.context("the groups are not created")?;
    let mut leader = Host::start(1, zk, groups, dir, seed, spread).await?;
    leader.order(Order::Lead).await?;
    Ok((leader, Host::start(2, zk, groups, dir, seed, spread).await?))
}

/// Kills the leader. Returns [`Run::all_serve`] and [`Run::served`].
async fn fail_over(leader: Host, mut follower: Host) -> Result<(f64, Vec<f64>)> {
    let death = Instant::now();
    leader.process.kill_now()?;
    follower.tell(Order::ServeAll).await?;
    let served = follower.answer().await?.served;
    Ok((death.elapsed().as_secs_f64() * 1e3, served))
}

async fn create(zk: &str, groups: usize) -> Result<()> {
    // The first one makes the cluster.
    crate::node::create(zk, &name(0), default_limits()).await?;
    let next = Arc::new(AtomicUsize::new(1));
    let creators: Vec<_> = (0..CREATORS.min(groups))
        .map(|_| {
            let (zk, next) = (zk.to_owned(), next.clone());
            tokio::spawn(async move {
                loop {
                    let group = next.fetch_add(1, Relaxed);
                    if group >= groups {
                        return anyhow::Ok(());
                    }
                    crate::node::create(&zk, &name(group), default_limits()).await?;
                }
            })
        })
        .collect();
    for creator in creators {
        creator.await??;
    }
    Ok(())
}

/// Waits until nothing is written any more of what the start left to be done; gives up silently, since idle writes are
/// what is measured next.
async fn quiet(server: &ZooKeeperServer) -> Result<()> {
    for _ in 0..QUIET_LIMIT {
        let before = zxid(server).await?;
        tokio::time::sleep(QUIET).await;
        if zxid(server).await? == before {
            break;
        }
    }
    Ok(())
}

/// How many transactions there were, by ZooKeeper's own count.
async fn zxid(server: &ZooKeeperServer) -> Result<u64> {
    let answer = four_letter_word(server.address(), "srvr").await?;
    let line = answer.lines().find_map(|line| line.strip_prefix("Zxid: 0x"));
    let zxid = line.and_then(|zxid| u64::from_str_radix(zxid.trim(), 16).ok());
    zxid.with_context(|| format!("unexpected response: {answer}"))
}

/// What processes use from a moment on.
struct Usage {
    pids: [u32; 3],
    began: Instant,
    before: [f64; 3],
}

impl Usage {
    fn begin(pids: [u32; 3]) -> Self {
        Self { pids, began: Instant::now(), before: pids.map(busy_seconds) }
    }

    /// Of one core.
    fn percent(&self) -> [f64; 3] {
        let elapsed = self.began.elapsed().as_secs_f64();
        let mut percent = self.pids.map(busy_seconds);
        percent.iter_mut().zip(self.before).for_each(|(now, before)| *now = (*now - before) / elapsed * 100.0);
        percent
    }
}
