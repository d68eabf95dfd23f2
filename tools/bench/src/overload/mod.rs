//! `overload`: a busy client offers multiples of the capacity, beside a quiet client.

mod caller;
mod results;
mod system;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{ensure, Context, Result};
use bequest_harness::{longest_gap, node_program, Cluster, Ensemble, Etcd, Process};
use clap::Args;

use crate::load::{self, Timing};
use crate::options::{seconds, within, Common};
use crate::outcome::{worth_telling, Outcome};
use crate::peer;
use crate::plan::{Case, Kind, VALUE_BYTES_MAX};
use crate::served::SETTLE_TIMEOUT;
use crate::values::Values;
use crate::warm::{keeper, warm_up_within};
use caller::{Caller, Transport, TIMEOUT};
use results::Row;
use system::System;

const CONTENDERS: [&str; 3] = ["bequest", "embedded", "etcd"];
/// Multiples of the capacity.
const LOADS: [f64; 4] = [0.5, 1.0, 2.0, SURGE];
const SURGE: f64 = 3.0;
const QUIET_BYTES: usize = 100;
/// Puts per second. It is also the resolution of the downtime.
const QUIET_RATE: f64 = 50.0;
/// What is in flight while the capacity is measured.
const WINDOW_BYTES: usize = 8 << 20;
const WINDOW_CALLS_MAX: usize = 1024;
const WARM_UP_MAX: Duration = Duration::from_secs(8);

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Only these systems, separated by commas. In `embedded`, each client has its own group.
    #[arg(long, value_name = "CONTENDERS", value_delimiter = ',', value_parser = CONTENDERS)]
    only: Vec<String>,
    /// Size of the busy client's values.
    #[arg(long, value_name = "BYTES", default_value = "65536", value_parser = within(VALUE_BYTES_MAX))]
    bytes: usize,
    /// Length of each load; 8 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    seconds: Option<f64>,
    /// The etcd program; by default the one in PATH.
    #[arg(long, value_name = "FILE")]
    etcd: Option<PathBuf>,
    /// The `bequest` executable. Defaults to the one next to this program, then to PATH.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

struct Run<'a> {
    options: &'a Options,
    length: Duration,
    values: Values,
    rows: Vec<Row>,
    about: Vec<String>,
}

pub(crate) async fn measure(options: &Options, dir: &Path, seed: u64) -> Result<Outcome> {
    let length = Duration::from_secs_f64(options.seconds.unwrap_or(if options.common.quick { 0.5 } else { 8.0 }));
    let about = vec![
        format!("busy client: puts of {} bytes, for {length:?} at each multiple of the capacity", options.bytes),
        format!("quiet client: {QUIET_RATE} puts of {QUIET_BYTES} bytes per second; its p99 includes failed puts"),
        format!("useful: puts acknowledged within their timeout of {TIMEOUT:?}, in the second half of a load"),
        "unsent: puts that the generator skipped for lack of memory or CPU".to_owned(),
        "downtime: the quiet client's, when the leader is killed halfway and both clients call a follower".to_owned(),
        "an outage that outlasts the load counts only until its end".to_owned(),
    ];
    let mut run = Run { options, length, values: Values::new(seed), rows: Vec::new(), about };
    let all = async {
        for name in CONTENDERS {
            if options.only.is_empty() || options.only.iter().any(|only| only == name) {
                Box::pin(run.contender(name, &dir.join(name))).await.context(name)?;
                options.common.discard(&dir.join(name));
            }
        }
        Ok(())
    };
    let ended = worth_telling(all.await, !run.rows.is_empty())?;
    Ok(results::outcome(&run.rows, run.about, ended))
}

