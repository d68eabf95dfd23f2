//! The event loop. Each turn collects inputs, steps the core and dispatches the effects.
//!
//! It waits only for inputs: every effect goes to a queue that accepts it immediately. Between turns, the
//! [thread](super::thread) runs the ZooKeeper client.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bequest_lifeline::Lifeline;
use bequest_recovery::keeper::Keeper;
use bytes::Bytes;
use tokio::sync::{watch, OwnedSemaphorePermit};

use super::alarm::Alarm;
use super::call::{Call, Join, MembersAnswer, Permits, RebuildAnswer};
use super::catch_up::CatchUp;
use super::inputs::{Inputs, Received};
use crate::busy::Busy;
use crate::driver::apply::{Machine, MachineJob, Occasion, ProposeAnswer, ReadAnswer, Safekeeping, QUERIES_MAX};
use crate::driver::disk::{Disk, DiskJob, DiskSync};
use crate::driver::inbox::Input;
use crate::driver::monitor::log_relay;
use crate::driver::monitor::notice_log::NoticeLog;
use crate::driver::monitor::publisher::Publisher;
use crate::driver::monitor::watchdog::{Watchdog, RESET_INTERVAL};
use crate::driver::monitor::zookeeper::ZooKeeperMeter;
use crate::driver::net::peers::Peers;
use crate::driver::net::runtime::IoRuntime;
use crate::driver::sandbox::Sandbox;
#[cfg(feature = "object-store")]
use crate::driver::store::Stores;
use crate::error::{GroupError, NodeError, ProposeError, ReadError};
use crate::replica::event::{Config, Effect, Event, GroupNumber, LinkEvent, MachineEvent, NodeId, Now, Persist, Token};
use crate::replica::input::{GroupInput, Input as CoreInput, MachineReport};
use crate::replica::output::GroupDetails;
use crate::replica::status::{GroupStatus, ReasonCode};
use crate::replica::{Core, Options, RateCap};
use crate::state_machine::audit::SessionAudit;
use crate::wire::handshake::Identity;

/// How often the members' links and lag, and the stores' progress, are sampled for metrics.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The lifecycle of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeState {
    /// Not registered yet.
    Starting,
    /// Registered under this identity.
    Registered(Identity),
    /// Shut down as asked for.
    ShutDown,
    /// Cannot go on.
    Failed(NodeError),
}

impl NodeState {
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self, Self::ShutDown | Self::Failed(_))
    }
}

/// The resources of the event loop, which are released when it exits.
pub(crate) struct Driver {
    pub(crate) config: Config,
    pub(crate) fast_timeout: Option<Duration>,
    pub(crate) lead_near_zookeeper: bool,
    pub(crate) spread_leaders: bool,
    pub(crate) compare_digests: bool,
    pub(crate) early_snapshots: bool,
    pub(crate) log_memory: u64,
    pub(crate) rate_cap: RateCap,
    pub(crate) takeover_bound: Option<Duration>,
    pub(crate) inbox: Inputs,
    pub(crate) keeper: Arc<dyn Keeper>,
    pub(crate) peers: Peers,
    pub(crate) sandbox: Option<Arc<dyn Sandbox>>,
    pub(crate) disk: Disk,
    #[cfg(feature = "object-store")]
    pub(crate) stores: Stores,
    pub(crate) watchdog: Watchdog,
    pub(crate) meter: ZooKeeperMeter,
    pub(crate) state: watch::Sender<NodeState>,
    /// Runs the peers' sockets.
    pub(crate) runtime: IoRuntime,
    /// Signals a crash to peers. Dropped after the peer port, because peers infer from it that the port is closed.
    pub(crate) lifeline: Option<Lifeline>,
    /// Ends the ZooKeeper session of a node that shuts down cleanly.
    pub(crate) close_session: CloseSession,
}

/// Closes a ZooKeeper session, with a short timeout.
pub(crate) type CloseSession = Pin<Box<dyn Future<Output = ()> + Send>>;

