//! The processes of our own side: two nodes, and the load, made on either through the library.

use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bequest::admin::GroupBuilder;
use bequest::config::DiskSync;
use bequest::{Admin, Client, Group, Limits, Node, ReplicaRole, Status};
use bequest_harness::free_port;
use bequest_storage::{kv_answer, kv_response, KvAnswer, KvCommand, KvQuery, KvResponse};
use prost::Message;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::load::{self, Measured, Target, Timing};
use crate::options::Place;
use crate::plan::{Case, IN_FLIGHT_MAX};
use crate::values::{keys, Values, READ_BYTES};

/// The group that is measured.
pub(crate) const GROUP: &str = "bench";
/// What a node accepts at once: the most that is ever in flight here, which is above its default in bytes.
pub(crate) const PROPOSAL_BYTES_IN_FLIGHT: usize = IN_FLIGHT_MAX * (64 * 1024 + 1024);
/// The default of `serve --fast-failover`.
pub(crate) const FAST_FAILOVER: Duration = Duration::from_millis(30);

const START_LIMIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);

/// What a node's process is told to do.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Wait until both nodes are linked.
    Pair,
    /// Write every key that is read.
    Fill,
    /// Make a load.
    Measure(Case, Timing),
}

/// What it answers.
pub(crate) type Report = Result<Measured, String>;

/// Creates a group of the nodes 1 and 2.
pub(crate) async fn create(zk: &str, name: &str, limits: Limits) -> Result<()> {
    Admin::connect(zk).await?.create(GroupBuilder::new(name, &[1, 2]).limits(limits).level(1)).await?;
    Ok(())
}

/// Opens a node and joins the group.
pub(crate) async fn open(id: u64, place: &Place) -> Result<(Node, Group)> {
    let port = free_port([127, 0, 0, 1].into())?;
    let synced = if place.synced { DiskSync::BeforeAcknowledging } else { DiskSync::Background };
    let builder = Node::builder(id).zookeeper(&place.keeper).listen(format!("127.0.0.1:{port}")).data_dir(&place.disk);
    let builder =
        builder.compare_digests(!place.no_digests).disk_sync(synced).proposal_bytes_in_flight(PROPOSAL_BYTES_IN_FLIGHT);
    let builder = if place.fast_failover { builder.fast_failover(FAST_FAILOVER) } else { builder };
    let builder = match &place.tls {
        Some(dir) => crate::tls::node(builder, id, dir)?,
        None => builder,
    };
    let node = builder.open().await?;
    let group = node.join_key_value(GROUP).await?;
    Ok((node, group))
}

/// The leader's process: does what it is told over the connection it makes, and ends with it.
pub(crate) async fn lead(place: &Place) -> Result<()> {
    let (node, group) = open(1, place).await?;
    take_orders(group, ReplicaRole::Leader, place).await?;
    Ok(node.shutdown().await?)
}

/// Executes orders while in `role`, until the control connection closes.
async fn take_orders(group: Group, role: ReplicaRole, place: &Place) -> Result<()> {
    let Some(control) = place.control else { return std::future::pending().await };
    wait_for(&group, |status| status.role == role).await.with_context(|| format!("no role {role:?}"))?;
    let (orders, mut answers) = TcpStream::connect(control).await?.into_split();
    let mut orders = BufReader::new(orders).lines();
    let client = (role == ReplicaRole::Follower).then(|| group.client());
    let target = Arc::new(Library { group, client, values: Values::new(place.seed) });
    let numbers = Arc::<AtomicU64>::default();
    while let Some(line) = orders.next_line().await? {
        let outcome = obey(&target, role, &numbers, serde_json::from_str(&line)?).await;
        let mut line = serde_json::to_string::<Report>(&outcome.map_err(|error| format!("{error:#}")))?;
        line.push('\n');
        answers.write_all(line.as_bytes()).await?;
    }
    Ok(())
}

