//! Keeps one hosted group joined, for as long as this node is to run it.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bequest_recovery::backoff::Backoff;
use futures::FutureExt;
use tokio::sync::{Notify, watch};

use super::{Host, is_dismissal};
use crate::Uuid;
use crate::client::handle::Client;
use crate::driver::runtime;
use crate::driver::sync::lock;
use crate::error::GroupError;
use crate::node::error::JoinError;
use crate::ops::monitor::printable::Printable;

/// The pause before a replica is joined again. It starts anew once a replica has run for longer than the maximum.
const PAUSE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

#[derive(Clone)]
pub(super) enum Replica {
    Joining,
    Joined(Client),
    /// Why the last join has failed or the last replica has stopped, until the next one runs.
    Failed(JoinError),
}

impl Replica {
    pub(super) fn running(&self) -> Option<Client> {
        match self {
            Self::Joined(client) if !client.group().has_stopped() => Some(client.clone()),
            _ => None,
        }
    }
}

/// A group that has a supervisor.
pub(super) struct Supervised {
    pub(super) replica: watch::Receiver<Replica>,
    /// Says that an administrator may have changed the group. It is signalled under the table's lock.
    changed: Arc<Notify>,
}

struct Supervisor {
    host: Arc<Host>,
    name: String,
    replica: watch::Sender<Replica>,
    changed: Arc<Notify>,
}

impl Host {
    /// Starts a supervisor for a group that this node seems to be a member of, or tells its supervisor to look again.
    pub(super) fn supervise(self: &Arc<Self>, name: &str) -> watch::Receiver<Replica> {
        let mut groups = lock(&self.groups);
        if let Some(group) = groups.get(name) {
            group.changed.notify_one();
            return group.replica.clone();
        }
        let (sender, replica) = watch::channel(Replica::Joining);
        let changed = Arc::<Notify>::default();
        groups.insert(name.to_owned(), Supervised { replica: replica.clone(), changed: changed.clone() });
        self.spawn(Supervisor { host: self.clone(), name: name.to_owned(), replica: sender, changed }.run());
        replica
    }

    /// Tells the group's supervisor to look again. Returns `false` if it has none.
    pub(super) fn notify(&self, name: &str) -> bool {
        lock(&self.groups).get(name).inspect(|group| group.changed.notify_one()).is_some()
    }
}

impl Supervisor {
    async fn run(self) {
        let mut failures = 0;
        loop {
            let began = Instant::now();
            // After a pause, the name may be that of a group with another label, whose own host may have joined it.
            let checked = if failures > 0 { Box::pin(self.host.check(&self.name)).await.err() } else { None };
            let error = match checked.filter(|error| matches!(error, JoinError::OtherApi { .. })) {
                Some(dismissal) => dismissal,
                None => Box::pin(self.run_replica()).await,
            };
            if is_dismissal(&error) {
                self.host.node.monitor.release_if_failed(&self.name);
                match Box::pin(self.end_unless_needed(error)).await {
                    ControlFlow::Break(()) => return,
                    ControlFlow::Continue(()) => continue,
                }
            }
            if began.elapsed() > PAUSE.max {
                failures = 0;
            }
            let pause = PAUSE.delay(failures);
            failures = failures.saturating_add(1);
            tracing::warn!(group = self.name, error = %Printable(&error), ?pause, "hosted group is down, joining it again");
            self.replica.send_replace(Replica::Failed(error));
            self.pause(pause).await;
        }
    }

    /// Joins the group, and returns why that has failed or the replica has stopped.
    async fn run_replica(&self) -> JoinError {
        let Host { node, api, open, openings, .. } = &*self.host;
        loop {
            let open = open.clone();
            let client = match node.join_api(&self.name, api, move |context| open(context), Some(openings)).await {
                Ok(group) => group.client(),
                Err(error) => return error,
            };
            self.replica.send_replace(Replica::Joined(client.clone()));
            match client.ended().await {
                Some(GroupError::Left) => {
                    if let Err(error) = self.stay_away(client.status().group_uuid).await {
                        return error;
                    }
                }
                Some(cause) => return cause.into(),
                None => return JoinError::ShutDown,
            }
        }
    }

    /// Waits while the name is that of the group `left`, which the application has made this node leave.
    async fn stay_away(&self, left: Uuid) -> Result<(), JoinError> {
        self.replica.send_replace(Replica::Failed(GroupError::Left.into()));
        loop {
            match self.host.check(&self.name).await {
                Ok(uuid) if uuid != left => return Ok(()),
                Err(error) if is_dismissal(&error) => return Err(error),
                _ => self.changed.notified().await,
            }
        }
    }

    /// Waits before the next join. A change of the group cuts that short, but only after the shortest pause.
    async fn pause(&self, pause: Duration) {
        runtime::sleep(PAUSE.min).await;
        drop(runtime::timeout(pause - PAUSE.min, self.changed.notified()).await);
    }

    /// Ends the supervision, unless the group has changed since `dismissal`, and this node is to run it again.
    async fn end_unless_needed(&self, mut dismissal: JoinError) -> ControlFlow<()> {
        self.replica.send_replace(Replica::Joining);
        while !self.remove_unless_changed() {
            match self.host.check(&self.name).await {
                Err(error) if is_dismissal(&error) => dismissal = error,
                _ => return ControlFlow::Continue(()),
            }
        }
        self.replica.send_replace(Replica::Failed(dismissal));
        ControlFlow::Break(())
    }

    fn remove_unless_changed(&self) -> bool {
        let mut groups = lock(&self.host.groups);
        let has_changed = self.changed.notified().now_or_never().is_some();
        if !has_changed {
            groups.remove(&self.name);
        }
        !has_changed
    }
}
