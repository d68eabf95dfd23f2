//! Everything that is measured: servers, nodes and clients, all alive at once, of which one at a time has work.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use bequest_harness::{four_letter_word, Authority, Ensemble, ZooKeeperServer};

use crate::bare::Bare;
use crate::load::{Measured, Timing};
use crate::node::Order;
use crate::options::Measure;
use crate::pair::Pair;
use crate::peer::Peer;
use crate::plan::{Case, Contender, Entry, Kind, Part};
use crate::tls;
use crate::values::Values;
use crate::warm::{keeper, warm_up, Compiling};

/// Load before a contender's first measurement, in warm-ups: servers compile what they run often.
const FIRST_WARM_UPS: f64 = 10.0;
const FIRST_IN_FLIGHT: usize = 64;
/// A server is quiet when it gets fewer requests than this in that time: live sessions send that many.
const QUIET_REQUESTS: u64 = 20;
const QUIET_TIME: Duration = Duration::from_millis(100);
const QUIET_LIMIT: u32 = 100;

/// Starts so many ZooKeeper servers; returns them and their leader. The bare clients connect to it, which is their
/// best case. The nodes get all addresses and choose for themselves.
async fn start_keeper(
    servers: u32,
    options: &Measure,
    authority: Option<&Authority>,
    dir: &Path,
) -> Result<(Ensemble, usize)> {
    let builder = tls::zookeeper(authority, keeper(&options.common), &[]);
    let ensemble = Ensemble::builder(servers).server(builder).dir(dir).start().await?;
    warm_up(ensemble.servers(), &options.common).await?;
    let leader = if servers == 1 { 0 } else { ensemble.wait_for_leader().await? };
    Ok((ensemble, leader))
}

/// Which releases are measured.
#[derive(Clone, Debug, Default, serde::Serialize)]
pub(crate) struct Versions {
    /// ZooKeeper's.
    pub(crate) zookeeper: Option<String>,
    /// etcd's.
    pub(crate) etcd: Option<String>,
}

/// All contenders, with so many ZooKeeper servers.
#[derive(Debug)]
pub(crate) struct World {
    // Dropped in this order: servers last.
    pairs: BTreeMap<Contender, Pair>,
    bare: Option<Bare>,
    peer: Option<Peer>,
    keeper: Option<Ensemble>,
    pub(crate) versions: Versions,
}

impl World {
    /// Starts whoever takes part.
    pub(crate) async fn start(kind: Kind, part: &Part, options: &Measure, dir: &Path, seed: u64) -> Result<Self> {
        let Part { servers, largest, ref contenders, .. } = *part;
        let values = Values::new(seed);
        let most = options.connections(Contender::Etcd).into_iter().max();
        let mut versions = Versions::default();
        let peer = match most.filter(|_| contenders.contains(&Contender::Etcd)) {
            Some(connections) => {
                let peer = Peer::start(&dir.join("etcd"), connections, values.clone(), largest).await?;
                versions.etcd = Some(peer.version().await?);
                Some(peer)
            }
            None => None,
        };
        let mut world = Self { pairs: BTreeMap::new(), bare: None, peer, keeper: None, versions };
        if contenders.iter().any(|contender| *contender != Contender::Etcd) {
            let certificates = options.tls.then(|| dir.join("tls"));
            let authority = certificates.as_ref().map(Authority::create);
            if let Some(authority) = &authority {
                authority.issue_node(1, "127.0.0.1");
                authority.issue_node(2, "127.0.0.1");
            }
            let (keeper, leader) = start_keeper(servers, options, authority.as_ref(), &dir.join("zookeeper")).await?;
            let server = &keeper.servers()[leader];
            world.versions.zookeeper = Some(server.info().await?.version);
            world.bare = Some(Bare::prepare(server.address().to_string(), values).await?);
            for contender in contenders.iter().copied() {
                let contender = match contender {
                    Contender::Bequest | Contender::BequestFollower => Contender::Bequest,
                    Contender::BequestSynced | Contender::BequestNoDigests => contender,
                    _ => continue,
                };
                if world.pairs.contains_key(&contender) {
                    continue;
                }
                let dir = dir.join(contender.name());
                std::fs::create_dir_all(&dir).context("cannot make a folder for the nodes")?;
                let zk = format!("zk://{}/{}", keeper.addresses(), contender.name());
                let pair = Pair::start(zk, contender, certificates.as_deref(), &dir, seed).await;
                world.pairs.insert(contender, pair.with_context(|| format!("{} does not start", contender.name()))?);
            }
            world.keeper = Some(keeper);
        }
        if kind == Kind::Read {
            world.fill().await?;
        }
        Ok(world)
    }

    async fn fill(&mut self) -> Result<()> {
        for pair in self.pairs.values_mut() {
            pair.leader.order(Order::Fill).await?;
        }
        match &self.peer {
            Some(peer) => peer.fill().await,
            None => Ok(()),
        }
    }