async fn obey(target: &Arc<Library>, role: ReplicaRole, numbers: &Arc<AtomicU64>, order: Order) -> Result<Measured> {
    // Also after a leadership that the other node gives back.
    let full = |status: &Status| status.role == role && status.is_fully_linked();
    wait_for(&target.group, full).await.context("the nodes did not connect")?;
    match order {
        Order::Pair => {}
        Order::Fill => load::fill(target, numbers, keys(READ_BYTES), READ_BYTES).await?,
        Order::Measure(case, timing) => {
            let term = target.group.client().status().term;
            let mut measured = load::measure(target, numbers, case, timing).await?;
            // A client handle hides failovers, but a follower that led for a while has not measured forwarding.
            let changes = target.group.client().status().term - term;
            if target.client.is_some() && changes > 0 {
                measured.errors.insert("the leader changed".to_owned(), changes);
            }
            return Ok(measured);
        }
    }
    Ok(Measured::default())
}

pub(crate) async fn wait_for(group: &Group, holds: impl Fn(&Status) -> bool) -> Result<()> {
    let status = tokio::time::timeout(START_LIMIT, group.client().wait_for_status(holds)).await?;
    status.map(drop).context("the node has shut down")
}

/// The follower's process. It exits with its parent or its control connection.
pub(crate) async fn follow(place: &Place) -> Result<()> {
    let (node, group) = open(2, place).await?;
    tokio::select! {
        result = take_orders(group.clone(), ReplicaRole::Follower, place) => result?,
        () = stay_follower(&group) => {}
    }
    Ok(node.shutdown().await?)
}

/// Transfers any leadership back to the other node, until the parent process exits.
async fn stay_follower(group: &Group) {
    let parent = rustix::process::getppid();
    while rustix::process::getppid() == parent {
        tokio::time::sleep(POLL).await;
        let status = group.client().status();
        if status.role == ReplicaRole::Leader && status.is_fully_linked() {
            // Refused means that it goes on leading until the next try.
            let _ = group.client().election().resign().await;
        }
    }
}

/// The library, used as any service would.
#[derive(Debug)]
struct Library {
    group: Group,
    /// Present on the follower.
    client: Option<Client>,
    values: Values,
}

impl Target for Library {
    async fn write(&self, _worker: usize, number: u64, bytes: usize) -> Result<(), String> {
        let command = KvCommand::put(Values::key(number, bytes), self.values.value(number, bytes)).encode_to_vec();
        let answer = match &self.client {
            Some(client) => client.propose(command).await.map(|committed| committed.answer),
            None => self.group.propose(command).await,
        };
        let answer = answer.map_err(|error| error.to_string())?;
        match KvResponse::decode(answer).map(|response| response.response) {
            Ok(Some(kv_response::Response::Done(_))) => Ok(()),
            other => Err(format!("not done: {other:?}")),
        }
    }

    async fn read(&self, _worker: usize, number: u64) -> Result<(), String> {
        let query = KvQuery::get(Values::key(number, READ_BYTES)).encode_to_vec();
        let answer = match &self.client {
            Some(client) => client.read(query).await,
            None => self.group.read(query).await,
        };
        let answer = answer.map_err(|error| error.to_string())?;
        match KvAnswer::decode(answer).map(|answer| answer.answer) {
            Ok(Some(kv_answer::Answer::Value(found)))
                if found.value.as_ref().is_some_and(|value| value.len() == READ_BYTES) =>
            {
                Ok(())
            }
            other => Err(format!("not found: {other:?}")),
        }
    }
}

/// Arguments that start a node of a pair.
pub(crate) fn arguments(which: &str, place: &Place) -> Vec<std::ffi::OsString> {
    let disk: &Path = &place.disk;
    let mut words: Vec<std::ffi::OsString> = vec![
        which.into(),
        "--keeper".into(),
        (&place.keeper).into(),
        "--disk".into(),
        disk.into(),
        "--seed".into(),
        place.seed.to_string().into(),
    ];
    words.extend(place.control.map(|control| format!("--control={control}").into()));
    words.extend(place.tls.iter().flat_map(|dir| ["--tls".into(), dir.into()]));
    if place.fast_failover {
        words.push("--fast-failover".into());
    }
    if place.no_digests {
        words.push("--no-digests".into());
    }
    if place.synced {
        words.push("--synced".into());
    }
    words
}
