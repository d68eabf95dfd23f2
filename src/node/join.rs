//! Joins a group: checks that this node may run it, recovers its state machine, and starts its replica.

use std::future::Future;
use std::sync::Arc;

use bequest_recovery::admin::GroupView;
use bequest_recovery::backup;
use bequest_recovery::path::valid_group_name;
use bequest_recovery::record::{Genesis, Uuid};
use bequest_storage::unstable::machines;
use tokio::sync::Semaphore;

use super::cluster::Metadata;
use super::error::JoinError;
use super::join_budget::Loaded;
use super::kind::{self, Runs};
use super::replicas::Reserved;
use super::running::{Node, Parts};
use super::served::ServedFile;
use super::{cluster, history, local_store};
use crate::client::admission::{Admission, Load, common_origin};
use crate::client::group::{Group, Shared};
use crate::client::quota::Quota;
use crate::client::replica_calls::ReplicaCalls;
use crate::client::reporter::Reporter;
use crate::client::typed_client::TypedClient;
use crate::command::LARGE_PROPOSAL_BYTES_MAX;
use crate::driver::apply::{Machine, Machines, Recovery, Safekeeping, Started};
use crate::driver::event_loop::call::{Call, NewReplica};
use crate::driver::monitor::health::Observations;
use crate::driver::monitor::publisher::Publisher;
use crate::driver::report_file::ReportFile;
use crate::driver::runtime;
use crate::driver::sync::lock;
use crate::error::GroupError;
use crate::limits::default_limits;
use crate::replica::status::ReplicaRole;
use crate::replica::{GroupNumber, Join, LocalGroup};
use crate::state_machine::audit::SessionAudit;
use crate::state_machine::join_context::JoinContext;
use crate::state_machine::kind::Joiner;
#[cfg(feature = "node")]
use crate::state_machine::kv::KeyValue;
use crate::state_machine::traits::{MachineError, StateMachine};
use crate::state_machine::typed::{Typed, TypedStateMachine};

/// A replica that is ready for the event loop.
struct Prepared {
    number: GroupNumber,
    machine: Machine,
    recovery: Recovery,
    local: Option<Box<LocalGroup>>,
    loaded: Option<Loaded>,
}

impl Node {
    /// Starts this node's replica of an existing group, and replays from ZooKeeper what it lacks.
    ///
    /// Write and read through the returned group's [`client`](Group::client).
    ///
    /// Returns once the replica is a follower or the leader. Waits for ZooKeeper without a timeout. If the future is
    /// dropped, the replica may still start, and runs without a handle until the next join or [`leave`](Self::leave).
    ///
    /// Never creates a group. A join that fails may be retried. A group that was left or has [ended](Group::ended) can
    /// be joined again: the call waits until the previous state machine is dropped, and continues from the local log.
    ///
    /// The first join records the group's [kind](crate::Admin::kind), after which the key-value store cannot join it.
    ///
    /// # Errors
    /// See [`JoinError`].
    pub async fn join(&self, name: &str, machine: impl StateMachine) -> Result<Group, JoinError> {
        let reserved = self.parts.reserve(name).await?;
        let runs = Runs::Application { is_typed: machine.has_typed_commands() };
        let (uuid, genesis) = self.parts.begin_join(name, runs).await?;
        let machine = Box::new(machine);
        self.parts.start_replica(reserved, (uuid, genesis), runs, machine, Some(uuid), LARGE_PROPOSAL_BYTES_MAX).await
    }

    /// Joins a group that has this [API label](crate::admin::GroupBuilder::api), with the state machine that `open`
    /// returns.
    ///
    /// `open` may block. It is called once the label has been checked, and may keep files in [`JoinContext::dir`].
    ///
    /// # Errors
    /// As for [`join`](Self::join). The join may be retried if `open` fails.
    pub async fn join_api<M: StateMachine>(
        &self,
        name: &str,
        api: &str,
        open: impl FnOnce(&JoinContext) -> Result<M, MachineError> + Send + 'static,
    ) -> Result<Group, JoinError> {
        self.parts.join_api(name, api, open, None).await
    }

