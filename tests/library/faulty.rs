//! A durable list of numbers, on hosts whose faults a test switches on and off.

mod adoption;
mod diverged;
mod nemesis;
mod overload;
mod reported;
mod standby;
mod state;

use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bequest::backup::RestoreJob;
use bequest::durable::{CopyJob, Durable, DurableClient, DurableStateMachine, Received, Result};
use bequest::limits::default_limits;
use bequest::monitor::{Inspection, inspect};
use bequest::testkit::Cluster;
use bequest::{Limits, NodeBuilder, ReasonCode, RowChange, Stamp, Status};
use serde::{Deserialize, Serialize};

use crate::wait::{eventually_within, require};

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, Default)]
struct Host {
    dir: PathBuf,
    hangs: bool,
    commit_hangs: bool,
    apply_time: Duration,
    /// The next commit takes this much longer.
    commit_delay: Duration,
    /// A copy grows for this many seconds.
    copy_seconds: usize,
    cannot_copy: bool,
    /// How many copies have been begun.
    copies: usize,
    /// A copy is this many bytes longer than the state.
    padding: usize,
    /// The next number is not stored.
    drops_next: bool,
    /// The next command corrupts the state.
    corrupts_next: bool,
    /// The next number is stored as 0, which neither an answer nor a check of a copy shows.
    garbles_next: bool,
    /// The releases since the first, and the versions that they have dropped.
    upgrades: u32,
    dropped_versions: u32,
    /// What a state that has no file yet begins with, and whether the machine admits that.
    found: Vec<u64>,
    hides_found: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Contents {
    numbers: Vec<u64>,
    is_corrupt: bool,
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Contents {
    fn read(path: &Path) -> Result<Self> {
        Ok(rmp_serde::from_slice(&fs::read(path)?)?)
    }
}

struct List {
    path: PathBuf,
    host: Arc<Mutex<Host>>,
    contents: Contents,
}

impl List {
    fn open(dir: &Path, host: &Arc<Mutex<Host>>) -> Durable<Self> {
        let mut list = Self { path: dir.join("list"), host: host.clone(), contents: Contents::default() };
        list.host().dir = dir.to_owned();
        let found = Contents { numbers: std::mem::take(&mut list.host().found), ..Contents::default() };
        list.contents = if list.path.exists() { Contents::read(&list.path).expect("a readable state") } else { found };
        Durable::new(list, dir)
    }

    fn host(&self) -> MutexGuard<'_, Host> {
        self.host.lock().expect("no panic")
    }
}

#[expect(clippy::disallowed_methods, reason = "the delays are the faults")]
impl DurableStateMachine for List {
    /// A number, which is not stored if it is 0, and padding.
    type Command = (u64, String);
    type Answer = usize;
    type Query = ();
    /// `None` if the state is corrupt.
    type QueryAnswer = Option<Vec<u64>>;

    fn apply(&mut self, _: u64, (number, _): Self::Command, _: Stamp) -> Result<usize> {
        let began = Instant::now();
        while Some(self.host()).is_some_and(|host| host.hangs || began.elapsed() < host.apply_time) {
            sleep(SECOND / 200);
        }
        let mut host = self.host.lock().expect("no panic");
        self.contents.is_corrupt |= std::mem::take(&mut host.corrupts_next);
        let stored = if std::mem::take(&mut host.garbles_next) { 0 } else { number };
        self.contents.numbers.extend((number > 0 && !std::mem::take(&mut host.drops_next)).then_some(stored));
        Ok(self.contents.numbers.len())
    }

    fn commit(&mut self, rows: &[RowChange]) -> Result<()> {
        let delay = std::mem::take(&mut self.host().commit_delay);
        sleep(delay);
        while self.host().commit_hangs {
            sleep(SECOND / 200);
        }
        for (key, value) in rows {
            match value {
                Some(value) => self.contents.rows.insert(key.to_vec(), value.to_vec()),
                None => self.contents.rows.remove(&key[..]),
            };
        }
        Ok(fs::write(&self.path, rmp_serde::to_vec(&self.contents)?)?)
    }

