//! The replicas that a node has started, by group name. Only one call at a time may start or stop a name's replica.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender};
use tokio::sync::{Notify, oneshot, watch};

use super::settings::HISTORY_GROUPS;
use crate::driver::apply::Ended;
use crate::driver::event_loop::call::Call;
use crate::driver::event_loop::inputs::Calls;
use crate::driver::monitor::health::Observations;
use crate::driver::runtime;
use crate::driver::sync::lock;
use crate::error::GroupError;
use crate::replica::status::ReplicaRole;
use crate::replica::{GroupInput, GroupNumber};

/// Time allowed for a leadership transfer. After it the replica stops as in a crash.
const LEAVE_LIMIT: Duration = Duration::from_secs(5);
/// How long one blocking task waits for a state machine. One that hangs must not block the runtime's shutdown.
const MACHINE_WAIT: Duration = Duration::from_millis(100);
/// Once a node has joined this many names, it treats every other name as already joined.
const NAMES_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Replicas {
    state: Mutex<State>,
    unreserved: Notify,
}

#[derive(Default)]
struct State {
    reserved: HashMap<String, Holder>,
    latest: HashMap<String, Replica>,
    last_number: u32,
    ever_joined: HashSet<String>,
    /// The node is ending.
    is_closed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Holder {
    Call,
    Cleanup,
}

/// The latest replica of a name, as far as its join has come.
#[derive(Clone)]
struct Replica {
    number: GroupNumber,
    /// Whether the replica has one of the default change histories.
    has_history: bool,
    machine: Option<Ended>,
    /// Set once the event loop has been given the replica.
    status: Option<watch::Receiver<Observations>>,
    /// Whether the replica's join has returned a handle, and the replica has not been asked to leave.
    is_joined: bool,
}

/// The exclusive right to start or stop the replica of a name.
pub(super) struct Reserved {
    replicas: Arc<Replicas>,
    pub(super) name: String,
}

impl Replicas {
    /// The statuses of all replicas, or of the one with this name.
    pub(super) fn statuses(&self, only: Option<&str>) -> Vec<(String, watch::Receiver<Observations>)> {
        let state = lock(&self.state);
        let chosen = state.latest.iter().filter(|(name, _)| only.is_none_or(|only| only == *name));
        chosen.filter_map(|(name, replica)| Some((name.clone(), replica.status.clone()?))).collect()
    }

    fn try_reserve(self: &Arc<Self>, name: &str, holder: Holder) -> Result<Reserved, Holder> {
        let mut state = lock(&self.state);
        if let Some(other) = state.reserved.get(name) {
            return Err(*other);
        }
        state.reserved.insert(name.to_owned(), holder);
        Ok(Reserved { replicas: self.clone(), name: name.to_owned() })
    }

    pub(super) fn try_reserve_for_cleanup(self: &Arc<Self>, name: &str) -> Option<Reserved> {
        self.try_reserve(name, Holder::Cleanup).ok()
    }

    /// Reserves the name, after waiting for any cleanup that holds it. Returns `None` if another call holds it.
    pub(super) async fn reserve_for_join(self: &Arc<Self>, name: &str) -> Option<Reserved> {
        loop {
            let unreserved = self.unreserved.notified();
            match self.try_reserve(name, Holder::Call) {
                Err(Holder::Cleanup) => unreserved.await,
                reserved => return reserved.ok(),
            }
        }
    }

    pub(super) async fn reserve(self: &Arc<Self>, name: &str) -> Reserved {
        loop {
            let unreserved = self.unreserved.notified();
            if let Ok(reserved) = self.try_reserve(name, Holder::Call) {
                return reserved;
            }
            unreserved.await;
        }
    }

    /// Marks the node as ending, and takes the channels that close when the state machines have been dropped.
    pub(super) fn close(&self) -> Vec<Ended> {
        let mut state = lock(&self.state);
        state.is_closed = true;
        state.latest.values_mut().filter_map(|replica| replica.machine.take()).collect()
    }

    pub(super) fn is_closed(&self) -> bool {
        lock(&self.state).is_closed
    }

    pub(super) fn runs(&self, name: &str) -> bool {
        lock(&self.state).latest.get(name).is_some_and(Replica::runs)
    }

    pub(super) fn has_never_joined(&self, name: &str) -> bool {
        let names = &lock(&self.state).ever_joined;
        names.len() < NAMES_MAX && !names.contains(name)
    }

    /// The replicas that have stopped because their group was deleted, or the node was removed from it.
    pub(super) fn deleted_or_removed(&self) -> Vec<(String, GroupError)> {
        let state = lock(&self.state);
        state
            .latest
            .iter()
            .filter_map(|(name, replica)| replica.deletion_or_removal().map(|why| (name.clone(), why)))
            .collect()
    }
}

impl Replica {
    fn runs(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.borrow().role() != ReplicaRole::Stopped)
    }