    /// Returns a group's [API label](crate::admin::GroupBuilder::api), to choose how to join it.
    ///
    /// Waits for ZooKeeper without a timeout.
    ///
    /// # Errors
    /// As for [`join`](Self::join): if the group does not exist, this node is not a member, or it has joined already.
    pub async fn group_api(&self, name: &str) -> Result<Option<String>, JoinError> {
        let _reserved = self.parts.reserve(name).await?;
        Ok(self.parts.unless_ended(Box::pin(self.parts.find_group(name))).await?.genesis.api)
    }

    /// Joins a group that runs a [`TypedStateMachine`]. `initial` is the state before the group's first command.
    ///
    /// # Errors
    /// As for [`join`](Self::join).
    pub async fn join_typed<M: TypedStateMachine>(&self, name: &str, initial: M) -> Result<TypedClient<M>, JoinError> {
        Ok(TypedClient::unchecked(self.join(name, Typed::new(initial)).await?.client()))
    }

    /// Joins a group that runs the built-in key-value store: put, delete, compare-and-set, get and scan.
    ///
    /// [`KvClient`](crate::KvClient) has a method for each of them. For a plain [`Client`](crate::Client), the
    /// commands, queries and responses are the messages in [`storage`](crate::storage). Requires the `node` feature.
    ///
    /// # Errors
    /// As for [`join`](Self::join).
    #[cfg(feature = "node")]
    pub async fn join_key_value(&self, name: &str) -> Result<Group, JoinError> {
        // Reserve first: only one state machine may have the state open.
        let reserved = self.parts.reserve(name).await?;
        let (uuid, genesis) = self.parts.begin_join(name, Runs::KeyValue).await?;
        let store = self.parts.store()?;
        let opening = reserved.machine_opening();
        let opened = runtime::spawn_blocking(move || {
            KeyValue::open(&store, uuid, &genesis).map(|machine| (machine, opening, genesis))
        });
        let opened = opened.await.map_err(|error| JoinError::Thread { message: error.to_string() })?;
        let (machine, _, genesis) =
            opened.inspect_err(|error| self.parts.monitor.remove_group(name, error.to_string()))?;
        let bytes_max = crate::limits::PROPOSAL_BYTES_MAX;
        // The store keys each state by its group's UUID and always keeps rows, so it needs no binding.
        self.parts.start_replica(reserved, (uuid, genesis), Runs::KeyValue, Box::new(machine), None, bytes_max).await
    }
}

impl Parts {
    /// Implements [`Node::join_api`]. If there are `turns`, `open` waits for one of them.
    pub(super) async fn join_api<M: StateMachine>(
        &self,
        name: &str,
        api: &str,
        open: impl FnOnce(&JoinContext) -> Result<M, MachineError> + Send + 'static,
        turns: Option<&Semaphore>,
    ) -> Result<Group, JoinError> {
        let reserved = self.reserve(name).await?;
        let (uuid, genesis) = self.begin_join(name, Runs::Api(api)).await?;
        let store = self.store()?;
        let label = api.to_owned();
        let initial_limits = genesis.limits.clone().unwrap_or_else(default_limits);
        let group = name.to_owned();
        let turn = match turns {
            Some(turns) => turns.acquire().await.ok(),
            None => None,
        };
        let opening = reserved.machine_opening();
        let opened = runtime::spawn_blocking(move || {
            let dir = machines::create_dir(&store, uuid.0, &label).map_err(|error| error.to_string())?;
            let machine =
                open(&JoinContext { name: group, uuid, initial_limits, dir }).map_err(|error| error.to_string())?;
            Ok((machine, opening))
        });
        let opened = opened.await.map_err(|error| JoinError::Thread { message: error.to_string() })?;
        drop(turn);
        let opened = opened.map_err(|message| GroupError::Failed { message });
        let (machine, _) = opened.inspect_err(|error| self.monitor.remove_group(name, error.to_string()))?;
        self.start_replica(
            reserved,
            (uuid, genesis),
            Runs::Api(api),
            Box::new(machine),
            Some(uuid),
            LARGE_PROPOSAL_BYTES_MAX,
        )
        .await
    }

