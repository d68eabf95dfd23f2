//! The event loop. Each turn collects inputs, steps the core and dispatches the effects.
//!
//! It waits only for inputs: every effect goes to a queue that accepts it immediately. Between turns, the
//! [thread](super::thread) runs the ZooKeeper client. [`Callers`] holds who waits for an answer, and [`Groups`] holds
//! each group's state machine and status.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bequest_lifeline::Lifeline;
use bequest_recovery::keeper::Keeper;
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::alarm::Alarm;
use super::call::{Call, Permits};
use super::callers::Callers;
use super::groups::Groups;
use super::inputs::{Inputs, Received};
use super::state::NodeState;
use crate::busy::Busy;
use crate::client::admission::DEFAULT_TIMEOUT;
use crate::driver::apply::ProposeAnswer;
use crate::driver::disk::{Disk, DiskJob};
use crate::driver::host_locks::HostLocks;
use crate::driver::inbox::Delivery;
use crate::driver::monitor::log_relay;
use crate::driver::monitor::watchdog::{RESET_INTERVAL, Watchdog};
use crate::driver::monitor::zookeeper::ZooKeeperMeter;
use crate::driver::net::peers::Peers;
use crate::driver::net::runtime::IoRuntime;
use crate::driver::sandbox::Sandbox;
#[cfg(feature = "object-store")]
use crate::driver::store::Stores;
use crate::error::NodeError;
use crate::replica::{
    Config, Core, DiskEffect, Effect, GroupInput, Input, KeeperEffect, LinkEvent, MachineEffect, MachineEvent,
    NodeEffect, NodeId, Now, PeerEffect,
};
use crate::wire::handshake::Identity;

/// How often the members' links and lag, and the stores' progress, are sampled for metrics.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The resources of the event loop, which are released when it exits.
pub(crate) struct Driver {
    pub(crate) config: Config,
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
    pub(crate) host_locks: HostLocks,
    /// Ends the ZooKeeper session of a node that shuts down cleanly.
    pub(crate) close_session: CloseSession,
}