    fn cause(&self) -> Option<GroupError> {
        if self.runs() {
            return None;
        }
        self.status.as_ref()?.borrow().status().stopped
    }

    fn deletion_or_removal(&self) -> Option<GroupError> {
        use GroupError::{Deleted, NotAVoter, Removed, Retired};
        self.cause()
            .filter(|cause| matches!(cause, Deleted { .. } | Removed { .. } | NotAVoter { .. } | Retired { .. }))
    }
}

impl Reserved {
    /// Whether the name has a replica that runs, and that a caller has a handle to.
    pub(super) fn is_in_use(&self) -> bool {
        self.update(|replica| replica.is_joined && replica.runs()).unwrap_or(false)
    }

    /// Whether the name's replica has stopped because its group was deleted, or the node was removed from it.
    pub(super) fn is_deleted_or_removed(&self) -> bool {
        self.update(|replica| replica.deletion_or_removal()).flatten().is_some()
    }

    /// Forgets the name's [stopped](Self::stop) replica.
    pub(super) fn forget(&self) {
        lock(&self.replicas.state).latest.remove(&self.name);
    }

    /// Why the replica has stopped, if it has.
    pub(super) fn cause(&self) -> Option<GroupError> {
        self.update(|replica| replica.cause())?
    }

    /// Replaces the name's [stopped](Self::stop) replica, if any. Returns the new one's number, and whether it gets
    /// a default change history.
    ///
    /// Numbers are never reused, so nothing that is still in flight to the old replica can reach the new one.
    pub(super) fn begin(&self) -> (GroupNumber, bool) {
        let mut state = lock(&self.replicas.state);
        state.last_number += 1;
        let number = GroupNumber(state.last_number);
        state.latest.remove(&self.name);
        let holders = state.latest.iter().filter(|(name, other)| {
            let is_joining = other.status.is_none() && state.reserved.contains_key(*name);
            other.has_history && (other.runs() || is_joining)
        });
        let has_history = holders.count() < HISTORY_GROUPS;
        let replica = Replica { number, has_history, machine: None, status: None, is_joined: false };
        state.latest.insert(self.name.clone(), replica);
        if state.ever_joined.len() < NAMES_MAX {
            state.ever_joined.insert(self.name.clone());
        }
        (number, has_history)
    }

    /// Makes the next [`Self::stop`] wait until the result is dropped. A state machine that is being opened holds it,
    /// because it outlives a cancelled join.
    pub(super) fn machine_opening(&self) -> Sender<()> {
        let (opening, ended) = crossbeam_channel::bounded(0);
        self.begin();
        self.machine_started(ended);
        opening
    }

    pub(super) fn machine_started(&self, ended: Ended) {
        self.update(|replica| replica.machine = Some(ended));
    }

    pub(super) fn replica_started(&self, status: watch::Receiver<Observations>) {
        self.update(|replica| replica.status = Some(status));
    }

    pub(super) fn joined(&self) {
        self.update(|replica| replica.is_joined = true);
    }

    /// Stops the name's replica, if any. If this is cancelled, the next call completes it.
    ///
    /// On return, the state machine has been dropped and the local log has every write of the replica. The leader
    /// relies on that: the node's incarnation is unchanged, so what the old replica acknowledged still counts (I4).
    pub(super) async fn stop(&self, calls: &Calls) {
        let leaving = self.update(|replica| {
            replica.is_joined = false;
            replica.clone()
        });
        let Some(Replica { number: group, machine, status, .. }) = leaving else { return };
        // If the event loop has ended, the sends fail and the channels are closed.
        if let Some(mut status) = status {
            let is_stopped = |seen: &Observations| seen.role() == ReplicaRole::Stopped;
            calls.send(Call::Control { group, input: GroupInput::Leave });
            if runtime::timeout(LEAVE_LIMIT, status.wait_for(is_stopped)).await.is_err() {
                tracing::warn!(group = self.name, limit = ?LEAVE_LIMIT, "graceful leave timed out, stopping immediately");
                calls.send(Call::Control { group, input: GroupInput::Abort });
                drop(status.wait_for(is_stopped).await);
            }
            let (answer, written) = oneshot::channel();
            calls.send(Call::Release { group, answer });
            drop(written.await);
        }
        while let Some(ended) = machine.clone() {
            let waited = runtime::spawn_blocking(move || ended.recv_timeout(MACHINE_WAIT)).await;
            if !matches!(waited, Ok(Err(RecvTimeoutError::Timeout))) {
                break;
            }
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut Replica) -> T) -> Option<T> {
        lock(&self.replicas.state).latest.get_mut(&self.name).map(change)
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        lock(&self.replicas.state).reserved.remove(&self.name);
        self.replicas.unreserved.notify_waiters();
    }
}