struct Group {
    machine: Machine,
    status: Arc<Publisher>,
    /// The typed cause of a state machine failure. The core has only its text.
    failure: Option<GroupError>,
    /// Checks entries that the state machine has applied but the local log lacked at the join.
    audit: Option<SessionAudit>,
    catch_up: CatchUp,
    safekeeping: Safekeeping,
    /// The state was empty at the join, so it may exist in memory only.
    may_be_volatile: bool,
}

impl Group {
    fn submit(&mut self, job: MachineJob) {
        if let MachineJob::Apply { entries, .. } = &job {
            self.catch_up.entries_queued(entries);
        }
        self.machine.submit(job);
        self.mark_if_caught_up();
    }

    /// Has the state saved, if the replica has diverged.
    fn save(&self, occasion: Occasion) {
        self.safekeeping.copy(occasion).into_iter().for_each(|copy| self.machine.submit(MachineJob::Save(copy)));
    }

    fn stop_machine(&self) {
        if self.may_be_volatile && self.failure.is_none() {
            self.save(Occasion::Stopped);
        }
        self.machine.submit(MachineJob::Stop);
    }

    fn mark_if_caught_up(&mut self) {
        if let Some(marker) = self.catch_up.take_marker() {
            self.machine.submit(marker);
        }
    }
}

enum Waiter {
    Propose(GroupNumber, ProposeAnswer, Now),
    Read(GroupNumber, Bytes, ReadAnswer),
}

/// Runs the core until the node ends.
pub(super) async fn run(driver: Driver) {
    let Driver {
        config,
        fast_timeout,
        lead_near_zookeeper,
        spread_leaders,
        compare_digests,
        takeover_bound,
        early_snapshots,
        log_memory,
        rate_cap,
        inbox,
        keeper,
        peers,
        sandbox,
        disk,
        #[cfg(feature = "object-store")]
        stores,
        watchdog,
        meter,
        state,
        runtime,
        lifeline,
        close_session,
    } = driver;
    let node = config.node;
    let standard = Options::standard();
    let options = Options {
        fast_timeout,
        lead_near_zookeeper,
        spread_leaders,
        takeover_bound,
        applies_ahead_of_disk: disk.sync == DiskSync::Background,
        early_snapshot_interval: standard.early_snapshot_interval.filter(|_| early_snapshots),
        log_memory: Some(log_memory),
        rate_cap,
        ..standard
    };
    let mut raft = EventLoop {
        core: Core::with_options(config, &options),
        inbox,
        alarm: Alarm::default(),
        keeper,
        peers,
        node,
        compare_digests,
        sandbox,
        disk: &disk,
        #[cfg(feature = "object-store")]
        stores,
        watchdog,
        meter,
        notice_log: NoticeLog::default(),
        state: &state,
        began: Instant::now(),
        turn_began: Now::default(),
        sample_at: Now::default(),
        inputs: Vec::new(),
        member_requests: Vec::new(),
        permits: Vec::new(),
        call_permits: None,
        writes: Vec::new(),
        queries: Vec::new(),
        query_group: GroupNumber(0),
        groups: HashMap::new(),
        waiters: HashMap::default(),
        rebuilds: HashMap::new(),
        tokens: 0,
        wake_at: None,
    };
    let end = raft.run().await;
    raft.end(&end).await;
    match &end {
        NodeState::Failed(error) => tracing::error!(%error, "node stopped"),
        _ => close_session.await,
    }
    // Closes the peer port and all links: the other nodes notice at once.
    drop(runtime);
    drop(lifeline);
    log_relay::flush();
    if matches!(end, NodeState::Failed(_)) {
        // Publish before the final writes, so that a hung disk cannot keep the process from exiting.
        state.send_replace(end.clone());
    }
    drop(disk);
    state.send_replace(end);
}

