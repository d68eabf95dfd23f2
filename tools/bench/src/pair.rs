//! Our own side, seen from the program that measures: two processes, and what they are told.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use bequest::limits::default_limits;
use bequest::Limits;
use bequest_harness::Process;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::load::Measured;
use crate::node::{arguments, Order, Report, GROUP};
use crate::options::Place;
use crate::plan::Contender;

/// 4,096 entries of 64 KiB are in flight at once, and more than these must fit.
pub(crate) const WAL_BYTES: u64 = 768 << 20;
const START_LIMIT: Duration = Duration::from_secs(90);

/// A leader and a follower. Dropping it kills both.
#[derive(Debug)]
pub(crate) struct Pair {
    pub(crate) leader: Worker,
    pub(crate) follower: Worker,
}

impl Pair {
    /// Creates a group of two at `keeper`, starts both nodes and waits until they are linked.
    pub(crate) async fn start(
        keeper: String,
        contender: Contender,
        tls: Option<&Path>,
        dir: &Path,
        seed: u64,
    ) -> Result<Self> {
        let limits = Limits { wal_bytes: WAL_BYTES, ..default_limits() };
        crate::node::create(&keeper, GROUP, limits).await?;
        let place = |name: &str| Place {
            keeper: keeper.clone(),
            disk: dir.join(name),
            synced: contender == Contender::BequestSynced,
            no_digests: contender == Contender::BequestNoDigests,
            fast_failover: false,
            tls: tls.map(Path::to_owned),
            control: None,
            seed,
        };
        let mut leader = Worker::start("lead", place("lead")).await?;
        let follower = Worker::start("follow", place("follow")).await?;
        leader.order(Order::Pair).await?;
        Ok(Self { leader, follower })
    }
}

/// A node's process and its control connection.
#[derive(Debug)]
pub(crate) struct Worker {
    process: Process,
    control: BufReader<TcpStream>,
}

impl Worker {
    /// Runs `subcommand` of this program, which connects once its node has the intended role.
    async fn start(subcommand: &str, place: Place) -> Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let place = Place { control: Some(listener.local_addr()?), ..place };
        let program = std::env::current_exe().context("cannot find this program")?;
        let builder = Process::builder(program).name(subcommand).args(arguments(subcommand, &place));
        let process = builder.log(place.disk.with_extension("log")).spawn()?;
        let connection = tokio::select! {
            connection = tokio::time::timeout(START_LIMIT, listener.accept()) => connection,
            status = process.wait() => {
                anyhow::bail!("a node's process exited, {status}; the end of its log:\n{}", process.log_tail())
            }
        };
        let (connection, _) = connection.map_err(|_| process.not_ready("its control connection", START_LIMIT))??;
        connection.set_nodelay(true)?;
        Ok(Self { process, control: BufReader::new(connection) })
    }

    /// Sends an order and waits for its result.
    pub(crate) async fn order(&mut self, order: Order) -> Result<Measured> {
        let mut line = serde_json::to_string(&order)?;
        line.push('\n');
        self.control.write_all(line.as_bytes()).await?;
        let mut answer = String::new();
        if self.control.read_line(&mut answer).await? == 0 {
            self.process.check_running()?;
            anyhow::bail!("a node's process hung up; the end of its log:\n{}", self.process.log_tail());
        }
        serde_json::from_str::<Report>(&answer)?.map_err(anyhow::Error::msg)
    }
}
