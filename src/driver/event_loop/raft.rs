//! The raft thread: gives the core what happened and carries out what it wants done, turn by turn.
//!
//! It never waits for anything but its inbox: effects are handed to queues that take them at once, those for the disk when what
//! the turn asks of ZooKeeper is out. It decides nothing. Between its turns the thread runs ZooKeeper's client
//! ([`RaftThread`](super::thread::RaftThread)).

use std::collections::HashMap;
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
use super::call::{Call, Join, Permits};
use super::inputs::{Inputs, Received};
use crate::driver::apply::{Machine, MachineJob, ProposeAnswer, ReadAnswer, QUERIES_MAX};
use crate::driver::disk::{Disk, DiskJob};
use crate::driver::inbox::Input;
use crate::driver::net::peers::Peers;
use crate::driver::net::runtime::IoRuntime;
use crate::error::{GroupError, NodeError, ProposeError, ReadError};
use crate::replica::event::{Config, Effect, Effects, Event, GroupNumber, LinkEvent, Now, Token};
use crate::replica::status::{GroupStatus, Mode, Role};
use crate::replica::Core;
use crate::wire::handshake::Identity;

// Wait for events when the core names no moment; it is woken by the first one anyway.
const IDLE: Duration = Duration::from_secs(1);

/// How far a node has come.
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

/// What the raft thread works with. All of it ends with the thread.
pub(crate) struct Driver {
    pub(crate) config: Config,
    pub(crate) inbox: Inputs,
    pub(crate) keeper: Arc<dyn Keeper>,
    pub(crate) peers: Peers,
    pub(crate) disk: Disk,
    pub(crate) state: watch::Sender<NodeState>,
    /// Runs the peers' sockets.
    pub(crate) runtime: IoRuntime,
    /// Tells the peers when this process is killed. Let go of after the peer port, which its end speaks for.
    pub(crate) lifeline: Option<Lifeline>,
    /// Ends the ZooKeeper session of a node that shuts down cleanly.
    pub(crate) close_session: CloseSession,
}

/// Ends a ZooKeeper session and waits for it, for a moment.
pub(crate) type CloseSession = Pin<Box<dyn Future<Output = ()> + Send>>;

struct Group {
    name: String,
    machine: Machine,
    status: watch::Sender<Option<GroupStatus>>,
    /// Why its machine failed, in its own terms; the core knows only the words.
    failure: Option<GroupError>,
    role: Option<Role>,
    // What was said last to be wrong though it is served.
    trouble: Option<String>,
}

enum Waiter {
    Propose(GroupNumber, ProposeAnswer),
    Read(GroupNumber, Bytes, ReadAnswer),
}