struct EventLoop<'a> {
    core: Core,
    inbox: Inputs,
    alarm: Alarm,
    keeper: Arc<dyn Keeper>,
    peers: Peers,
    node: NodeId,
    compare_digests: bool,
    sandbox: Option<Arc<dyn Sandbox>>,
    disk: &'a Disk,
    #[cfg(feature = "object-store")]
    stores: Stores,
    watchdog: Watchdog,
    meter: ZooKeeperMeter,
    notice_log: NoticeLog,
    state: &'a watch::Sender<NodeState>,
    began: Instant,
    /// The time for measurements, so that a write costs no reading of the clock.
    turn_began: Now,
    sample_at: Now,
    // Buffers of the current turn.
    inputs: Vec<CoreInput>,
    member_requests: Vec<(GroupNumber, MembersAnswer)>,
    permits: Vec<OwnedSemaphorePermit>,
    call_permits: Option<Permits>,
    /// For the disk thread.
    writes: Vec<DiskJob>,
    /// For the machine of `query_group`.
    queries: Vec<(Bytes, ReadAnswer)>,
    query_group: GroupNumber,
    groups: HashMap<GroupNumber, Group>,
    waiters: HashMap<Token, Waiter, ahash::RandomState>,
    rebuilds: HashMap<Token, (GroupNumber, RebuildAnswer)>,
    tokens: u64,
    wake_at: Option<Now>,
}

