//! The one-shot watches that are set and have not fired yet.

use crate::zk::keeper::Request;
use std::collections::HashMap;
use tokio::sync::oneshot;
use tokio::task::{Id, JoinSet};
use zookeeper_client::OneshotWatcher;

/// The target of a watch. ZooKeeper has two kinds of watch per path: one for children, and one for content or
/// existence.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Watched {
    path: String,
    children: bool,
}

impl Watched {
    /// The target of this request's watch, if it sets one.
    pub(super) fn by(request: &Request) -> Option<Self> {
        match request {
            Request::Get { path, watch: true } | Request::Exists { path, watch: true } => {
                Some(Self { path: path.clone(), children: false })
            }
            Request::Children { path, watch: true } => Some(Self { path: path.clone(), children: true }),
            _ => None,
        }
    }
}

/// All watches of one session.
#[derive(Debug, Default)]
pub(super) struct Watches {
    // Each task returns true if its watch fired, was removed or lost its session, and false if it was replaced.
    waiting: JoinSet<bool>,
    watched: HashMap<Id, Watched>,
    newest: HashMap<Watched, (Id, oneshot::Sender<()>)>,
}

impl Watches {
    /// Adds a watch. It replaces an older one with the same target, or each poll that renews a watch would leak a task.
    pub(super) fn add(&mut self, watched: Watched, watcher: OneshotWatcher) {
        let (cancel, cancelled) = oneshot::channel();
        let task = self.waiting.spawn(async move {
            tokio::select! {
                // A watch that fired before it was replaced must still be reported.
                biased;
                _ = watcher.changed() => true,
                removed = cancelled => removed.is_ok(),
            }
        });
        self.watched.insert(task.id(), watched.clone());
        // Dropping the older one's sender cancels it.
        self.newest.insert(watched, (task.id(), cancel));
    }

    /// Removes the watches on `root` and below it, also from the server. They fire, so whoever needs one sets it again.
    pub(super) fn remove_below(&mut self, root: &str) {
        let is_below =
            |path: &str| path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        for watched in self.watched.values().filter(|watched| is_below(&watched.path)) {
            if let Some((_, cancel)) = self.newest.remove(watched) {
                // The send fails only if the watch's task has already ended.
                let _ = cancel.send(());
            }
        }
    }

    /// Waits for the next watch to fire, and returns its path. Stays pending while there are no watches.
    pub(super) async fn fired(&mut self) -> String {
        loop {
            let (id, fired) = match self.waiting.join_next_with_id().await {
                Some(Ok((id, fired))) => (id, fired),
                // The library has panicked in the task. Reporting the watch is safe, since it only causes a read.
                Some(Err(error)) => (error.id(), true),
                None => std::future::pending().await,
            };
            let Some(watched) = self.watched.remove(&id) else { continue };
            if self.newest.get(&watched).is_some_and(|(newest, _)| *newest == id) {
                self.newest.remove(&watched);
            }
            if fired {
                return watched.path;
            }
        }
    }

    /// Drops all watches, and returns their paths.
    pub(super) fn give_up(&mut self) -> Vec<String> {
        self.waiting.abort_all();
        self.waiting = JoinSet::new();
        self.newest.clear();
        let mut paths: Vec<String> = self.watched.drain().map(|(_, watched)| watched.path).collect();
        paths.sort_unstable();
        paths.dedup();
        paths
    }
}
