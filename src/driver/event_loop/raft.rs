//! The event loop. Each turn collects inputs, steps the core and dispatches the effects.
//!
//! It waits only for inputs: every effect goes to a queue that accepts it immediately. Between turns, the
//! [thread](super::thread) runs the ZooKeeper client. [`Callers`] holds who waits for an answer, and [`Groups`] holds
//! each group's state machine and status.

use std::collections::BTreeMap;
use std::future::Future;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bequest_lifeline::Lifeline;
use bequest_recovery::keeper::Keeper;
use tokio::sync::{watch, OwnedSemaphorePermit};

use super::alarm::Alarm;
use super::call::{Call, Permits};
use super::callers::Callers;
use super::groups::Groups;
use super::inputs::{Inputs, Received};
use super::state::NodeState;
use crate::busy::Busy;
use crate::driver::disk::{Disk, DiskJob};
use crate::driver::inbox::Input;
use crate::driver::monitor::log_relay;
use crate::driver::monitor::watchdog::{Watchdog, RESET_INTERVAL};
use crate::driver::monitor::zookeeper::ZooKeeperMeter;
use crate::driver::net::peers::Peers;
use crate::driver::net::runtime::IoRuntime;
use crate::driver::sandbox::Sandbox;
#[cfg(feature = "object-store")]
use crate::driver::store::Stores;
use crate::error::NodeError;
use crate::replica::event::{Config, Effect, Event, GroupNumber, LinkEvent, NodeId, Now};
use crate::replica::input::{GroupInput, Input as CoreInput};
use crate::replica::output::GroupDetails;
use crate::replica::{Core, Options};
use crate::wire::handshake::Identity;

/// How often the members' links and lag, and the stores' progress, are sampled for metrics.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The resources of the event loop, which are released when it exits.
pub(crate) struct Driver {
    pub(crate) config: Config,
    pub(crate) options: Options,
    pub(crate) compare_digests: bool,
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

/// Runs the core until the node ends.
pub(super) async fn run(driver: Driver) {
    let Driver {
        config,
        options,
        compare_digests,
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
    let mut raft = EventLoop {
        core: Core::with_options(config, &options),
        inbox,
        alarm: Alarm::default(),
        keeper,
        peers,
        node,
        sandbox,
        disk: &disk,
        #[cfg(feature = "object-store")]
        stores,
        watchdog,
        meter,
        state: &state,
        began: Instant::now(),
        turn_began: Now::default(),
        sample_at: Now::default(),
        inputs: Vec::new(),
        permits: Vec::new(),
        call_permits: None,
        writes: Vec::new(),
        groups: Groups::new(compare_digests),
        callers: Callers::default(),
        wake_at: None,
    };
    let end = raft.run().await;
    raft.end(&end).await;
    match &end {
        NodeState::Failed(error) => tracing::error!(%error, "node stopped"),
        _ => close_session.await,
    }
    // This closes the peer port and all links, which the other nodes notice at once.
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
    sandbox: Option<Arc<dyn Sandbox>>,
    disk: &'a Disk,
    #[cfg(feature = "object-store")]
    stores: Stores,
    watchdog: Watchdog,
    meter: ZooKeeperMeter,
    state: &'a watch::Sender<NodeState>,
    began: Instant,
    /// The time for measurements, so that a write costs no reading of the clock.
    turn_began: Now,
    sample_at: Now,
    // Buffers of the current turn.
    inputs: Vec<CoreInput>,
    permits: Vec<OwnedSemaphorePermit>,
    call_permits: Option<Permits>,
    /// The jobs that go to the disk thread after this turn.
    writes: Vec<DiskJob>,
    groups: Groups,
    callers: Callers,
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
            self.inputs.extend(self.groups.numbers().map(CoreInput::Inspect));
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
            self.groups.record_notice(number, now, notice);
        }
        // Details go first, so that whoever a status wakes finds those that belong to it.
        self.groups.set_details(&output.groups, &mut self.writes);
        let end = self.execute(output.effects, &output.groups);
        for group in output.flushes {
            self.groups.flush(group);
        }
        for path in output.unwatched {
            self.keeper.unwatch(path);
        }
        for peer in output.forgotten_peers {
            self.peers.forget(peer);
        }
        #[cfg(feature = "object-store")]
        for call in output.store_calls {
            self.stores.submit(call);
        }
        for (token, result) in output.rebuilds {
            self.callers.answer_rebuild(token, result);
        }
        self.callers.answer_member_requests(&output.groups);
        end
    }

    fn push(&mut self, event: Event) {
        self.inputs.push(event.into());
    }

    fn now(&self) -> Now {
        Now(self.began.elapsed())
    }