impl Run<'_> {
    /// Starts, measures and stops one system.
    async fn contender(&mut self, name: &'static str, dir: &Path) -> Result<()> {
        let Options { common, bytes, etcd, program, .. } = self.options;
        if name == "etcd" {
            let etcd = Etcd::builder(3, dir).program(etcd.clone()).args(peer::settings(*bytes)).start().await?;
            self.about.push(format!("etcd {}: three members", etcd.version().await?));
            let servers = etcd.members().iter().map(|member| (member.address(), member.process()));
            return self.sweep(name, &System::Servers(servers.collect())).await;
        }
        let ensemble = Ensemble::builder(3).server(keeper(common)).dir(dir.join("zookeeper")).start().await?;
        let version = ensemble.servers()[0].wait_until_serving().await?.version;
        self.about.push(format!("{name}: two nodes on three ZooKeeper {version} servers"));
        warm_up_within(ensemble.servers(), common, WARM_UP_MAX).await?;
        let zk = format!("zk://{}/overload", ensemble.addresses());
        if name == "embedded" {
            let nodes = system::embed(&zk, dir).await?;
            return self.sweep(name, &System::Embedded(&nodes[0].1)).await;
        }
        let mut cluster = Cluster::new(&node_program(program.as_deref())?, &zk, dir)?;
        cluster.init(&["--api", "etcd"]).await?;
        cluster.start()?;
        cluster.wait_until_settled(SETTLE_TIMEOUT).await?;
        let servers = cluster.nodes.iter().map(|node| Ok((node.http, node.process()?)));
        self.sweep(name, &System::Servers(servers.collect::<Result<_>>()?)).await
    }

    async fn sweep(&mut self, contender: &'static str, system: &System<'_>) -> Result<()> {
        let loads = async {
            let capacity = self.capacity(system).await?;
            let row = |load| Row { contender, capacity, load, ..Row::default() };
            for load in LOADS {
                self.offer(row(load), system.connect().await?, None).await?;
            }
            if let System::Servers(servers) = system {
                let leader = system::leader(servers).await?;
                let follower = system::connect(servers[(leader + 1) % servers.len()].0).await?;
                self.offer(row(SURGE), follower, Some(servers[leader].1)).await?;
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
        let callers = transports.map(|transport| Arc::new(Caller { transport, values: self.values.clone() }));
        for caller in &callers {
            load::fill(caller, &Arc::default(), 1, QUIET_BYTES).await?;
        }
        Ok(callers)
    }

    /// Puts per second in a closed loop.
    async fn capacity(&self, system: &System<'_>) -> Result<f64> {
        let [busy, _] = self.callers(system.connect().await?).await?;
        let (bytes, half) = (self.options.bytes, self.length.as_secs_f64() / 2.0);
        let in_flight = if self.options.common.quick { 4 } else { (WINDOW_BYTES / bytes).min(WINDOW_CALLS_MAX) };
        let case = Case { kind: Kind::Append, bytes, in_flight, writers: 0 };
        // The JVM takes longer to warm up under this load than under the general one.
        let measured =
            load::measure(&busy, &Arc::default(), case, Timing { warm_up: 5.0 * half, seconds: half }).await?;
        ensure!(measured.answered_ever > 0, "no put succeeded: {:?}", measured.errors);
        // A short measurement can fall into a stall.
        Ok(measured.answered.max(1) as f64 / measured.seconds)
    }

    /// Offers the load of `row`, and kills `victim` halfway.
    async fn offer(&mut self, row: Row, transports: [Transport; 2], victim: Option<&Process>) -> Result<()> {
        println!("{}: offering {} times {:.0} puts per second", row.contender, row.load, row.capacity);
        let [busy, quiet] = self.callers(transports).await?;
        let busy = tokio::spawn(busy.offer(row.load * row.capacity, self.options.bytes, self.length));
        let quiet = tokio::spawn(quiet.offer(QUIET_RATE, QUIET_BYTES, self.length));
        let half = self.length / 2;
        tokio::time::sleep(half).await;
        victim.map(Process::kill_now).transpose()?;
        let (busy, quiet) = (busy.await??, quiet.await??);
        let useful = busy.acknowledged.iter().filter(|at| (half..self.length).contains(*at)).count();
        let millis = |micros| f64::from(micros) / 1e3;
        self.rows.push(Row {
            useful_per_second: useful as f64 / half.as_secs_f64(),
            offered: busy.sent.count() + busy.unsent,
            refused: busy.refused.count(),
            failed: busy.sent.count() - busy.refused.count() - busy.acknowledged.len() as u64,
            unsent: busy.unsent,
            refusal_p50_ms: busy.refused.micros(0.5).map(millis),
            refusal_p99_ms: busy.refused.micros(0.99).map(millis),
            quiet_success_percent: 100.0 * quiet.acknowledged.len() as f64 / (quiet.sent.count() + quiet.unsent) as f64,
            quiet_p99_ms: quiet.sent.micros(0.99).map(millis),
            downtime_ms: victim.map(|_| longest_gap(&quiet.acknowledged, half, self.length).0.as_secs_f64() * 1e3),
            ..row
        });
        Ok(())
    }
}