    fn rows(&self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        Ok(self.contents.rows.clone().into_iter().collect())
    }

    fn has_data(&self) -> Result<Option<bool>> {
        Ok((!self.host().hides_found).then_some(!self.contents.numbers.is_empty()))
    }

    fn query(&self, (): ()) -> Result<Self::QueryAnswer> {
        Ok((!self.contents.is_corrupt).then(|| self.contents.numbers.clone()))
    }

    fn snapshot(&mut self, to: PathBuf) -> Result<CopyJob> {
        self.host().copies += 1;
        let (view, host) = (rmp_serde::to_vec(&self.contents)?, self.host().clone());
        Ok(Box::new(move || {
            for second in 0..host.copy_seconds {
                fs::write(&to, vec![0; second])?;
                sleep(SECOND);
            }
            if host.cannot_copy {
                Err("no space left".into())
            } else {
                Ok(fs::write(to, [view, vec![0; host.padding]].concat())?)
            }
        }))
    }

    fn verify_copy(path: &Path) -> Result<()> {
        if Contents::read(path)?.is_corrupt { Err("bad page".into()) } else { Ok(()) }
    }

    fn open_copy(&self, path: &Path) -> Result<Self> {
        Ok(Self { path: path.to_owned(), host: self.host.clone(), contents: Contents::read(path)? })
    }

    fn restore(&mut self, copy: Received) -> Result<()> {
        copy.move_to(&self.path)?;
        self.contents = Contents::read(&self.path)?;
        Ok(())
    }

    fn supported_versions(&self) -> RangeInclusive<u32> {
        let host = self.host();
        1 + host.dropped_versions..=1 + host.upgrades
    }

    /// Each number stands for as many bytes.
    fn state_size_bytes(&self) -> Option<u64> {
        Some(self.contents.numbers.iter().sum())
    }
}

/// Two nodes, of which the first leads at the start. A third host is there for a new member.
struct Pair {
    cluster: Cluster<Durable<List>>,
    hosts: [Arc<Mutex<Host>>; 3],
}

impl Pair {
    async fn start() -> Result<Self> {
        Self::start_with(Default::default(), |node| node).await
    }

    async fn start_with(hosts: [Host; 2], configure: fn(NodeBuilder) -> NodeBuilder) -> Result<Self> {
        let pair = Self::launch(hosts, configure).await?;
        pair.settle().await?;
        Ok(pair)
    }

    /// Starts both nodes, and does not wait until they are healthy.
    async fn launch(hosts: [Host; 2], configure: fn(NodeBuilder) -> NodeBuilder) -> Result<Self> {
        let [first, second] = hosts;
        let hosts = [first, second, Host::default()].map(|host| Arc::new(Mutex::new(host)));
        let shared = hosts.clone();
        let builder = Cluster::builder(move |node, dir| List::open(dir, &shared[node as usize - 1]))
            .limits(Limits { wal_bytes: 64 << 10, ..default_limits() })
            .configure(move |node| configure(node.election_timeout(2 * SECOND)));
        Ok(Self { cluster: builder.start().await?, hosts })
    }

    /// Waits until both nodes are healthy, and makes node 1 the leader.
    async fn settle(&self) -> Result<()> {
        self.codes_become([ReasonCode::Ok; 2]).await;
        self.client(self.cluster.leader().await?).client().election().transfer_to(1).await?;
        Ok(())
    }

    fn host(&self, node: u64) -> MutexGuard<'_, Host> {
        self.hosts[node as usize - 1].lock().expect("no panic")
    }

    fn client(&self, node: u64) -> DurableClient<List> {
        self.cluster.durable_client(node).expect("a running node").with_timeout(TIMEOUT)
    }

    fn status(&self, node: u64) -> Status {
        self.client(node).client().status()
    }

    async fn stored(&self) -> Result<Inspection> {
        Ok(inspect(&self.cluster.admin(), self.cluster.group_name()).await?)
    }

