//! Blocks the threads of an embedded node, and checks that calls wait.

use std::future::Future;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use bequest::Client;
use crossbeam_channel::{Receiver, Sender, bounded};

use crate::support::counter::Counter;

/// How long a test watches a call that must not complete.
pub(crate) const SHORT: Duration = Duration::from_millis(300);

/// Blocks the state machine's next commit until the result is dropped.
pub(crate) fn block_commits(counter: &Counter) -> Sender<()> {
    let (counter, (release, released)) = (counter.clone(), bounded(0));
    std::thread::spawn(move || {
        let _disk = counter.disk();
        released.iter().count()
    });
    release.send(()).expect("the thread holds the disk");
    release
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
pub(crate) fn block_raft_thread(client: &Client) -> Sender<()> {
    let (election, (release, released)) = (client.election(), bounded(0));
    let waker = Waker::from(Arc::new(BlockingWaker(released)));
    loop {
        let mut request = Box::pin(tokio::task::unconstrained(election.members()));
        if request.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
            release.send(()).expect("the thread runs the waker");
            return release;
        }
    }
}
