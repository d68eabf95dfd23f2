//! `overload`: a busy client offers multiples of the capacity, beside a quiet client.

mod results;
mod system;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use bequest::limits::default_limits;
use bequest_harness::{Process, longest_gap};
use clap::Args;

use crate::deployment::{Deployment, etcd_addresses, etcd_settings};
use crate::load::scheduled::{Caller, TIMEOUT, Transport};
use crate::load::values::{SMALL_BYTES, Values};
use crate::load::{self, Case, Timing, grpc};
use crate::node;
use crate::options::{Common, Program, VALUE_BYTES_MAX, seconds, selects, within};
use crate::report::{Report, millis};
use crate::run::Run;
use results::Row;
use system::System;

const CONTENDERS: [&str; 3] = ["bequest", "embedded", "etcd"];
/// Multiples of the capacity.
const LOADS: [f64; 4] = [0.5, 1.0, 2.0, SURGE];
const SURGE: f64 = 3.0;
/// Puts per second. It is also the resolution of the downtime.
const QUIET_RATE: f64 = 50.0;
/// What is in flight while the capacity is measured.
const WINDOW_BYTES: usize = 8 << 20;
const WINDOW_CALLS_MAX: usize = 1024;
const WARM_UP_MAX: Duration = Duration::from_secs(8);

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(super) common: Common,
    /// Only these systems, separated by commas. In `embedded`, each client has its own group.
    #[arg(long, value_name = "CONTENDERS", value_delimiter = ',', value_parser = CONTENDERS)]
    only: Vec<String>,
    /// Size of the busy client's values.
    #[arg(long, value_name = "BYTES", default_value = "65536", value_parser = within(VALUE_BYTES_MAX))]
    bytes: usize,
    /// Length of each load; 8 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    seconds: Option<Duration>,
    #[command(flatten)]
    program: Program,
}

pub(super) async fn run(options: &Options, run: &Run, report: &mut Report) -> Result<()> {
    let (bytes, length) = (options.bytes, options.seconds.unwrap_or(Duration::from_millis(run.quick_or(500, 8000))));
    report.about("bequest and embedded: two nodes on three ZooKeeper servers; etcd: three members");
    report.about(format!("busy client: puts of {bytes} bytes, for {length:?} at each multiple of the capacity"));
    report.about(format!(
        "quiet client: {QUIET_RATE} puts of {SMALL_BYTES} bytes per second; its p99 includes failed puts"
    ));
    report
        .about(format!("useful: puts acknowledged within their timeout of {TIMEOUT:?}, in the second half of a load"));
    report.about("unsent: puts that the generator skipped for lack of memory or CPU");
    report.about("downtime: the quiet client's, when the leader is killed halfway and both clients call a follower");
    report.about("an outage that outlasts the load counts only until its end");
    let window = run.quick_or(4, (WINDOW_BYTES / bytes).min(WINDOW_CALLS_MAX));
    let mut sweep = Sweep { bytes, length, window, values: Values::new(run.seed), rows: Vec::new() };
    let ended = async {
        for name in CONTENDERS.into_iter().filter(|name| selects(&options.only, &name.to_string())) {
            Deployment::part(run, name, async |deployment| measure(name, options, &deployment, &mut sweep).await)
                .await?;
        }
        Ok(())
    };
    let ended = ended.await;
    results::record(&sweep.rows, report);
    ended
}

/// Starts, measures and stops one system.
async fn measure(name: &'static str, options: &Options, deployment: &Deployment<'_>, sweep: &mut Sweep) -> Result<()> {
    if name == "etcd" {
        let etcd = deployment.etcd(name, etcd_settings(options.bytes)).await?;
        let processes = etcd.members().iter().map(|member| member.process()).collect();
        return sweep.run(name, &System::Servers(etcd_addresses(&etcd), processes)).await;
    }
    let ensemble = deployment.zookeeper(3, WARM_UP_MAX).await?;
    if name == "embedded" {
        let nodes =
            node::embed(deployment, &format!("zk://{}/overload", ensemble.addresses()), &["busy", "quiet"]).await?;
        return sweep.run(name, &System::Embedded(&nodes[0].1)).await;
    }
    let mut nodes = deployment.nodes(name, &ensemble, &options.program.find()?)?;
    nodes.launch(default_limits(), &["--api=etcd"]).await?;
    let processes = nodes.cluster.nodes.iter().filter_map(|node| node.process.as_ref()).collect();
    sweep.run(name, &System::Servers(nodes.cluster.addresses().to_vec(), processes)).await
}

