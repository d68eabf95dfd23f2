//! The state that all calls share, and their way to the log and the store.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tonic::Status;

use super::budget::Budget;
use super::caller::Access;
use super::config::ServerConfig;
use super::errors;
use super::health::Health;
use super::hub::Watches;
use super::lane::{Gate, LANE_WIDTHS, Lane, LargeThreads};
use super::lease::SharedRenewal;
use super::memory::ResponseMemory;
use super::owners::Owners;
use super::rounds::Rounds;
use super::stats::Counters;
use crate::proto::ResponseHeader;
use crate::store::admission::{self, DELETIONS_MAX};
use crate::store::{Command, LeaseRenewResponse, Reader};
use crate::{Backend, BackendError};

/// How long a call that also works without a leader waits for a barrier.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// Open unary calls, each of which takes about 7 KiB from its headers on. No queue can bound them: a client that falls
/// behind sends the headers of all its calls before their bodies.
const CALLS_MAX: usize = 56_000;

/// Snapshot calls at one time. Each holds a few pages, and keeps its history from being swept.
const SNAPSHOTS_MAX: usize = 8;

pub(super) struct Replica {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) reader: Reader,
    pub(super) config: ServerConfig,
    pub(super) counters: Arc<Counters>,
    pub(super) health: Health,
    pub(super) watches: Watches,
    writers: Budgets,
    /// Read-only callers have their own, so that they cannot get a writer's call refused.
    readers: Budgets,
    pub(super) response_memory: ResponseMemory,
    pub(super) threads: LargeThreads,
    pub(super) renewals: Arc<Rounds<SharedRenewal, Result<Arc<LeaseRenewResponse>, Status>>>,
    pub(super) owners: Owners,
    barriers: Arc<Rounds<(), Result<(), BackendError>>>,
    lanes: [Gate; LANE_WIDTHS.len()],
}

/// The limits that all callers with the same access share.
pub(super) struct Budgets {
    pub(super) calls: Arc<Budget>,
    /// The calls that the server must finish have their own limit, which a flood of other calls cannot reach.
    pub(super) essential_calls: Arc<Budget>,
    pub(super) streams: Arc<Budget>,
    pub(super) snapshots: Arc<Budget>,
    pub(super) request_memory: Arc<Budget>,
}

impl Budgets {
    fn new(config: &ServerConfig) -> Self {
        Self {
            calls: Budget::new(CALLS_MAX),
            essential_calls: Budget::new(CALLS_MAX),
            streams: Budget::new(config.streams_max),
            snapshots: Budget::new(SNAPSHOTS_MAX),
            request_memory: Budget::new(config.request_memory_bytes_max),
        }
    }
}

impl Replica {
    pub(super) fn start(backend: Arc<dyn Backend>, reader: Reader, config: ServerConfig) -> Self {
        let counters = Arc::new(Counters::default());
        Self {
            health: Health::start(backend.clone(), reader.clone()),
            watches: Watches::start(reader.clone(), &config, counters.clone()),
            writers: Budgets::new(&config),
            readers: Budgets::new(&config),
            renewals: Rounds::new(),
            owners: Owners::default(),
            barriers: Rounds::new(),
            threads: LargeThreads::new(),
            lanes: LANE_WIDTHS.map(Gate::new),
            response_memory: ResponseMemory::start(config.response_memory_bytes_max),
            backend,
            reader,
            config,
            counters,
        }
    }

    pub(super) fn budgets(&self, access: Access) -> &Budgets {
        match access {
            Access::ReadWrite => &self.writers,
            Access::ReadOnly => &self.readers,
        }
    }

    pub(super) fn header(&self, revision: i64) -> Option<ResponseHeader> {
        let status = self.backend.status();
        let cluster_id = status.cluster_id;
        let member_id = status.member_id;
        let raft_term = status.term;
        Some(ResponseHeader { cluster_id, member_id, revision, raft_term })
    }

