//! `failover`: leaders die in every way there is, under load, and so do those of the rivals.

mod plan;
mod results;
mod scene;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;

use crate::options::{chosen, seconds, within, Common};
use crate::outcome::{worth_telling, Outcome};
use crate::plan::turns;
use crate::warm::{self, Compiling};
use plan::{Contender, Death};
use results::Row;
use scene::Scene;

/// Servers of which one may die.
const SERVERS_MIN: u32 = 3;

/// Deaths after which it is decided whether there must be more for practice.
const PRACTICE: usize = 5;

/// The defaults of `--brief`. Its faults need no privileges.
const BRIEF_KINDS: [Death; 2] = [Death::Kill, Death::Stop];
const BRIEF_DEATHS: u32 = 5;
const BRIEF_WARM_UP: Duration = Duration::from_secs(20);

/// How to let leaders die.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Compares with etcd in under three minutes: a shorter warm-up, then five killed and five paused leaders each.
    #[arg(long, conflicts_with = "quick")]
    brief: bool,
    /// Faults per kind and system; 100 by default.
    #[arg(long, value_name = "DEATHS", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    deaths: Option<u32>,
    /// Only these kinds of fault, separated by commas.
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    kinds: Vec<Death>,
    /// Only these systems, separated by commas.
    #[arg(long, value_name = "CONTENDERS", value_delimiter = ',')]
    only: Vec<Contender>,
    /// How many ZooKeeper servers; killing their leader needs three.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=7))]
    servers: u32,
    /// How many writers there are; each pauses a millisecond between its writes.
    #[arg(long, default_value_t = 8, value_parser = within(256))]
    writers: usize,
    /// Seconds of load before each fault; 2 by default. Shorter intervals trigger the nodes' election back-off.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    rest: Option<f64>,
    /// Recovery timeout: the run fails after this many seconds without a write.
    #[arg(long, value_name = "SECONDS", default_value_t = 60.0, value_parser = seconds)]
    patience: f64,
    /// Election timeout of etcd-fast, whose heartbeat interval is 10 ms. etcd requires at least five intervals.
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 100, value_parser = clap::value_parser!(u32).range(50..=1000))]
    etcd_timeout: u32,
    /// Runs the nodes with --fast-failover.
    #[arg(long)]
    fast_failover: bool,
    /// Runs the nodes with mutual TLS between them, to ZooKeeper and on their client ports.
    #[arg(long)]
    tls: bool,
    /// The `bequest` executable. Defaults to the one next to this program, then to PATH.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

impl Options {
    /// Whether a host has to lose its network.
    pub(crate) fn wants_links(&self) -> bool {
        self.kinds().contains(&Death::Link)
    }

    fn kinds(&self) -> Vec<Death> {
        chosen(&self.kinds, if self.brief { &BRIEF_KINDS } else { &Death::ALL })
    }

    /// The limit of ZooKeeper's warm-up, and that of the unmeasured failovers.
    fn warm_up_limit(&self) -> Duration {
        if self.brief {
            BRIEF_WARM_UP
        } else {
            warm::LIMIT
        }
    }

    fn deaths(&self) -> u32 {
        self.deaths.or(self.brief.then_some(BRIEF_DEATHS)).unwrap_or(if self.common.quick { 1 } else { 100 })
    }

    fn fast_timers(&self) -> [String; 4] {
        ["--heartbeat-interval", "10", "--election-timeout", &self.etcd_timeout.to_string()].map(str::to_owned)
    }

    fn servers(&self) -> u32 {
        self.servers
    }

    fn writers(&self) -> usize {
        self.writers
    }

    fn rest(&self) -> Duration {
        Duration::from_secs_f64(self.rest.unwrap_or(if self.common.quick { 0.5 } else { 2.0 }))
    }

    fn patience(&self) -> Duration {
        Duration::from_secs_f64(self.patience)
    }

    /// Who dies how, in each round.
    fn entries(&self, links: bool) -> Vec<(Death, Contender)> {
        let wanted = |death: &Death| {
            self.kinds().contains(death)
                && (links || *death != Death::Link)
                && (self.servers >= SERVERS_MIN || *death != Death::Keeper)
        };
        let chosen = |who: &Contender| self.only.is_empty() || self.only.contains(who);
        let deaths = Death::ALL.into_iter().filter(wanted);
        deaths
            .flat_map(|death| death.contenders().iter().filter(|who| chosen(who)).map(move |who| (death, *who)))
            .collect()
    }
}