/// Closes a ZooKeeper session, with a short timeout.
pub(crate) type CloseSession = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs the core until the node ends.
pub(super) async fn run(driver: Driver) {
    let Driver {
        config,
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
        host_locks,
        close_session,
    } = driver;
    let node = config.node;
    let mut raft = EventLoop {
        core: Core::new(config),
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
    drop(host_locks);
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
    inputs: Vec<Input>,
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
            self.inputs.push(Input::Tick);
        }
        if now >= self.sample_at {
            self.sample_at = now + SAMPLE_INTERVAL;
            self.inputs.extend(self.groups.numbers().map(|group| Input::Group(group, GroupInput::Inspect)));
            self.inputs.push(Input::ForgetPeers);
            self.inputs.push(Input::ClientTransactions(self.meter.take_client_transactions()));
            #[cfg(feature = "object-store")]
            self.stores.sample();
        }
        let output = self.core.step(now, self.inputs.drain(..));
        self.permits.clear();
        self.call_permits = None;
        self.wake_at = output.wake_at;
        self.meter.set_cap_delays(output.cap_delays);
        let end = self.execute(output.effects);
        self.callers.answer_member_requests(|group| self.groups.members(group));
        end
    }

    fn now(&self) -> Now {
        Now(self.began.elapsed())
    }

    /// Collects the queued inputs and calls for this turn. Returns the final state if one of them stops the node.
    fn collect_inputs(&mut self, first: Option<Received>) -> Option<NodeState> {
        let mut next = first;
        while let Some(input) = next {
            let end = match input {
                Received::Delivery(delivery) => self.take(delivery),
                Received::Call(call) => self.take_call(call),
            };
            if end.is_some() {
                return end;
            }
            next = self.inbox.next(self.inputs.len());
        }
        None
    }

    fn take(&mut self, delivery: Delivery) -> Option<NodeState> {
        match delivery {
            Delivery::Core(input) => {
                match &input {
                    Input::Keeper(event) => self.meter.event(self.turn_began, event),
                    Input::Machine(group, MachineEvent::Failed(_)) => self.groups.machine_failed(*group),
                    _ => {}
                }
                self.inputs.push(input);
            }
            Delivery::Message { peer, message, permit } => {
                self.permits.push(permit);
                self.inputs.push(Input::Link(peer, LinkEvent::Message(message)));
            }
            Delivery::CaughtUp { group, term, first_index } => self.groups.caught_up(group, term, first_index),
            Delivery::LateCopy { group, late } => {
                // Nobody waits for the outcome. Without the entry, the nodes still refuse a restore below the copy.
                let (answer, _) = ProposeAnswer::channel();
                let deadline = Instant::now() + DEFAULT_TIMEOUT;
                return self.take_call(Call::Submit { group, data: late.to_entry_data(), deadline, answer });
            }
            Delivery::Fatal(error) => return Some(NodeState::Failed(error)),
        }
        None
    }

    fn take_call(&mut self, call: Call) -> Option<NodeState> {
        match call {
            Call::Propose { group, data, answer } => {
                let token = self.callers.add_proposal(group, answer, self.turn_began);
                self.inputs.push(Input::Group(group, GroupInput::Propose { token, data }));
            }
            Call::Read { group, query, answer, permits } => {
                self.keep(permits);
                let token = self.callers.add_read(group, query, answer);
                self.inputs.push(Input::Group(group, GroupInput::Read(token)));
            }
            Call::Submit { group, data, deadline, answer } => match time_left(deadline) {
                Some(timeout) => {
                    let token = self.callers.add_proposal(group, answer, self.turn_began);
                    self.inputs.push(Input::Group(group, GroupInput::Submit { token, data, timeout }));
                }
                None => answer.fail(Busy::Deadline.into()),
            },
            Call::Query { group, query, min_index, deadline, answer } => match time_left(deadline) {
                Some(timeout) => {
                    let token = self.callers.add_read(group, query, answer);
                    self.inputs.push(Input::Group(group, GroupInput::Query { token, min_index, timeout }));
                }
                None => drop(answer.send(Err(Busy::Deadline.into()))),
            },
            Call::Control { group, input } => self.inputs.push(Input::Group(group, input)),
            Call::Members { group, answer } => {
                self.inputs.push(Input::Group(group, GroupInput::Inspect));
                self.callers.add_member_request(group, answer);
            }
            Call::Rebuild { group, answer } => {
                let token = self.callers.add_rebuild(answer);
                self.inputs.push(Input::Group(group, GroupInput::Rebuild(token)));
            }
            Call::ReportCorruption { group, report } => self.inputs.extend(self.groups.take_report(group, report)),
            Call::Join(replica) => {
                if let Some(local) = &replica.join.local {
                    self.writes.push(DiskJob::Attach(replica.join.group, local.uuid));
                }
                let (input, publisher) = self.groups.join(*replica);
                self.inputs.push(input);
                self.watchdog.add_group(&publisher);
            }
            Call::Release { group, answer } => {
                self.groups.release(group);
                self.inputs.push(Input::Group(group, GroupInput::Release));
                self.writes.push(DiskJob::Detach(group, answer));
            }
            Call::ShutDown => self.inputs.push(Input::ShutDown),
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
    fn execute(&mut self, effects: Vec<Effect>) -> Option<NodeState> {
        // Audit first: the core may emit entries to apply before it emits them to persist.
        for effect in &effects {
            let Effect::Disk(DiskEffect::Persist(group, persist)) = effect else { continue };
            if let Some(failed) = self.groups.audit(*group, persist) {
                self.inputs.push(failed);
                self.wake_at = Some(self.now());
            }
        }
        for effect in effects {
            if !matches!(effect, Effect::Machine(_, MachineEffect::Query(_))) {
                // Flush before any other effect, so that the state machine's queue keeps the order of the effects.
                self.groups.flush_queries();
            }
            match effect {
                Effect::Keeper(KeeperEffect::Submit { id, urgency, request }) => {
                    self.meter.submitted(self.turn_began, id, &request);
                    self.keeper.submit(id, urgency, request);
                }
                Effect::Keeper(KeeperEffect::Unwatch(path)) => self.keeper.unwatch(path),
                #[cfg(feature = "object-store")]
                Effect::Store(call) => self.stores.submit(call),
                #[cfg(not(feature = "object-store"))]
                Effect::Store(_) => unreachable!("a node without a store client hosts no group with a store"),
                Effect::Peer(effect) => self.execute_on_links(effect),
                Effect::Disk(effect) => self.writes.push(effect.into()),
                Effect::Machine(group, effect) => self.groups.submit(group, effect, &mut self.callers, self.turn_began),
                Effect::Answer(token, answer) => self.callers.answer(token, answer),
                Effect::Group(group, effect) => {
                    self.groups.execute(group, effect, &mut self.callers, &mut self.writes, self.turn_began);
                }
                Effect::Node(NodeEffect::Registered { cluster, incarnation }) => {
                    let identity = Identity { cluster, incarnation };
                    tracing::info!(%cluster, incarnation = incarnation.0, "node registered");
                    self.peers.identify(identity);
                    self.state.send_replace(NodeState::Registered(identity));
                }
                Effect::Node(NodeEffect::AwaitsPredecessor) => tracing::info!(
                    "another process of this node cannot be reached, but has a zookeeper session; waiting until it \
                     answers there or the session expires"
                ),
                Effect::Node(NodeEffect::Stop(error)) => return Some(NodeState::Failed(error)),
                Effect::Node(NodeEffect::ShutDown) => return Some(NodeState::ShutDown),
            }
        }
        self.groups.flush_queries();
        None
    }

    fn execute_on_links(&mut self, effect: PeerEffect) {
        match effect {
            PeerEffect::Dial { peer, incarnation, address, key } => self.peers.dial(peer, incarnation, address, key),
            PeerEffect::Refuse { peer, incarnation } => self.peers.refuse(peer, incarnation),
            PeerEffect::Forget(peer) => self.peers.forget(peer),
            PeerEffect::Probe { address } => self.peers.probe(address),
            PeerEffect::Send { peer, .. }
                if self.sandbox.as_ref().is_some_and(|net| !net.delivers(self.node, peer)) => {}
            PeerEffect::Send { peer, message } => self.peers.send(peer, message),
        }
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