    /// A first load on a contender, of which nothing is kept: until Java has compiled what its servers do for it, or only `once`.
    pub(crate) async fn warm_up(&mut self, entry: &Entry, timing: Timing, once: bool) -> Result<()> {
        let in_flight = entry.case.in_flight.max(FIRST_IN_FLIGHT);
        let case = Case { in_flight, ..entry.case };
        let timing = Timing { warm_up: 0.0, seconds: timing.warm_up * FIRST_WARM_UPS };
        let mut compiling = Compiling::on(self.keeper.as_ref().map_or(&[], Ensemble::servers));
        while compiling.goes_on() {
            self.measure(&Entry { case, ..*entry }, timing).await?;
            if once {
                break;
            }
        }
        Ok(())
    }

    /// Measures one contender while all others are idle.
    pub(crate) async fn measure(&mut self, entry: &Entry, timing: Timing) -> Result<Measured> {
        self.settle().await?;
        let Entry { case, contender, connections, .. } = *entry;
        let absent = "this contender was not started";
        match contender {
            Contender::Bequest | Contender::BequestSynced | Contender::BequestNoDigests => {
                let pair = self.pairs.get_mut(&contender).context(absent)?;
                pair.leader.order(Order::Measure(case, timing)).await
            }
            Contender::BequestFollower => {
                let pair = self.pairs.get_mut(&Contender::Bequest).context(absent)?;
                pair.follower.order(Order::Measure(case, timing)).await
            }
            Contender::ZooKeeper | Contender::Threads | Contender::Segments => {
                let by_threads = contender == Contender::Threads;
                self.bare.as_mut().context(absent)?.measure(case, connections, by_threads, timing).await
            }
            Contender::Etcd => self.peer.as_ref().context(absent)?.measure(case, connections, timing).await,
        }
    }

    /// Waits until what the one before left to be done, like the upload of a snapshot, is done; then frees the disk.
    async fn settle(&self) -> Result<()> {
        let Some(keeper) = &self.keeper else { return Ok(()) };
        for server in keeper.servers() {
            server.wait_until_serving().await?;
        }
        let mut before = received(keeper).await?;
        for _ in 0..QUIET_LIMIT {
            tokio::time::sleep(QUIET_TIME).await;
            let now = received(keeper).await?;
            if now.saturating_sub(before) < QUIET_REQUESTS {
                break;
            }
            before = now;
        }
        keeper.servers().iter().flat_map(ZooKeeperServer::data_dirs).for_each(forget);
        Ok(())
    }
}

/// Requests that the servers have received.
async fn received(ensemble: &Ensemble) -> Result<u64> {
    let mut sum = 0;
    for server in ensemble.servers() {
        let answer = four_letter_word(server.address(), "srvr").await?;
        let number = answer.lines().find_map(|line| line.strip_prefix("Received: ")?.trim().parse::<u64>().ok());
        sum += number.with_context(|| format!("unexpected response: {answer}"))?;
    }
    Ok(sum)
}

/// Deletes all but the newest snapshot and the logs that follow it. ZooKeeper itself purges only once an hour.
pub(crate) fn forget(dir: &Path) {
    let files = std::fs::read_dir(dir.join("version-2")).into_iter().flatten().flatten();
    let mut by_kind: BTreeMap<String, Vec<(u64, PathBuf)>> = BTreeMap::new();
    for file in files {
        let name = file.file_name().to_string_lossy().into_owned();
        let Some((kind, zxid)) = name.split_once('.') else { continue };
        if let Ok(zxid) = u64::from_str_radix(zxid, 16) {
            by_kind.entry(kind.to_owned()).or_default().push((zxid, file.path()));
        }
    }
    let snapshot = by_kind.get("snapshot").and_then(|files| files.iter().map(|(zxid, _)| *zxid).max());
    for mut files in by_kind.into_values() {
        files.retain(|(zxid, _)| Some(*zxid) <= snapshot);
        files.sort_unstable();
        files.pop();
        // Left behind it takes room and nothing else.
        files.iter().for_each(|(_, path)| drop(std::fs::remove_file(path)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_snapshot_and_its_logs_stay_whatever_is_forgotten() {
        let dir = tempfile::tempdir().expect("temporary folders can be made");
        let files = dir.path().join("version-2");
        std::fs::create_dir(&files).expect("made");
        for name in
            ["log.1", "log.9", "log.1a", "log.1ff", "snapshot.0", "snapshot.ff", "acceptedEpoch", "currentEpoch"]
        {
            std::fs::write(files.join(name), "").expect("written");
        }
        forget(dir.path());
        let left = std::fs::read_dir(&files).expect("there").flatten();
        let mut left: Vec<String> = left.map(|file| file.file_name().to_string_lossy().into_owned()).collect();
        left.sort_unstable();
        assert_eq!(left, ["acceptedEpoch", "currentEpoch", "log.1a", "log.1ff", "snapshot.ff"]);
    }
}