/// Offers every load to one system after the other.
struct Sweep {
    bytes: usize,
    length: Duration,
    /// Calls in flight while the capacity is measured.
    window: usize,
    values: Values,
    rows: Vec<Row>,
}

impl Sweep {
    async fn run(&mut self, contender: &'static str, system: &System<'_>) -> Result<()> {
        let loads = async {
            let capacity = self.capacity(system).await?;
            let row = |load| Row { contender, capacity, load, ..Row::default() };
            for load in LOADS {
                self.offer(row(load), system.connect().await?, None).await?;
            }
            if let System::Servers(addresses, processes) = system {
                let leader = grpc::leader(addresses).await?;
                let follower = system::connect(addresses[(leader + 1) % addresses.len()]).await?;
                self.offer(row(SURGE), follower, Some(processes[leader])).await?;
            }
            Ok(())
        };
        tokio::select! {
            ended = loads => ended,
            () = system.compact() => unreachable!("compaction never ends"),
        }
    }

    /// Waits for a put of each client, so that no load starts behind the queue of the previous one.
    async fn callers(&self, transports: [Transport; 2]) -> Result<[Arc<Caller>; 2]> {
        let callers = transports
            .map(|transport| Arc::new(Caller { transport, values: self.values.clone(), scattered_keys: None }));
        for caller in &callers {
            load::fill(caller, 0..1, SMALL_BYTES, 1).await?;
        }
        Ok(callers)
    }

    /// Puts per second in a closed loop.
    async fn capacity(&self, system: &System<'_>) -> Result<f64> {
        let [busy, _] = self.callers(system.connect().await?).await?;
        // The JVM takes longer to warm up under this load than under the general one.
        let timing = Timing::new(self.length * 5 / 2, self.length / 2);
        let measured = load::measure(&busy, Case::writes(self.bytes, self.window), timing).await?;
        ensure!(measured.answered_ever > 0, "no put succeeded: {:?}", measured.errors);
        // A short measurement can fall into a stall.
        Ok(measured.answered.max(1) as f64 / measured.seconds)
    }

    /// Offers the load of `row`, and kills `victim` halfway.
    async fn offer(&mut self, row: Row, transports: [Transport; 2], victim: Option<&Process>) -> Result<()> {
        println!("{}: offering {} times {:.0} puts per second", row.contender, row.load, row.capacity);
        let [busy, quiet] = self.callers(transports).await?;
        let busy = tokio::spawn(busy.offer(row.load * row.capacity, self.bytes, self.length));
        let quiet = tokio::spawn(quiet.offer(QUIET_RATE, SMALL_BYTES, self.length));
        let half = self.length / 2;
        tokio::time::sleep(half).await;
        victim.map(Process::kill_now).transpose()?;
        let (busy, quiet) = (busy.await??, quiet.await??);
        let useful = busy.acknowledged.iter().filter(|at| (half..self.length).contains(*at)).count();
        let in_millis = |micros| f64::from(micros) / 1e3;
        self.rows.push(Row {
            useful_per_second: useful as f64 / half.as_secs_f64(),
            offered: busy.sent.count() + busy.unsent,
            refused: busy.refused.count(),
            failed: busy.sent.count() - busy.refused.count() - busy.acknowledged.len() as u64,
            unsent: busy.unsent,
            refusal_p50_ms: busy.refused.micros(0.5).map(in_millis),
            refusal_p99_ms: busy.refused.micros(0.99).map(in_millis),
            quiet_success_percent: 100.0 * quiet.acknowledged.len() as f64 / (quiet.sent.count() + quiet.unsent) as f64,
            quiet_p99_ms: quiet.sent.micros(0.99).map(in_millis),
            downtime_ms: victim.map(|_| millis(longest_gap(&quiet.acknowledged, half, self.length).0)),
            ..row
        });
        Ok(())
    }
}