    /// Begins a join: checks that the group runs this state machine. The join can still be retried if this fails.
    async fn begin_join(&self, name: &str, runs: Runs<'_>) -> Result<(Uuid, Genesis), JoinError> {
        self.monitor.begin_join(name, self.cleaner.stored(name).is_none());
        let error = match self.unless_ended(Box::pin(self.admit(name, runs))).await {
            Ok(admitted) => return Ok(admitted),
            Err(error) => error,
        };
        match &error {
            JoinError::Group(cause) if cause.releases_node() => self.monitor.release(name),
            _ => self.monitor.remove_group(name, error.to_string()),
        }
        Err(error)
    }

    async fn admit(&self, name: &str, runs: Runs<'_>) -> Result<(Uuid, Genesis), JoinError> {
        let Metadata { uuid, genesis, view } = self.find_group(name).await?;
        if genesis.api.as_deref() != runs.api() {
            let given = runs.api().map(str::to_owned);
            return Err(JoinError::OtherApi { name: name.to_owned(), given, found: genesis.api });
        }
        let Some(view) = view else { return Ok((uuid, genesis)) };
        let stored = self.cleaner.stored(name);
        // Such a join fails later, with the more general mistake, and must change nothing.
        if view.is_recreated {
            return Ok((uuid, genesis));
        }
        let served = ServedFile::new(&self.settings.data_dir, name);
        let ballot = view.ballot.clone();
        let no_thread = |error: tokio::task::JoinError| JoinError::Thread { message: error.to_string() };
        if let Some(local) = stored.filter(|local| *local != uuid) {
            let node = self.settings.id;
            return match runtime::spawn_blocking(move || served.rollback(local, &ballot, node))
                .await
                .map_err(no_thread)?
            {
                Some(evidence) => Err(cluster::retire_rolled_back(&self.requester, &view, evidence).await.into()),
                None => Ok((uuid, genesis)),
            };
        }
        runtime::spawn_blocking(move || served.admit(&ballot)).await.map_err(no_thread)??;
        if let Some(kind) = runs.kind() {
            let joiner = Joiner { kind, is_typed: runs.is_typed(), has_log: stored.is_some() };
            kind::admit(&self.requester, &self.settings.credentials, &view, joiner).await?;
        }
        cluster::migrate(&self.requester, &view).await?;
        Ok((uuid, genesis))
    }

    pub(super) async fn unless_ended<T>(
        &self,
        work: impl Future<Output = Result<T, JoinError>>,
    ) -> Result<T, JoinError> {
        tokio::select! {
            result = work => result,
            why = self.why_ended() => Err(why),
        }
    }

    /// Like [`Self::look_up`], and erases a deleted group of this name. The caller has reserved the name.
    async fn find_group(&self, name: &str) -> Result<Metadata, JoinError> {
        let view = cluster::read_group(&self.requester, name).await;
        if let Some(uuid) = self.cleaner.stored(name)
            && view.as_ref().is_some_and(|view| view.ballot.has_tombstone(uuid))
        {
            self.cleaner.erase(name, uuid).await?;
        }
        self.check_view(name, view).await
    }

    /// Reads a group, and checks that this node is one of its members. Changes nothing.
    pub(super) async fn look_up(&self, name: &str) -> Result<Metadata, JoinError> {
        let view = cluster::read_group(&self.requester, name).await;
        self.check_view(name, view).await
    }

    async fn check_view(&self, name: &str, view: Option<GroupView>) -> Result<Metadata, JoinError> {
        let Some(view) = view else { return cluster::read_metadata(&self.requester, name).await };
        let stored = self.cleaner.stored(name).filter(|uuid| !view.ballot.has_tombstone(*uuid));
        cluster::check_membership(&view, self.settings.id, stored)?;
        Ok(Metadata { uuid: view.uuid, genesis: view.genesis.clone(), view: Some(Box::new(view)) })
    }