    /// Completes a header from the store, which has only the revision.
    pub(super) fn complete(&self, header: Option<ResponseHeader>) -> Option<ResponseHeader> {
        self.header(revision_of(&header))
    }

    /// The refusal at one of the server's own limits.
    pub(super) fn overloaded(&self) -> Status {
        self.backend.count_overload();
        errors::busy()
    }

    /// Waits for a call of the backend, up to the request timeout.
    pub(super) async fn await_backend<T>(
        &self,
        call: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, Status> {
        timeout(self.config.request_timeout, call).await.map_err(|_| errors::timed_out())?.map_err(errors::of_backend)
    }

    /// Checks and encodes a command, once this node can propose it.
    pub(super) async fn prepare(&self, command: Command) -> Result<Bytes, Status> {
        let encoded = command.encode().map_err(errors::of_store)?;
        // A starting replica may restore a snapshot, which would leave the outcome of a proposal unknown.
        self.recover().await.map_err(|_| errors::try_another_node())?;
        self.admit(command).await?;
        Ok(encoded)
    }

    /// Refuses a command that would delete too many keys at once.
    async fn admit(&self, command: Command) -> Result<(), Status> {
        if !admission::deletes_a_range(&command) {
            return admission::admit(&self.reader, &command, DELETIONS_MAX).map_err(errors::of_store);
        }
        let check = |command| {
            self.run(Lane::OrdinaryRead, move |reader| (admission::admit(reader, &command, DELETIONS_MAX), command))
        };
        let (admitted, command) = check(command).await?;
        if admitted.is_ok() {
            return Ok(());
        }
        // This replica may not have applied an acknowledged deletion yet.
        self.barrier().await?;
        check(command).await?.0.map_err(errors::of_store)
    }

    /// Returns once the store has every write that was acknowledged before the call.
    pub(super) async fn barrier(&self) -> Result<(), Status> {
        self.recover().await?;
        let backend = self.backend.clone();
        let round = self.barriers.join([], |_| async move { backend.barrier().await });
        self.await_backend(round.map(|ended| ended.map_or(Err(BackendError::Stopped), |(_, outcome)| outcome))).await
    }

    /// Returns once the store is at least as new as anything that this node has shown before.
    pub(super) async fn recover(&self) -> Result<(), Status> {
        if self.health.is_started() {
            return Ok(());
        }
        // "No leader" would make the Go client abandon its watches, which it resumes after any other Unavailable.
        timeout(self.config.request_timeout, self.health.startup()).await.map_err(|_| errors::timed_out())?;
        self.health.is_started().then_some(()).ok_or_else(errors::stopped)
    }

    /// Brings the store up to date if a leader answers soon.
    pub(super) async fn refresh(&self) {
        if self.backend.status().leader.is_some() {
            let _ = timeout(REFRESH_TIMEOUT, self.barrier()).await;
        }
    }

    /// Runs blocking work on the store, off the async workers.
    pub(super) async fn run<T, F>(&self, lane: Lane, work: F) -> Result<T, Status>
    where
        T: Send + 'static,
        F: FnOnce(&Reader) -> T + Send + 'static,
    {
        self.run_holding(lane, |reader, _permit| work(reader)).await
    }

    /// Like [`run`](Self::run), but the work decides when it leaves the lane.
    pub(super) async fn run_holding<T, F>(&self, lane: Lane, work: F) -> Result<T, Status>
    where
        T: Send + 'static,
        F: FnOnce(&Reader, OwnedSemaphorePermit) -> T + Send + 'static,
    {
        let permit =
            self.lanes[lane as usize].enter(self.config.request_timeout).await.ok_or_else(|| self.overloaded())?;
        let reader = self.reader.clone();
        let task = self.threads.pool(lane).spawn_blocking(move || work(&reader, permit));
        task.await
            .map_err(|error| if error.is_panic() { Status::internal(error.to_string()) } else { errors::stopped() })
    }
}

pub(super) fn revision_of(header: &Option<ResponseHeader>) -> i64 {
    header.as_ref().map_or(0, |header| header.revision)
}
