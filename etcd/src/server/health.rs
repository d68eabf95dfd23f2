//! Tracks whether the node can serve, and reports that through gRPC's health service.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::errors;
use super::wire::Messages;
use crate::proto::AlarmType;
use crate::proto::health::{HealthCheckRequest, HealthCheckResponse, ServingStatus};
use crate::store::Reader;
use crate::{Backend, BackendStatus};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Calls that require a leader still wait through a failover that is shorter than this.
const CALL_GRACE: Duration = Duration::from_secs(1);

/// Streams are spared for longer, because Kubernetes lists everything again when a watch ends for lack of a leader.
const STREAM_GRACE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    /// Before the first barrier. The store may be older than what this node showed before it restarted. Another node
    /// may well lead, so no caller is told that there is no leader.
    Starting,
    Serving,
    /// The store refuses reads and writes.
    StoreUnusable,
    /// This node knows a leader, but does not get its service. If that lasts, the leader counts as missing.
    Stalled,
    LeaderMissing,
    LeaderLost,
    /// A watch would report events that the group's other clients never see.
    Diverged,
}

#[derive(Clone, Copy)]
struct State {
    condition: Condition,
    is_stopping: bool,
}

impl State {
    fn serving_status(&self) -> ServingStatus {
        match self {
            Self { condition: Condition::Serving, is_stopping: false } => ServingStatus::Serving,
            _ => ServingStatus::NotServing,
        }
    }
}

pub(super) struct Health {
    backend: Arc<dyn Backend>,
    state: watch::Sender<State>,
    poller: AbortHandle,
}

impl Health {
    pub(super) fn start(backend: Arc<dyn Backend>, reader: Reader) -> Self {
        let state = watch::Sender::new(State { condition: Condition::Starting, is_stopping: false });
        let poller = tokio::spawn(poll(backend.clone(), reader, state.clone())).abort_handle();
        Self { backend, state, poller }
    }

    pub(super) fn stop(&self) {
        self.state.send_modify(|state| state.is_stopping = true);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.state.borrow().is_stopping
    }

    pub(super) fn is_started(&self) -> bool {
        self.state.borrow().condition != Condition::Starting
    }

    pub(super) fn is_store_unusable(&self) -> bool {
        self.state.borrow().condition == Condition::StoreUnusable
    }

    /// Completes after the first barrier, or when the server stops.
    pub(super) fn startup(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        let mut state = self.state.subscribe();
        async move { drop(state.wait_for(|state| state.condition != Condition::Starting || state.is_stopping).await) }
    }

    /// Whether the lack of a leader has outlasted an ordinary failover.
    pub(super) fn is_leader_overdue(&self) -> bool {
        let is_overdue = matches!(self.state.borrow().condition, Condition::LeaderMissing | Condition::LeaderLost);
        is_overdue && !is_served(&self.backend.status())
    }

    /// Completes, with the reason, when a stream or an open-ended wait must end.
    pub(super) fn interruption(&self, needs_leader: bool) -> impl Future<Output = Status> + Send + 'static + use<> {
        let mut state = self.state.subscribe();
        let backend = self.backend.clone();
        let must_end = |state: &State| state.is_stopping || state.condition == Condition::Diverged;
        let ends = move |state: &State| must_end(state) || (needs_leader && state.condition == Condition::LeaderLost);
        async move {
            while state.wait_for(ends).await.is_ok_and(|state| !must_end(&state)) {
                // A leader may have appeared since the last poll.
                if !is_served(&backend.status()) {
                    return errors::no_leader();
                }
                sleep(POLL_INTERVAL).await;
            }
            errors::stopped()
        }
    }
}

impl Drop for Health {
    fn drop(&mut self) {
        self.poller.abort();
    }
}

fn is_served(status: &BackendStatus) -> bool {
    status.leader.is_some() && !status.is_stalled
}

async fn poll(backend: Arc<dyn Backend>, reader: Reader, state: watch::Sender<State>) {
    // No barrier passes on a diverged store, but an operator must be able to read it.
    while backend.barrier().await.is_err() && !backend.status().has_diverged {
        sleep(POLL_INTERVAL).await;
    }
    let replayed = reader.clone();
    // A store that fails in this stops its replica.
    tokio::task::spawn_blocking(move || replayed.end_replay());
    let is_usable = || reader.alarms().is_ok_and(|all| all.alarms.iter().all(|one| one.alarm() != AlarmType::Corrupt));
    let mut leader_seen = Instant::now();
    loop {
        let status = backend.status();
        if is_served(&status) {
            leader_seen = Instant::now();
        }
        let next = match leader_seen.elapsed() {
            _ if status.has_diverged => Condition::Diverged,
            absence if absence >= STREAM_GRACE => Condition::LeaderLost,
            absence if absence >= CALL_GRACE => Condition::LeaderMissing,
            _ if status.is_stalled => Condition::Stalled,
            _ if is_usable() => Condition::Serving,
            _ => Condition::StoreUnusable,
        };
        state.send_if_modified(|state| std::mem::replace(&mut state.condition, next) != next);
        sleep(POLL_INTERVAL).await;
    }
}

/// As in etcd, only the server as a whole has a status, under the empty name.
pub(super) fn check(health: &Health, request: &HealthCheckRequest) -> Result<HealthCheckResponse, Status> {
    if !request.service.is_empty() {
        return Err(Status::not_found("unknown service; use the empty name for the whole server"));
    }
    let status = health.state.borrow().serving_status();
    Ok(HealthCheckResponse { status: status.into() })
}

/// Reports the status and each change of it. At shutdown, it reports that and then ends.
pub(super) fn watch(health: &Health, request: &HealthCheckRequest) -> Messages<HealthCheckResponse> {
    let is_known = request.service.is_empty();
    let status = move |state: &State| if is_known { state.serving_status() } else { ServingStatus::ServiceUnknown };
    Box::pin(stream::try_unfold((health.state.subscribe(), None), move |(mut state, last)| async move {
        let next = state.wait_for(|state| state.is_stopping || Some(status(state)) != last).await;
        let next = next.ok().map(|state| status(&state)).filter(|next| Some(*next) != last);
        let response = HealthCheckResponse { status: next.ok_or_else(errors::stopped)?.into() };
        Ok(Some((response, (state, next))))
    }))
}