    async fn start_replica(
        &self,
        reserved: Reserved,
        (uuid, genesis): (Uuid, Genesis),
        runs: Runs<'_>,
        machine: Box<dyn StateMachine>,
        bind_to: Option<Uuid>,
        command_bytes_max: usize,
    ) -> Result<Group, JoinError> {
        let name = reserved.name.clone();
        let prepared = self.prepare(&reserved, uuid, machine, bind_to).await;
        let Prepared { number, machine, recovery, local, loaded } =
            prepared.inspect_err(|error| self.monitor.remove_group(&name, error.to_string()))?;
        let Recovery { applied, audit, uses_time } = recovery;
        let limits = genesis.limits.unwrap_or_else(default_limits);
        let publisher = Publisher::new(&name, uuid, limits.clone());
        let description = backup::Metadata {
            name: name.clone(),
            uuid: uuid.to_bytes(),
            api: runs.api().map(str::to_owned),
            members: genesis.voters,
            initial_limits: limits.clone(),
            limits: limits.clone(),
            ..backup::Metadata::default()
        };
        let status = publisher.subscribe();
        let standing = publisher.watch_standing();
        reserved.replica_started(status.clone());
        lock(&self.cleaner.stored).insert(name.clone(), uuid.0);
        if let Some(loaded) = loaded {
            loaded.release_when_applied(status.clone());
        }
        self.monitor.add_group(&name, status.clone());
        let safekeeping =
            Safekeeping::new(&self.settings.data_dir, self.settings.id, description.with_kind(runs.kind()));
        let reporter = Reporter::of(ReportFile::new(&self.settings.data_dir, &name, &uuid.0));
        let join = Join {
            group: number,
            name: name.clone(),
            uuid,
            limits,
            local: local.map(|local| *local),
            applied,
            versions: machine.declared().versions.clone(),
            uses_time,
            is_candidate: self.settings.is_candidate,
            report: None,
        };
        let new_replica = |report_file, report| NewReplica {
            join,
            audit,
            machine: machine.clone(),
            status: publisher,
            safekeeping,
            report_file,
            report,
        };
        let replica = (ReplicaCalls::new(self.calls.clone(), status.clone()), number);
        let send = |file, report| self.calls.send(Call::Join(Box::new(new_replica(file, report))));
        let is_queued = reporter.join(replica, send);
        if !is_queued {
            return Err(self.why_ended().await);
        }
        // A candidate does not count as started, because it may not have read the WAL yet.
        let started = |seen: &Observations| {
            matches!(seen.role(), ReplicaRole::Follower | ReplicaRole::Leader | ReplicaRole::Stopped)
        };
        let stopped = status.clone().wait_for(started).await.map(|seen| seen.status().stopped);
        let Ok(stopped) = stopped else { return Err(self.why_ended().await) };
        match stopped {
            None => {}
            Some(GroupError::Node(error)) => return Err(JoinError::Node(error)),
            Some(error) => return Err(JoinError::Group(error)),
        }
        reserved.joined();
        let bytes = self.settings.proposal_bytes_in_flight;
        let admission =
            |calls, origin| Admission::new(self.calls.clone(), status.clone(), Load { calls, bytes }, origin);
        let group = Group::new(Shared {
            name,
            uuid,
            number,
            calls: ReplicaCalls::new(self.calls.clone(), status.clone()),
            gate: self.gate.clone(),
            // The limits of admission equal those of the core, so the core has room for every admitted call.
            writes: admission(self.settings.proposals_in_flight, Some(common_origin())),
            // Queries load only this node, so their probes need no schedule that all nodes share.
            reads: admission(self.settings.reads_in_flight, None),
            reads_at: Quota::new(self.settings.reads_in_flight, bytes),
            has_rate_cap: self.settings.rate_cap.is_on(),
            election_timeout: self.settings.election_timeout,
            machine,
            command_bytes_max,
            stale_reads: Group::stale_reads(),
            status,
            standing,
            reporter,
        });
        self.monitor.add_handle(&group);
        Ok(group)
    }

