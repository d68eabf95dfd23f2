//! Nodes that run a [`Counter`], and ways to stall them.

use std::error::Error;
use std::future::Future;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use bequest::{Group, Node, NodeBuilder};
use crossbeam_channel::{bounded, Receiver, Sender};

use crate::support::counter::Counter;
use crate::node::world::{World, LIMIT};

/// Long enough that a busy host causes no failover.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const SHORT: Duration = Duration::from_millis(300);

pub(crate) struct Replica {
    pub(crate) node: Node,
    pub(crate) group: Group,
    pub(crate) counter: Counter,
}

impl Replica {
    pub(crate) async fn start(builder: NodeBuilder) -> Result<Self, Box<dyn Error>> {
        let node = builder.configure(|config| config.election_timeout = ELECTION_TIMEOUT).open().await?;
        let counter = Counter::default();
        let group = within(node.join("orders", counter.clone())).await?;
        Ok(Self { node, group, counter })
    }

    pub(crate) fn client(&self) -> bequest::Client {
        self.group.client().with_timeout(LIMIT)
    }

    /// Blocks the state machine's next commit until the result is dropped.
    pub(crate) fn block_state_machine(&self) -> Sender<()> {
        let (counter, (release, released)) = (self.counter.clone(), bounded(0));
        std::thread::spawn(move || {
            let _disk = counter.disk();
            released.iter().count()
        });
        release.send(()).expect("the thread holds the disk");
        release
    }
}

/// Starts a leader, and a follower that has caught up.
pub(crate) async fn pair(world: &World) -> Result<(Replica, Replica), Box<dyn Error>> {
    let one = Replica::start(world.builder(1)).await?;
    within(one.group.election().leadership()).await?;
    let two = Replica::start(world.builder(2)).await?;
    two.client().read("").await?;
    Ok((one, two))
}

pub(crate) async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(LIMIT, future).await.expect("no result in time")
}

pub(crate) async fn stays_pending(future: impl Future) -> bool {
    tokio::time::timeout(SHORT, future).await.is_err()
}

/// Blocks the waking thread until the channel closes.
struct BlockingWaker(Receiver<()>);

impl Wake for BlockingWaker {
    fn wake(self: Arc<Self>) {
        self.0.iter().count();
    }
}

/// Blocks the node's Raft thread until the result is dropped. That thread runs the waker of a request for members.
pub(crate) fn block_raft_thread(group: &Group) -> Sender<()> {
    let (election, (release, released)) = (group.election(), bounded(0));
    let waker = Waker::from(Arc::new(BlockingWaker(released)));
    loop {
        let mut request = Box::pin(tokio::task::unconstrained(election.members()));
        if request.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
            release.send(()).expect("the thread runs the waker");
            return release;
        }
    }
}