    /// Collects the queued inputs and calls for this turn. Returns the final state if one of them stops the node.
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
            Input::LinkProgress(peer, progress) => self.inputs.push(CoreInput::LinkProgress(peer, progress)),
            Input::MachineFailed(group, error) => self.groups.machine_failed(group, error),
            Input::CaughtUp { group, term, first_index } => self.groups.caught_up(group, term, first_index),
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
                let token = self.callers.add_proposal(group, answer, self.turn_began);
                self.push(Event::Propose { group, token, data });
            }
            Call::Read { group, query, answer, permits } => {
                self.keep(permits);
                let token = self.callers.add_read(group, query, answer);
                self.push(Event::Read { group, token });
            }
            Call::Submit { group, data, deadline, answer } => match time_left(deadline) {
                Some(timeout) => {
                    let token = self.callers.add_proposal(group, answer, self.turn_began);
                    self.inputs.push(CoreInput::Group(group, GroupInput::Submit { token, data, timeout }));
                }
                None => answer.fail(Busy::Deadline.into()),
            },
            Call::Query { group, query, min_index, deadline, answer } => match time_left(deadline) {
                Some(timeout) => {
                    let token = self.callers.add_read(group, query, answer);
                    self.inputs.push(CoreInput::Group(group, GroupInput::Query { token, min_index, timeout }));
                }
                None => drop(answer.send(Err(Busy::Deadline.into()))),
            },
            Call::Control { group, input } => self.inputs.push(CoreInput::Group(group, input)),
            Call::Members { group, answer } => {
                self.inputs.push(CoreInput::Inspect(group));
                self.callers.add_member_request(group, answer);
            }
            Call::Rebuild { group, answer } => {
                let token = self.callers.add_rebuild(answer);
                self.inputs.push(CoreInput::Group(group, GroupInput::Rebuild(token)));
            }
            Call::ReportCorruption { group, report } => self.inputs.extend(self.groups.take_report(group, report)),
            Call::Join(join) => {
                if let Some(local) = &join.local {
                    self.writes.push(DiskJob::Attach(join.group, local.uuid));
                }
                let publisher = self.groups.join(*join, &mut self.inputs);
                self.watchdog.add_group(&publisher);
            }
            Call::Release { group, answer } => {
                self.groups.release(group);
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
            Some(kept) => {
                for (kept, permit) in kept.iter_mut().zip(permits) {
                    kept.merge(permit);
                }
            }
            None => self.call_permits = Some(permits),
        }
    }

    /// Carries out the effects in order. Returns the final state at the first one that stops the node.
    fn execute(&mut self, effects: Vec<Effect>, details: &BTreeMap<GroupNumber, GroupDetails>) -> Option<NodeState> {
        // Audit first: the core may emit entries to apply before it emits them to persist.
        for effect in &effects {
            let Effect::Persist(group, persist) = effect else { continue };
            if let Some(failed) = self.groups.audit(*group, persist) {
                self.push(failed);
                self.wake_at = Some(self.now());
            }
        }
        for effect in effects {
            if !matches!(effect, Effect::Query(..)) {
                // Flush before any other effect, so that the state machine's queue keeps the order of the effects.
                self.groups.flush_queries();
            }
            match effect {
                Effect::Query(group, token) => {
                    if let Some(read) = self.callers.take_read(token) {
                        self.groups.queue_query(group, read);
                    }
                }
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
                Effect::RefuseProposal(token, error) => self.callers.refuse_proposal(token, error),
                Effect::RefuseRead(token, error) => self.callers.refuse_read(token, error),
                Effect::Status(group, status) => self.groups.set_status(group, *status, details.get(&group)),
                Effect::StopGroup(group, error) => self.groups.stop(group, error, &mut self.callers),
                Effect::StopNode(error) => return Some(NodeState::Failed(error)),
                Effect::Registered { cluster, incarnation } => {
                    let identity = Identity { cluster, incarnation };
                    tracing::info!(%cluster, incarnation = incarnation.0, "node registered");
                    self.peers.identify(identity);
                    self.state.send_replace(NodeState::Registered(identity));
                }
                Effect::ShutDown => return Some(NodeState::ShutDown),
                effect => self.groups.submit_to_machine(effect, &mut self.callers, self.turn_began),
            }
        }
        self.groups.flush_queries();
        None
    }

    /// Sends this turn's jobs to the disk thread.
    fn write(&mut self) {
        for job in self.writes.drain(..) {
            // A disk thread that exited has queued a fatal error.
            let _ = self.disk.jobs.send(job);
        }
    }

    /// Stops the state machines, publishes the final statuses and wakes all callers.
    async fn end(mut self, end: &NodeState) {
        let failure = match end {
            NodeState::Failed(error) => Some(error),
            _ => None,
        };
        self.groups.stop_all(failure);
        self.inbox.end().await;
    }
}

fn time_left(deadline: Instant) -> Option<Duration> {
    deadline.checked_duration_since(Instant::now())
}