    /// Recovers the state machine, and loads the local log.
    async fn prepare(
        &self,
        reserved: &Reserved,
        uuid: Uuid,
        machine: Box<dyn StateMachine>,
        bind_to: Option<Uuid>,
    ) -> Result<Prepared, JoinError> {
        let name = &reserved.name;
        let pool = self.start_threads()?;
        let stored = self.cleaner.stored(name);
        // Report a foreign data directory before a foreign state, because it is the more general mistake.
        if let Some(local) = stored.filter(|local| *local != uuid) {
            return Err(GroupError::OtherGroup { name: name.clone(), local, found: uuid }.into());
        }
        let (number, has_history) = reserved.begin();
        let started = Machine::start(&pool, number, name, machine, bind_to, self.inbox.clone());
        drop(pool);
        let Started { machine, ended, recovered } =
            started.map_err(|error| JoinError::Thread { message: error.to_string() })?;
        reserved.machine_started(ended);
        machine.retain_changes(self.settings.change_history(has_history));
        let message = "the thread that recovers the state machine ended";
        let recovery = recovered.await.map_err(|_| JoinError::Thread { message: message.to_owned() })??;
        let (local, mut loaded) = match stored {
            Some(uuid) => {
                self.join_budget.load(local_store::load_group(&self.store()?, uuid.0, recovery.applied)).await?
            }
            None => (None, None),
        };
        if let Some(audit) = &recovery.audit {
            // An audit can wait for the snapshot store, and must not hold up other joins, so free the budget first.
            loaded = None;
            self.audit(audit, name, uuid, local.as_deref()).await?;
        }
        Ok(Prepared { number, machine, recovery, local, loaded })
    }

    /// Checks a durable state that is not bound to a group against this group's history.
    async fn audit(
        &self,
        audit: &SessionAudit,
        name: &str,
        uuid: Uuid,
        log: Option<&LocalGroup>,
    ) -> Result<(), JoinError> {
        tracing::warn!(
            group = name,
            "durable state has no current group row; expected once after an upgrade, otherwise check that \
             StateMachine::commit and Restore::finish store `rows`"
        );
        if let Some(log) = log {
            history::audit_local_log(audit, &self.store()?, log).await?;
        }
        tokio::select! {
            result = history::audit_snapshots(audit, &self.requester, &self.settings.credentials, name, uuid, log) => result,
            why = self.why_ended() => Err(why),
        }
    }

    /// Reserves a name for a join, and stops what an earlier join has left behind.
    async fn reserve(&self, name: &str) -> Result<Reserved, JoinError> {
        if !valid_group_name(name) {
            return Err(JoinError::Name { name: name.to_owned() });
        }
        let reserved = self.replicas.reserve_for_join(name).await.filter(|reserved| !reserved.is_in_use());
        let reserved = reserved.ok_or_else(|| JoinError::AlreadyJoined { name: name.to_owned() })?;
        reserved.stop(&self.calls).await;
        if reserved.is_deleted_or_removed() {
            self.cleaner.dismiss(&reserved, None).await;
        }
        Ok(reserved)
    }

    /// Starts the event loop if it has been waiting for the cluster. Returns the state machines' pool.
    pub(super) fn start_threads(&self) -> Result<Arc<Machines>, JoinError> {
        let mut threads = lock(&self.threads);
        let Some(pool) = threads.pool.clone() else { return Err(JoinError::ShutDown) };
        if let Some((raft_thread, driver)) = threads.waiting.take() {
            let begun = raft_thread.begin(driver).map_err(|error| JoinError::Thread { message: error.to_string() })?;
            threads.raft = Some(begun);
        }
        Ok(pool)
    }

    /// Waits until the node has stopped, and returns the cause as a join error.
    async fn why_ended(&self) -> JoinError {
        self.ended().await.map_or_else(JoinError::Node, |()| JoinError::ShutDown)
    }
}