impl EventLoop<'_> {
    async fn run(&mut self) -> NodeState {
        loop {
            self.watchdog.reset();
            let wait = self.wake_at.map_or(RESET_INTERVAL, |wake_at| wake_at.since(self.now()).min(RESET_INTERVAL));
            let first = tokio::select! {
                biased;
                // `None` means that every handle was dropped.
                input = self.inbox.recv() => match input {
                    Some(input) => Some(input),
                    None => return NodeState::ShutDown,
                },
                () = self.alarm.after(wait) => None,
            };
            // A panic in the core must stop the node like any other failure: callers are woken and the port closes.
            let turn = catch_unwind(AssertUnwindSafe(|| self.turn(first)));
            let failed = |_| {
                let message = "an assertion failed, see standard error".to_owned();
                Some(NodeState::Failed(NodeError::Internal { message }))
            };
            if let Some(end) = turn.unwrap_or_else(failed) {
                self.write();
                return end;
            }
            if !self.writes.is_empty() || !self.inbox.is_empty() {
                // Let the ZooKeeper client send this turn's requests.
                tokio::task::yield_now().await;
            }
            // Disk jobs go second: with few CPUs, waking the disk thread may preempt this one.
            self.write();
            if !self.inbox.is_empty() {
                // Let the ZooKeeper client read responses, even under constant load.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Runs one turn. Returns the final state if the node must stop.
    fn turn(&mut self, first: Option<Received>) -> Option<NodeState> {
        self.turn_began = self.now();
        if let Some(end) = self.collect_inputs(first) {
            return Some(end);
        }
        let now = self.now();
        if self.wake_at.is_some_and(|wake_at| wake_at <= now) {
            self.push(Event::Tick);
        }
        if now >= self.sample_at {
            self.sample_at = now + SAMPLE_INTERVAL;
            self.inputs.extend(self.groups.keys().copied().map(CoreInput::Inspect));
            self.inputs.push(CoreInput::ForgetPeers);
            self.inputs.push(CoreInput::ClientTransactions(self.meter.take_client_transactions()));
            #[cfg(feature = "object-store")]
            self.stores.sample();
        }
        let output = self.core.handle(now, self.inputs.drain(..));
        self.permits.clear();
        self.call_permits = None;
        self.wake_at = output.wake_at;
        self.meter.set_cap_delays(output.cap_delays);
        for (number, notice) in output.notices {
            if let Some(group) = self.groups.get(&number) {
                group.status.record_notice(&mut self.notice_log, now, notice);
            }
        }
        // Details go first, so that whoever a status wakes finds those that belong to it.
        for (number, details) in &output.groups {
            if let Some(group) = self.groups.get_mut(number) {
                self.writes.extend(group.safekeeping.store_marks(details));
                if group.safekeeping.observe(details) {
                    group.save(Occasion::Found);
                }
                group.status.set_details(details);
            }
        }
        let end = self.execute(output.effects, &output.groups);
        output.unwatched.into_iter().for_each(|path| self.keeper.unwatch(path));
        output.forgotten_peers.into_iter().for_each(|peer| self.peers.forget(peer));
        #[cfg(feature = "object-store")]
        output.store_calls.into_iter().for_each(|call| self.stores.submit(call));
        for (token, result) in output.rebuilds {
            self.rebuilds.remove(&token).map(|(_, answer)| answer.send(result));
        }
        for (group, answer) in self.member_requests.drain(..) {
            let members = output.groups.get(&group).and_then(|details| details.members.clone());
            drop(answer.send(members.unwrap_or_default()));
        }
        end
    }

    fn push(&mut self, event: Event) {
        self.inputs.push(event.into());
    }

    fn now(&self) -> Now {
        Now(self.began.elapsed())
    }

    /// Collects the queued inputs and calls for this turn.
    fn collect_inputs(&mut self, first: Option<Received>) -> Option<NodeState> {
        let mut next = first;
        while let Some(input) = next {
            let end = match input {
                Received::Input(input) => self.take(input),
                Received::Call(call) => self.take_call(call),
            };
            if end.is_some() {
                return end;
            }
            next = self.inbox.next(self.inputs.len());
        }
        None
    }

    fn take(&mut self, input: Input) -> Option<NodeState> {
        match input {
            Input::Event(event) => {
                if let Event::Keeper(event) = &event {
                    self.meter.event(self.turn_began, event);
                }
                self.push(event);
            }
            Input::Message { peer, message, permit } => {
                self.permits.push(permit);
                self.push(Event::Link(peer, LinkEvent::Message(message)));
            }
            Input::MachineFailed(group, error) => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.failure.get_or_insert(error);
                }
            }
            Input::CaughtUp { group, term, first_index } => {
                if let Some(group) = self.groups.get(&group).filter(|group| group.failure.is_none()) {
                    group.status.caught_up(term, first_index);
                }
            }
            Input::Deadline(group, remaining) => {
                self.inputs.push(CoreInput::Group(group, GroupInput::Deadline(remaining)));
            }
            Input::Machine(group, report) => self.inputs.push(CoreInput::Machine(group, report)),
            #[cfg(feature = "object-store")]
            Input::Store { id, reply } => self.inputs.push(CoreInput::Store { id, reply }),
            Input::Fatal(error) => return Some(NodeState::Failed(error)),
        }
        None
    }

    fn take_call(&mut self, call: Call) -> Option<NodeState> {
        match call {
            Call::Propose { group, data, answer } => {
                let token = self.wait(Waiter::Propose(group, answer, self.turn_began));
                self.push(Event::Propose { group, token, data });
            }
            Call::Read { group, query, answer, permits } => {
                self.keep(permits);
                let token = self.wait(Waiter::Read(group, query, answer));
                self.push(Event::Read { group, token });
            }
            Call::Submit { group, data, deadline, answer } => match time_left(deadline) {
                Some(timeout) => {
                    let token = self.wait(Waiter::Propose(group, answer, self.turn_began));
                    self.inputs.push(CoreInput::Group(group, GroupInput::Submit { token, data, timeout }));
                }
                None => answer.fail(Busy::Deadline.into()),
            },
            Call::Query { group, query, min_index, deadline, answer } => match time_left(deadline) {
                Some(timeout) => {
                    let token = self.wait(Waiter::Read(group, query, answer));
                    self.inputs.push(CoreInput::Group(group, GroupInput::Query { token, min_index, timeout }));
                }
                None => drop(answer.send(Err(Busy::Deadline.into()))),
            },
            Call::Control { group, input } => self.inputs.push(CoreInput::Group(group, input)),
            Call::Members { group, answer } => {
                self.inputs.push(CoreInput::Inspect(group));
                self.member_requests.push((group, answer));
            }
            Call::Rebuild { group, answer } => {
                self.tokens += 1;
                self.rebuilds.insert(Token(self.tokens), (group, answer));
                self.inputs.push(CoreInput::Group(group, GroupInput::Rebuild(Token(self.tokens))));
            }
            Call::ReportCorruption { group, cause } => {
                self.inputs.push(CoreInput::Machine(group, MachineReport::Corrupt(cause)));
            }
            Call::Join(join) => self.join(*join),
            Call::Release { group, answer } => {
                self.groups.remove(&group);
                self.inputs.push(CoreInput::Release(group));
                self.writes.push(DiskJob::Detach(group, answer));
            }
            Call::HandOver { group } => self.push(Event::HandOver { group }),
            Call::ShutDown => self.push(Event::ShutDown),
            Call::Abort => return Some(NodeState::ShutDown),
        }
        None
    }

    /// Holds a call's permits until the turn ends. They are merged because each release takes a lock.
    fn keep(&mut self, permits: Permits) {
        match &mut self.call_permits {
            Some(kept) => kept.iter_mut().zip(permits).for_each(|(kept, permit)| kept.merge(permit)),
            none => *none = Some(permits),
        }
    }

    fn wait(&mut self, waiter: Waiter) -> Token {
        self.tokens += 1;
        let token = Token(self.tokens);
        self.waiters.insert(token, waiter);
        token
    }

    fn join(&mut self, join: Join) {
        let Join { group, uuid, name, local, applied, audit, machine, status, safekeeping, is_candidate, uses_time } =
            join;
        if let Some(local) = &local {
            self.writes.push(DiskJob::Attach(group, local.uuid));
        }
        // The state machine reports only after `Joined`, so the core learns of the group first.
        self.push(Event::Join { group, name, local, applied });
        self.inputs.push(CoreInput::Group(group, GroupInput::Expect(uuid)));
        self.inputs.push(CoreInput::Machine(group, MachineReport::Supports(machine.declared().versions.clone())));
        if uses_time {
            self.inputs.push(CoreInput::Group(group, GroupInput::UseTime));
        }
        if !is_candidate {
            // In the same step as the join, so that the replica cannot campaign in between.
            self.inputs.push(CoreInput::Group(group, GroupInput::SetCandidate(false)));
        }
        machine.submit(MachineJob::Joined);
        if self.compare_digests {
            machine.submit(MachineJob::RecordDigests);
        }
        let status = Arc::new(status);
        self.watchdog.add_group(&status);
        let entry = Group {
            machine,
            status,
            failure: None,
            audit,
            catch_up: CatchUp::default(),
            safekeeping,
            may_be_volatile: applied == 0,
        };
        self.groups.insert(group, entry);
    }

    fn execute(&mut self, effects: Vec<Effect>, details: &BTreeMap<GroupNumber, GroupDetails>) -> Option<NodeState> {
        // Audit first: the core may emit entries to apply before it emits them to persist.
        for effect in &effects {
            if let Effect::Persist(group, persist) = effect {
                self.audit(*group, persist);
            }
        }
        for effect in effects {
            if !matches!(effect, Effect::Query(..)) {
                // Before any other effect: the machine's queue keeps the order of the effects.
                self.flush_queries();
            }
            match effect {
                Effect::Query(group, token) => self.queue_query(group, token),
                Effect::Keeper { id, urgency, request } => {
                    self.meter.submitted(self.turn_began, id, &request);
                    self.keeper.submit(id, urgency, request);
                }
                Effect::Dial { peer, incarnation, address } => self.peers.dial(peer, incarnation, address),
                Effect::Probe { address } => self.peers.probe(address),
                Effect::Send { peer, .. }
                    if self.sandbox.as_ref().is_some_and(|net| !net.delivers(self.node, peer)) => {}
                Effect::Send { peer, message } => self.peers.send(peer, message),
                Effect::PersistIdentity { cluster } => self.writes.push(DiskJob::Identity(cluster)),
                Effect::Persist(group, persist) => self.writes.push(DiskJob::Persist(group, persist)),
                Effect::FetchLog { group, low, high } => self.writes.push(DiskJob::Fetch { group, low, high }),
                Effect::RefuseProposal(token, error) => self.refuse_proposal(token, error),
                Effect::RefuseRead(token, error) => self.refuse_read(token, error),
                Effect::Status(group, status) => self.status(group, *status, details.get(&group)),
                Effect::StopGroup(group, error) => self.stop_group(group, error),
                Effect::StopNode(error) => return Some(NodeState::Failed(error)),
                Effect::Registered { cluster, incarnation } => {
                    let identity = Identity { cluster, incarnation };
                    tracing::info!(%cluster, incarnation = incarnation.0, "node registered");
                    self.peers.identify(identity);
                    self.state.send_replace(NodeState::Registered(identity));
                }
                Effect::ShutDown => return Some(NodeState::ShutDown),
                effect => self.submit_to_machine(effect),
            }
        }
        self.flush_queries();
        None
    }

    /// Stops the group if replayed entries show that its state machine has lost session rows.
    fn audit(&mut self, number: GroupNumber, persist: &Persist) {
        let Some(group) = self.groups.get_mut(&number) else { return };
        let Some(audit) = &group.audit else { return };
        let mut entries = persist.entries.iter().map(|(entry, _)| entry);
        if let Err(error) = entries.try_for_each(|entry| audit.check_entry(entry.index, entry.kind, &entry.data)) {
            // The core learns of it in the next turn. No later entry may be applied in this one.
            group.machine.submit(MachineJob::Stop);
            self.inputs.push(Event::Machine(number, MachineEvent::Failed { message: error.to_string() }).into());
            (group.audit, group.failure) = (None, Some(error));
            self.wake_at = Some(self.now());
        }
    }

    /// Adds a read to the current batch of queries.
    fn queue_query(&mut self, group: GroupNumber, token: Token) {
        let Some(Waiter::Read(_, query, answer)) = self.waiters.remove(&token) else { return };
        if self.query_group != group || self.queries.len() == QUERIES_MAX {
            self.flush_queries();
        }
        self.query_group = group;
        self.queries.push((query, answer));
    }

    fn flush_queries(&mut self) {
        if self.queries.is_empty() {
            return;
        }
        let queries = std::mem::take(&mut self.queries);
        if let Some(group) = self.groups.get(&self.query_group) {
            group.machine.ask(queries);
        }
    }

    fn submit_to_machine(&mut self, effect: Effect) {
        let (group, job) = match effect {
            Effect::Apply(group, entries) => {
                let answers = self.committed(group, entries.iter().filter_map(|apply| apply.token));
                (group, MachineJob::Apply { entries, answers })
            }
            Effect::SnapshotTake { group, upload, credit } => (group, MachineJob::SnapshotTake { upload, credit }),
            Effect::SnapshotCredit { group, upload, credit } => {
                if let Some(group) = self.groups.get(&group) {
                    group.machine.grant(upload, credit);
                }
                return;
            }
            Effect::SnapshotAbandon { group, upload } => (group, MachineJob::SnapshotAbandon { upload }),
            Effect::RestoreBegin { group, restore } => {
                // An operator who rebuilds a replica has decided against its state, which may be too corrupt to copy.
                if !self.rebuilds.values().any(|(rebuilt, _)| *rebuilt == group) {
                    self.groups.get(&group).into_iter().for_each(|group| group.save(Occasion::Replaced));
                }
                (group, MachineJob::RestoreBegin { restore })
            }
            Effect::RestoreChunk { group, restore, chunk } => (group, MachineJob::RestoreChunk { restore, chunk }),
            Effect::RestoreFinish { group, restore, applied } => {
                (group, MachineJob::RestoreFinish { restore, applied })
            }
            Effect::RestoreAbandon { group, restore } => (group, MachineJob::RestoreAbandon { restore }),
            Effect::Leadership(group, leading) => (group, MachineJob::Leadership(leading)),
            other => unreachable!("carried out before it comes here: {other:?}"),
        };
        if let Some(group) = self.groups.get_mut(&group) {
            group.submit(job);
        }
    }

    /// Sends this turn's jobs to the disk thread.
    fn write(&mut self) {
        for job in self.writes.drain(..) {
            // A disk thread that exited has queued a fatal error.
            let _ = self.disk.jobs.send(job);
        }
    }

    /// Takes the callers of committed proposals, and records how long they waited.
    fn committed(&mut self, group: GroupNumber, tokens: impl Iterator<Item = Token>) -> Vec<Option<ProposeAnswer>> {
        let group = self.groups.get(&group);
        let take = |token| {
            let Waiter::Propose(_, answer, since) = self.waiters.remove(&token)? else { return None };
            group?.status.record_commit(self.turn_began.since(since));
            Some(answer)
        };
        tokens.map(take).collect()
    }

    fn refuse_proposal(&mut self, token: Token, error: ProposeError) {
        if let Some(Waiter::Propose(_, answer, ..)) = self.waiters.remove(&token) {
            // The caller may have been cancelled.
            answer.fail(error);
        }
    }

    fn refuse_read(&mut self, token: Token, error: ReadError) {
        if let Some(Waiter::Read(_, _, answer)) = self.waiters.remove(&token) {
            let _ = answer.send(Err(error));
        }
    }

    fn status(&mut self, number: GroupNumber, mut status: GroupStatus, details: Option<&GroupDetails>) {
        let (Some(group), Some(details)) = (self.groups.get_mut(&number), details) else { return };
        match (&status.stopped, &group.failure) {
            (Some(_), Some(failure)) => status.stopped = Some(failure.clone()),
            // The core has not learned of the failure yet. This status must not complete a join.
            (None, Some(_)) => return,
            (_, None) => {}
        }
        group.safekeeping.saw_term(status.term);
        group.catch_up.status_changed(&status);
        group.mark_if_caught_up();
        group.status.set_state_bytes(group.machine.state_bytes());
        group.status.record(&status, details.failover_cause);
        group.status.set_status(status, details.reason_code.unwrap_or(ReasonCode::Stopped));
    }

    fn stop_group(&mut self, number: GroupNumber, error: GroupError) {
        let Some(group) = self.groups.get_mut(&number) else { return };
        let error = group.failure.clone().unwrap_or(error);
        // The status goes first: readers whose queries are dropped look there for the cause.
        group.status.group_stopped(&error);
        group.stop_machine();
        // Another node may still commit a pending proposal, so its outcome is unknown.
        let waiting: Vec<Token> =
            self.waiters.iter().filter(|(_, waiter)| waiter.group() == number).map(|(token, _)| *token).collect();
        for token in waiting {
            match self.waiters.remove(&token) {
                Some(Waiter::Propose(_, answer, ..)) => answer.fail(ProposeError::Unknown),
                Some(Waiter::Read(_, _, answer)) => drop(answer.send(Err(ReadError::Stopped(error.clone())))),
                None => {}
            }
        }
    }

    /// Stops the state machines, publishes the final statuses and wakes all callers.
    async fn end(mut self, end: &NodeState) {
        let failure = match end {
            NodeState::Failed(error) => Some(error),
            _ => None,
        };
        for group in self.groups.values() {
            group.status.node_stopped(failure);
            group.stop_machine();
        }
        self.inbox.end().await;
    }
}

fn time_left(deadline: Instant) -> Option<Duration> {
    deadline.checked_duration_since(Instant::now())
}

impl Waiter {
    fn group(&self) -> GroupNumber {
        match self {
            Self::Propose(group, ..) | Self::Read(group, _, _) => *group,
        }
    }
}
