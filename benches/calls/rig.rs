//! Two nodes in this process, and the clocks that time their calls.

use std::time::{Duration, Instant};

use bequest::admin::GroupBuilder;
use bequest::{Admin, Limits, Node, TypedClient};
use bequest_harness::ZooKeeperServer;
use futures::{StreamExt, stream};
use rustix::time::{ClockId, clock_gettime};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::machines::Machine;

/// How long the idle rate is measured, and how long background work gets to end. The nodes' timers have this period.
const REST: Duration = Duration::from_millis(500);
/// The unit of the times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// Makes `count` calls, of which `callers` are in flight at a time.
pub(crate) async fn each<T>(count: usize, callers: usize, call: impl AsyncFn(usize) -> T) {
    let calls = stream::iter(0..count).for_each_concurrent(callers, async |number| drop(call(number).await));
    // Within tokio's budget, the task would poll all ready calls again for every few that it may finish.
    tokio::task::unconstrained(calls).await;
}

/// A new cluster.
pub(crate) struct Rig {
    pub(crate) nodes: Vec<Node>,
    admin: Admin,
    address: String,
    zookeeper: u32,
    dir: TempDir,
}

impl Rig {
    pub(crate) async fn start(zookeeper: &ZooKeeperServer) -> Self {
        let address = format!("zk://{}/{}", zookeeper.address(), rand::random::<u64>());
        let admin = Admin::connect(address.as_str()).await.unwrap();
        let dir = TempDir::new().unwrap();
        let mut rig = Self { nodes: Vec::new(), admin, address, zookeeper: zookeeper.pid().unwrap(), dir };
        rig.nodes = vec![rig.open(1).await, rig.open(2).await];
        rig
    }

    async fn open(&self, id: u64) -> Node {
        let builder = Node::builder(id).zookeeper(&self.address).listen("127.0.0.1:0");
        Box::pin(builder.data_dir(self.dir.path().join(id.to_string())).open()).await.unwrap()
    }

    /// Restarts the follower's node, which then has joined nothing.
    pub(crate) async fn restart_follower(&mut self, keeps_disk: bool) {
        self.nodes.remove(1).shutdown().await.unwrap();
        if !keeps_disk {
            std::fs::remove_dir_all(self.dir.path().join("2")).unwrap();
        }
        self.nodes.push(self.open(2).await);
    }

    pub(crate) async fn create(&self, name: &str, limits: Limits) {
        self.admin.create(GroupBuilder::new(name, &[1, 2]).priority(1, 2).api("calls").limits(limits)).await.unwrap();
    }

    /// Joins a group on both nodes. Returns the leader's client and the follower's.
    pub(crate) async fn join<M: Machine>(&self, name: &str) -> [TypedClient<M::Messages>; 2] {
        [M::join(&self.nodes[0], name).await, M::join(&self.nodes[1], name).await]
    }

    /// Prints a row for `work`, which makes this many `calls`.
    pub(crate) async fn time<T>(&self, call: &str, size: &str, calls: usize, work: impl Future<Output = T>) -> T {
        sleep(REST).await;
        let (idle, ()) = self.spent(sleep(REST)).await;
        let (busy, result) = self.spent(work).await;
        let less_idle = |clock: usize| busy[clock] - idle[clock] * busy[2] / idle[2];
        let [nodes, zookeeper, wall] = [less_idle(0), less_idle(1), busy[2]].map(|time| 1e6 * time / calls as f64);
        println!("| {call} | {size} | {nodes:.1} | {zookeeper:.0} | {wall:.1} |");
        result
    }

    /// Returns the seconds that `work` takes of this process's CPU time, of ZooKeeper's, and of wall time.
    async fn spent<T>(&self, work: impl Future<Output = T>) -> ([f64; 3], T) {
        let began = Instant::now();
        let clocks = || {
            let own = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap();
            [own, cpu_time(self.zookeeper), began.elapsed()]
        };
        let before = clocks();
        let result = Box::pin(work).await;
        let after = clocks();
        (std::array::from_fn(|clock| (after[clock] - before[clock]).as_secs_f64()), result)
    }
}

fn cpu_time(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    // The user and system times are fields 14 and 15, of which the name in parentheses is the second.
    let times = stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2);
    TICK * times.map(|ticks| ticks.parse::<u32>().unwrap()).sum::<u32>()
}