/// Runs the core until the node ends.
pub(super) async fn run(driver: Driver) {
    let Driver { config, inbox, keeper, peers, disk, state, runtime, lifeline, close_session } = driver;
    let mut raft = EventLoop {
        core: Core::new(config),
        inbox,
        alarm: Alarm::default(),
        keeper,
        peers,
        disk: &disk,
        state: &state,
        began: Instant::now(),
        events: Vec::new(),
        permits: Vec::new(),
        call_permits: None,
        writes: Vec::new(),
        queries: Vec::new(),
        query_group: GroupNumber(0),
        groups: HashMap::new(),
        waiters: HashMap::default(),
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
    if matches!(end, NodeState::Failed(_)) {
        // Before its last writes: a disk that hangs must not keep the process from ending.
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
    disk: &'a Disk,
    state: &'a watch::Sender<NodeState>,
    began: Instant,
    // Of the turn under way.
    events: Vec<Event>,
    permits: Vec<OwnedSemaphorePermit>,
    call_permits: Option<Permits>,
    /// For the disk thread.
    writes: Vec<DiskJob>,
    /// For the machine of `query_group`.
    queries: Vec<(Bytes, ReadAnswer)>,
    query_group: GroupNumber,
    groups: HashMap<GroupNumber, Group>,
    waiters: HashMap<Token, Waiter, ahash::RandomState>,
    tokens: u64,
    wake_at: Option<Now>,
}

impl EventLoop<'_> {
    async fn run(&mut self) -> NodeState {
        loop {
            let wait = self.wake_at.map_or(IDLE, |wake_at| wake_at.since(self.now()));
            let first = tokio::select! {
                biased;
                // The last handle went away without a word.
                input = self.inbox.recv() => match input {
                    Some(input) => Some(input),
                    None => return NodeState::ShutDown,
                },
                () = self.alarm.after(wait) => None,
            };
            // An assertion of the core that fails must end the node like any other fault: callers answered, port closed.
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
                // What this turn asks of ZooKeeper goes out.
                tokio::task::yield_now().await;
            }
            // Only now: where there are few processors, the disk's thread may take this one's as soon as it has something to do.
            self.write();
            if !self.inbox.is_empty() {
                // Before the next turn, or the one after, what has come from ZooKeeper is taken.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Gives the core what is at hand, and carries out what it wants; how the node ends, if it does.
    fn turn(&mut self, first: Option<Received>) -> Option<NodeState> {
        if let Some(end) = self.gather(first) {
            return Some(end);
        }
        let now = self.now();
        if self.wake_at.is_some_and(|wake_at| wake_at <= now) {
            self.events.push(Event::Tick);
        }
        let effects = self.core.step(now, self.events.drain(..));
        self.permits.clear();
        self.call_permits = None;
        self.carry_out(effects)
    }

    fn now(&self) -> Now {
        Now(self.began.elapsed())
    }

    /// Takes what is at hand: what has happened, and then what callers ask for.
    fn gather(&mut self, first: Option<Received>) -> Option<NodeState> {
        let mut next = first;
        while let Some(input) = next {
            let end = match input {
                Received::Input(input) => self.take(input),
                Received::Call(call) => self.take_call(call),
            };
            if end.is_some() {
                return end;
            }
            next = self.inbox.next(self.events.len());
        }
        None
    }

    fn take(&mut self, input: Input) -> Option<NodeState> {
        match input {
            Input::Event(event) => self.events.push(event),
            Input::Message { peer, message, permit } => {
                self.permits.push(permit);
                self.events.push(Event::Link(peer, LinkEvent::Message(message)));
            }
            Input::MachineFailed(group, error) => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.failure.get_or_insert(error);
                }
            }
            Input::Fatal(error) => return Some(NodeState::Failed(error)),
        }
        None
    }

    fn take_call(&mut self, call: Call) -> Option<NodeState> {
        match call {
            Call::Propose { group, data, answer, permits } => {
                self.keep(permits);
                let token = self.wait(Waiter::Propose(group, answer));
                self.events.push(Event::Propose { group, token, data });
            }
            Call::Read { group, query, answer, permits } => {
                self.keep(permits);
                let token = self.wait(Waiter::Read(group, query, answer));
                self.events.push(Event::Read { group, token });
            }
            Call::Join(join) => self.join(*join),
            Call::HandOver { group } => self.events.push(Event::HandOver { group }),
            Call::ShutDown => self.events.push(Event::ShutDown),
            Call::Abort => return Some(NodeState::ShutDown),
        }
        None
    }

    /// Keeps a call's permits until the core has taken it: all of them together, as they go back one by one under a lock.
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
        let Join { group, name, local, applied, machine, status } = join;
        if let Some(local) = &local {
            self.writes.push(DiskJob::Attach(group, local.uuid));
        }
        // The machine speaks to the core only from here on, so the core hears of the group first.
        self.events.push(Event::Join { group, name: name.clone(), local, applied });
        machine.give(MachineJob::Joined);
        let entry = Group { name, machine, status, failure: None, role: None, trouble: None };
        self.groups.insert(group, entry);
    }

    fn carry_out(&mut self, effects: Effects) -> Option<NodeState> {
        self.wake_at = effects.wake_at;
        for effect in effects.list {
            if !matches!(effect, Effect::Query(..)) {
                // Before any other effect: the machine's queue keeps the order of the effects.
                self.flush_queries();
            }
            match effect {
                Effect::Query(group, token) => self.queue_query(group, token),
                Effect::Keeper { id, urgency, request } => self.keeper.submit(id, urgency, request),
                Effect::Dial { peer, incarnation, address } => self.peers.dial(peer, incarnation, address),
                Effect::Probe { address } => self.peers.probe(address),
                Effect::Send { peer, message } => self.peers.send(peer, message),
                Effect::PersistIdentity { cluster } => self.writes.push(DiskJob::Identity(cluster)),
                Effect::Persist(group, persist) => self.writes.push(DiskJob::Persist(group, persist)),
                Effect::FetchLog { group, low, high } => self.writes.push(DiskJob::Fetch { group, low, high }),
                Effect::RefuseProposal(token, error) => self.refuse_proposal(token, error),
                Effect::RefuseRead(token, error) => self.refuse_read(token, error),
                Effect::Status(group, status) => self.status(group, *status),
                Effect::StopGroup(group, error) => self.stop_group(group, error),
                Effect::StopNode(error) => return Some(NodeState::Failed(error)),
                Effect::Registered { cluster, incarnation } => {
                    let identity = Identity { cluster, incarnation };
                    tracing::info!(%cluster, incarnation = incarnation.0, "registered");
                    self.peers.identify(identity);
                    self.state.send_replace(NodeState::Registered(identity));
                }
                Effect::ShutDown => return Some(NodeState::ShutDown),
                effect => self.give_machine(effect),
            }
        }
        self.flush_queries();
        None
    }

    /// Has a group's machine answer a read, together with those right before it.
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

    fn give_machine(&mut self, effect: Effect) {
        let (group, job) = match effect {
            Effect::Apply(group, entries) => {
                let tokens = entries.iter().filter_map(|apply| apply.token);
                let answers = tokens.map(|token| self.proposal(token)).collect();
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
            Effect::RestoreBegin { group, restore } => (group, MachineJob::RestoreBegin { restore }),
            Effect::RestoreChunk { group, restore, chunk } => (group, MachineJob::RestoreChunk { restore, chunk }),
            Effect::RestoreFinish { group, restore, applied } => {
                (group, MachineJob::RestoreFinish { restore, applied })
            }
            Effect::RestoreAbandon { group, restore } => (group, MachineJob::RestoreAbandon { restore }),
            Effect::Leadership(group, leading) => (group, MachineJob::Leadership(leading)),
            other => unreachable!("carried out before it comes here: {other:?}"),
        };
        if let Some(group) = self.groups.get(&group) {
            group.machine.give(job);
        }
    }

    /// Gives the disk thread what it is to do.
    fn write(&mut self) {
        for job in self.writes.drain(..) {
            // If the disk thread has ended it has said why, and that input ends this thread too.
            let _ = self.disk.jobs.send(job);
        }
    }

    fn proposal(&mut self, token: Token) -> Option<ProposeAnswer> {
        match self.waiters.remove(&token) {
            Some(Waiter::Propose(_, answer)) => Some(answer),
            _ => None,
        }
    }

    fn refuse_proposal(&mut self, token: Token, error: ProposeError) {
        if let Some(answer) = self.proposal(token) {
            // Nothing is to be done for a caller who went away.
            let _ = answer.send(Err(error));
        }
    }

    fn refuse_read(&mut self, token: Token, error: ReadError) {
        if let Some(Waiter::Read(_, _, answer)) = self.waiters.remove(&token) {
            let _ = answer.send(Err(error));
        }
    }

    fn status(&mut self, number: GroupNumber, mut status: GroupStatus) {
        let Some(group) = self.groups.get_mut(&number) else { return };
        if let (Some(_), Some(failure)) = (&status.stopped, &group.failure) {
            status.stopped = Some(failure.clone());
        }
        let GroupStatus { role, term, reason, .. } = &status;
        if group.role.replace(*role) != Some(*role) {
            tracing::info!(group = group.name, ?role, term, reason, "role");
        }
        let trouble = status.trouble();
        if matches!(status.mode, Mode::Full | Mode::Solo) && group.trouble.as_deref() != trouble {
            match trouble {
                Some(trouble) => tracing::warn!(group = group.name, trouble, "served all the same"),
                None => tracing::info!(group = group.name, "trouble is over"),
            }
            group.trouble = trouble.map(str::to_owned);
        }
        group.status.send_replace(Some(status));
    }

    fn stop_group(&mut self, number: GroupNumber, error: GroupError) {
        let Some(group) = self.groups.get_mut(&number) else { return };
        let error = group.failure.clone().unwrap_or(error);
        tracing::error!(group = group.name, %error, "group stopped");
        group.machine.give(MachineJob::Stop);
        let mut status = group.status.borrow().clone().unwrap_or_else(GroupStatus::unknown);
        status.role = Role::Stopped;
        status.mode = Mode::Fenced;
        status.reason = error.to_string();
        status.stopped = Some(error.clone());
        group.status.send_replace(Some(status));
        // Whoever still waits learns it now. A proposal may be carried on by others, so its outcome is unknown.
        let waiting: Vec<Token> =
            self.waiters.iter().filter(|(_, waiter)| waiter.group() == number).map(|(token, _)| *token).collect();
        for token in waiting {
            match self.waiters.remove(&token) {
                Some(Waiter::Propose(_, answer)) => drop(answer.send(Err(ProposeError::Unknown))),
                Some(Waiter::Read(_, _, answer)) => drop(answer.send(Err(ReadError::Stopped(error.clone())))),
                None => {}
            }
        }
    }

    /// Ends the machines, says so in every status, and drops everybody who waits.
    async fn end(mut self, end: &NodeState) {
        for group in self.groups.values() {
            group.machine.give(MachineJob::Stop);
            let mut status = group.status.borrow().clone().unwrap_or_else(GroupStatus::unknown);
            status.role = Role::Stopped;
            status.mode = Mode::Fenced;
            status.leader = None;
            match end {
                NodeState::Failed(error) => {
                    status.reason = error.to_string();
                    status.stopped.get_or_insert(GroupError::Node(error.clone()));
                }
                _ => status.reason = "the node is shut down".to_owned(),
            }
            group.status.send_replace(Some(status));
        }
        self.inbox.end().await;
    }
}

impl Waiter {
    fn group(&self) -> GroupNumber {
        match self {
            Self::Propose(group, _) | Self::Read(group, _, _) => *group,
        }
    }
}