    async fn until(&self, what: &str, holds: impl AsyncFn() -> bool) {
        let statuses = || [1, 2].map(|node| self.cluster.client(node).ok().map(|client| client.status()));
        eventually_within(TIMEOUT, what, async || require((holds().await, statuses()), |(holds, _)| *holds)).await;
    }

    async fn codes_become(&self, codes: [ReasonCode; 2]) {
        self.until(&format!("{codes:?}"), async || [1, 2].map(|node| self.status(node).reason_code) == codes).await;
    }

    /// Waits until node 1 has counted this cause.
    async fn counts(&self, metric: &str, cause: &str) {
        let series = format!(r#"bequest_{metric}_total{{group="test",cause="{cause}"}} "#);
        let monitor = self.cluster.node(1).expect("a running node").monitor();
        let is_counted = |line: &str| line.strip_prefix(&series).is_some_and(|count| count != "0");
        self.until(&series, async || monitor.metrics().lines().any(is_counted)).await;
    }

    async fn push(&self, node: u64, number: u64) -> Result<u64> {
        Ok(self.client(node).propose((number, String::new())).await?.index)
    }

    /// Writes until the WAL no longer has what came before.
    async fn fill(&self, node: u64) -> Result<()> {
        for _ in 0..25 {
            self.client(node).propose((0, "x".repeat(4000))).await?;
        }
        Ok(())
    }

    async fn read(&self, node: u64) -> Result<Option<Vec<u64>>> {
        Ok(self.client(node).read(()).await?)
    }

    /// Reads the node's own state, even if that does not serve.
    async fn read_stale(&self, node: u64) -> Result<Option<Vec<u64>>> {
        Ok(self.client(node).read_stale(()).await?.1)
    }

    /// Makes one node drop a number, and waits until both know.
    async fn diverge(&self, wrong: u64, number: u64) -> Result<()> {
        self.read(wrong).await?;
        self.host(wrong).drops_next = true;
        self.push(3 - wrong, number).await?;
        self.until("both know", async || [1, 2].iter().all(|node| self.status(*node).divergence.is_some())).await;
        self.until("it is stored", async || self.stored().await.is_ok_and(|found| found.diverged_index.is_some()))
            .await;
        Ok(())
    }

    /// Loses both disks, and returns the state on which the new nodes agree.
    async fn rebirth(&mut self) -> Result<Option<Vec<u64>>> {
        self.cluster.wipe(1).await?;
        self.cluster.wipe(2).await?;
        self.cluster.restart(1).await?;
        self.cluster.restart(2).await?;
        let leader = self.cluster.leader().await?;
        let state = self.read(leader).await?;
        // A group that was restored with a divergence serves only on its leader.
        if self.status(leader).divergence.is_none() {
            assert_eq!(self.read(3 - leader).await?, state);
        }
        Ok(state)
    }

    async fn delete(&mut self) -> Result<()> {
        self.cluster.kill(1).await;
        self.cluster.kill(2).await;
        self.cluster.admin().delete_group(self.cluster.group_name(), self.stored().await?.group.uuid).await?;
        Ok(())
    }

    /// Returns the copy of the current divergence that a node has saved on this occasion.
    async fn saved(&self, node: u64, occasion: &str) -> Result<PathBuf> {
        let Inspection { group, diverged_index, .. } = self.stored().await?;
        let (uuid, index) = (group.uuid.to_string(), diverged_index.ok_or("no divergence")?);
        Ok(self.host(node).dir.join(format!("../node/diverged/{}.{uuid:.8}.{index}.{occasion}.backup", group.name)))
    }

    /// Replaces the group with a saved state, as the runbook does.
    async fn restore(&mut self, backup: &Path) -> Result<Option<Vec<u64>>> {
        let epoch = bequest::backup::verify(backup).await?.epoch + 1;
        self.delete().await?;
        RestoreJob::new(backup, epoch).members(&[1, 2]).run(&self.cluster.admin()).await?;
        self.rebirth().await
    }
}