/// Lets our nodes die until ZooKeeper compiles no more: it does so anew where the load is another one than before.
async fn practise(scene: &mut Scene, entries: &[(Death, Contender)], limit: Duration) -> Result<()> {
    let is_ours = |(death, who): &&(Death, Contender)| *who == Contender::Bequest && *death != Death::Keeper;
    let ours: Vec<_> = entries.iter().filter(is_ours).collect();
    if ours.is_empty() {
        return Ok(());
    }
    let (mut compiling, mut deaths) = (Compiling::on(scene.keepers()).within(limit), 0);
    while compiling.goes_on() {
        for (death, contender) in ours.iter().copied().cycle().take(PRACTICE) {
            scene.die(*death, *contender).await?;
            deaths += 1;
            println!("warm-up: failover {deaths}");
        }
    }
    println!("warm-up: {deaths} failovers in {}", compiling.told());
    Ok(())
}

/// Lets everybody die as often as was asked for.
pub(crate) async fn measure(options: &Options, links: &Result<(), String>, dir: &Path, seed: u64) -> Result<Outcome> {
    let mut left_out = Vec::new();
    if let (Err(reason), true) = (links, options.wants_links()) {
        left_out.push(format!("skipped: {}: {reason}", Death::Link.title()));
    }
    if options.servers < SERVERS_MIN {
        let what = Death::Keeper.title();
        left_out.push(format!("skipped: {what}: {} servers do not survive it, --servers 3 do", options.servers));
    }
    left_out.iter().for_each(|line| println!("{line}"));
    let entries = options.entries(links.is_ok());
    anyhow::ensure!(!entries.is_empty(), "no fault is selected: check --kinds, --only and --servers");
    println!("starting the servers");
    let mut scene = Scene::start(options, links.is_ok(), &dir.join("failover"), seed).await?;
    let mut rows: Vec<Row> = entries.iter().map(|(death, contender)| Row::new(*death, *contender)).collect();
    let deaths = options.deaths();
    println!("{deaths} rounds of {} faults, each taking at least {:?}", entries.len(), options.rest());
    if !options.common.quick {
        practise(&mut scene, &entries, options.warm_up_limit()).await?;
    }
    // A server of ZooKeeper that comes back is cold, so nobody else dies after the first of them did.
    let (last, first): (Vec<_>, Vec<_>) = (0..entries.len()).partition(|at| entries[*at].0 == Death::Keeper);
    let all = async {
        for (part, round) in [first, last].iter().flat_map(|part| (0..deaths).map(move |round| (part, round))) {
            for turn in turns(part.len(), seed.wrapping_add(u64::from(round))) {
                let (death, contender) = entries[part[turn]];
                let felt = scene.die(death, contender).await;
                let felt =
                    felt.with_context(|| format!("{} ({}), round {}", death.title(), contender.name(), round + 1))?;
                rows[part[turn]].add(&felt);
                let done: usize = rows.iter().map(|row| row.downtimes.len()).sum();
                let (total, millis) = (entries.len() * deaths as usize, felt.downtime.as_secs_f64() * 1e3);
                println!("{done:>4}/{total}  {:<38}{:<12}{millis:>10.1} ms", death.title(), contender.name());
            }
        }
        Ok(())
    };
    let ended = all.await;
    rows.retain(|row| !row.downtimes.is_empty());
    let ended = worth_telling(ended, !rows.is_empty())?;
    let version = |at: usize| scene.versions[at].clone().unwrap_or_else(|| "not measured".to_owned());
    let settings = if options.fast_failover { "--fast-failover" } else { "its defaults" };
    let mut about = vec![
        format!("{deaths} faults of each kind, each after {:?} of load", options.rest()),
        crate::tls::about(options.tls),
        format!("load: {} writers of 100 bytes, each with a millisecond between its writes", options.writers),
        format!("ZooKeeper {} with {} servers; etcd {} with three members", version(0), options.servers, version(1)),
        format!("bequest: two nodes, `bequest serve` with {settings}, over HTTP; etcd: gRPC, every member is asked"),
        format!("etcd-fast: {}", options.fast_timers().join(" ")),
        "zookeeper: multi[check, setData] by a bare client with the nodes' session timeout".to_owned(),
        "downtime: the longest time between two acknowledged writes around a fault, over all writers".to_owned(),
        "before: the same in the 0.3 s before a fault, as a baseline".to_owned(),
    ];
    if options.brief {
        about.push(
            "brief: a short warm-up; `bench sites` measures the loss of a host with its ZooKeeper server".to_owned(),
        );
    }
    about.extend(left_out);
    Ok(Outcome {
        name: "failover",
        about,
        text: results::text(&rows),
        html: results::html(&rows),
        ratios: results::ratios(&rows, options.fast_failover),
        json: serde_json::json!({ "deaths": deaths, "measurements": results::json(&rows) }),
        ended,
    })
}
