//! A node's replicas. Tracks which of them a step affects, so that idle groups cost nothing.
//!
//! When a replica has left, or its node was removed, or its group was deleted, the node frees the replica and its
//! watches. It keeps only the replica's last peer report, so that peers can learn why it stopped. The node stops
//! dialling a peer that has no link and no longer shares a group with it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bequest_recovery::path::GroupPaths;

use super::group_index::GroupIndex;
use super::timers::TimerQueue;
use crate::error::{GroupError, ProposeError, ReadError, RebuildError};
use crate::replica::context::plan::Plan;
use crate::replica::context::{Context, Environment};
use crate::replica::group::Replica;
use crate::replica::liveness::SuspicionChange;
use crate::replica::message::{Body, Heartbeat, ReplicaReport};
use crate::replica::{Answer, Effect, GroupInput, GroupNumber, KeeperEffect, NodeId, Now};

/// How many freed replicas keep their last report. For the others, a peer finds after a few polls on a new link that
/// this node has not joined the group.
const LAST_REPORTS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Replicas {
    all: BTreeMap<GroupNumber, Replica>,
    group_index: GroupIndex,
    timers: TimerQueue,
    /// The sum of the adaptive timeouts that the timer queue is based on.
    timeouts: Duration,
    /// Replicas that have work to finish at the end of this step.
    touched: BTreeSet<GroupNumber>,
    /// Replicas that only need a new plan.
    notified: BTreeSet<GroupNumber>,
    /// Stopped replicas that are to be freed.
    released: BTreeSet<GroupNumber>,
    /// Why the most recently freed replicas have stopped, by name.
    last_reports: VecDeque<(String, ReplicaReport)>,
}

impl Replicas {
    /// Adds a replica, in the place of a stopped one of the same name if there is one.
    pub(super) fn insert(&mut self, env: &mut Environment, replica: Replica) {
        let group = replica.number();
        if let Some(old) = self.group_index.named(replica.name()).filter(|old| self.all[old].is_stopped()) {
            self.remove(env, old);
        }
        env.facts.groups += 1;
        self.last_reports.retain(|(name, _)| name != replica.name());
        self.group_index.insert(&replica);
        self.timers.set(group, Plan::Tick { at: Now::default(), idle: None });
        let before = self.all.insert(group, replica);
        assert!(before.is_none(), "group number used twice: {group:?}");
        self.touched.insert(group);
    }

    /// Removes a replica. Whatever still arrives for its group number is dropped.
    fn remove(&mut self, env: &mut Environment, group: GroupNumber) {
        self.all.remove(&group);
        self.group_index.remove(group);
        self.timers.remove(group);
        self.touched.remove(&group);
        self.notified.remove(&group);
        self.released.remove(&group);
        env.facts.groups -= 1;
        env.calls.memory.forget(group, env.now);
    }

    /// Removes the released replicas that have nothing left to do.
    pub(super) fn free_released(&mut self, env: &mut Environment) {
        for group in Vec::from_iter(self.released.intersection(&self.touched).copied()) {
            let replica = &self.all[&group];
            // A read in flight may still leave a watch.
            if replica.has_unfinished_work() || env.calls.has_outstanding(group) {
                continue;
            }
            let path = GroupPaths::new(replica.name()).genesis().to_owned();
            env.effects.push(Effect::Keeper(KeeperEffect::Unwatch(path)));
            if let Some(report) = replica.last_report() {
                self.last_reports.push_back((replica.name().to_owned(), report));
            }
            self.last_reports.drain(..self.last_reports.len().saturating_sub(LAST_REPORTS_MAX));
            self.remove(env, group);
        }
    }

    /// Delivers a peer's report, or answers it with the last report of a freed replica.
    ///
    /// I12: a running peer repeats its report, and so learns of a freed replica's stop even if a message was lost.
    pub(super) fn peer_report(&mut self, env: &mut Environment, peer: NodeId, report: ReplicaReport) {
        if let Some(group) = self.group_index.group(&report.group) {
            self.with(env, group, |replica, cx| replica.peer_report(cx, peer, report));
        } else if report.stopped.is_none()
            && let Some((_, last)) = self.last_reports.iter().find(|(_, last)| last.group == report.group)
        {
            env.context().send(peer, Body::Report(last.clone()));
        }
    }

    pub(super) fn get(&self, group: GroupNumber) -> Option<&Replica> {
        self.all.get(&group)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Replica> {
        self.all.values()
    }

    pub(super) fn group_index(&self) -> &GroupIndex {
        &self.group_index
    }

    /// Delivers an event to one replica, if this node hosts it.
    pub(super) fn with(
        &mut self,
        env: &mut Environment,
        group: GroupNumber,
        handle: impl FnOnce(&mut Replica, &mut Context<'_>),
    ) {
        if let Some(replica) = self.all.get_mut(&group) {
            self.touched.insert(group);
            handle(replica, &mut env.context());
            self.group_index.update(replica);
        }
    }

    /// Like [`Self::with`], for a group that a peer has named by its uuid.
    pub(super) fn with_uuid(
        &mut self,
        env: &mut Environment,
        uuid: &[u8],
        handle: impl FnOnce(&mut Replica, &mut Context<'_>),
    ) {
        if let Some(group) = self.group_index.group(uuid) {
            self.with(env, group, handle);
        }
    }

    /// Like [`Self::with`], but skips the end-of-step work if only counters changed. That is the usual result of the
    /// acknowledgements that the disk, the state machine and the peers send for every write.
    pub(super) fn notify(
        &mut self,
        env: &mut Environment,
        group: GroupNumber,
        handle: impl FnOnce(&mut Replica, &mut Context<'_>),
    ) {
        let Some(replica) = self.all.get_mut(&group) else { return };
        let before = replica.fitness();
        handle(replica, &mut env.context());
        if replica.is_settled() && replica.fitness() == before {
            self.notified.insert(group);
        } else {
            self.touched.insert(group);
            self.group_index.update(replica);
        }
    }

    /// Delivers an event to every replica.
    pub(super) fn each(&mut self, env: &mut Environment, mut handle: impl FnMut(&mut Replica, &mut Context<'_>)) {
        for (group, replica) in &mut self.all {
            self.touched.insert(*group);
            handle(replica, &mut env.context());
            self.group_index.update(replica);
        }
    }

    pub(super) fn input(&mut self, env: &mut Environment, group: GroupNumber, input: GroupInput) {
        let cx = &mut env.context();
        let Some(replica) = self.all.get_mut(&group) else {
            refuse(cx, &input);
            return;
        };
        if matches!(input, GroupInput::Release) && replica.is_stopped() {
            self.released.insert(group);
        }
        let has_work = replica.input(cx, input);
        if has_work {
            self.touched.insert(group);
            self.group_index.update(replica);
        }
    }

    pub(super) fn touch_all(&mut self) {
        self.touched.extend(self.all.keys());
    }

    pub(super) fn touch_blocked(&mut self, now: Now) {
        self.touched.extend(self.timers.blocked(now));
    }

    pub(super) fn tick(&mut self, env: &mut Environment) {
        for group in self.timers.due(env.now, &self.touched) {
            self.with(env, group, Replica::tick);
        }
    }

    pub(super) fn take_new_voters(&mut self) -> BTreeSet<NodeId> {
        self.group_index.take_new_voters()
    }

    pub(super) fn drain_suspicions(&mut self, mut take: impl FnMut(GroupNumber, SuspicionChange)) {
        for group in self.group_index.take_suspecting() {
            let Some(replica) = self.all.get_mut(&group) else { continue };
            for change in replica.take_suspicion_changes() {
                take(group, change);
            }
        }
    }

    /// Builds one heartbeat for all groups.
    pub(super) fn heartbeat(&mut self, cx: &Context<'_>) -> Heartbeat {
        let mut heartbeat = Heartbeat::default();
        for group in self.group_index.active() {
            if let Some(replica) = self.all.get_mut(group) {
                replica.add_to_heartbeat(cx, &mut heartbeat);
            }
        }
        heartbeat
    }

    /// Finishes the step for the touched replicas, and then for those whose turn has come in a node-wide queue.
    pub(super) fn finish_step(&mut self, cx: &mut Context<'_>) {
        for group in self.notified.difference(&self.touched) {
            cx.calls.memory.record(*group, cx.now, self.all[group].memory(cx));
        }
        let mut finish = |cx: &mut Context<'_>, group| {
            if let Some(replica) = self.all.get_mut(&group) {
                replica.finish_step(cx);
                self.group_index.update(replica);
                cx.calls.memory.record(group, cx.now, replica.memory(cx));
            }
        };
        for group in &self.touched {
            finish(cx, *group);
        }
        while let Some(group) = next_turn(cx) {
            finish(cx, group);
            self.touched.insert(group);
        }
        while let Some(group) = cx.calls.memory.next_eviction(cx.now) {
            if let Some(replica) = self.all.get_mut(&group) {
                replica.drop_cache();
                cx.calls.memory.record(group, cx.now, replica.memory(cx));
            }
        }
    }

    /// Schedules the next tick of every replica that this step affected.
    pub(super) fn plan(&mut self, cx: &Context<'_>) {
        // All replicas need a new plan when an adaptive timeout changes. Only the sum of the timeouts is compared, so
        // if two changes cancel out, one leader is suspected slightly late.
        let timeouts = cx.facts.peers.values().map(|peer| peer.jitter.timeout(cx.config.election_timeout));
        let timeouts = cx.facts.base_timeout(cx.config) + timeouts.sum::<Duration>();
        if timeouts != self.timeouts {
            self.timeouts = timeouts;
            self.touch_all();
        }
        self.touched.append(&mut self.notified);
        for group in std::mem::take(&mut self.touched) {
            if let Some(replica) = self.all.get(&group) {
                self.timers.set(group, replica.plan(cx, self.timers.due_from(group)));
            }
        }
        self.timers.set_stepped(cx.now);
    }

    pub(super) fn wake_at(&self) -> Option<Now> {
        self.timers.wake_at()
    }
}

/// Answers a call on a group that this node does not host.
fn refuse(cx: &mut Context<'_>, input: &GroupInput) {
    match *input {
        GroupInput::Propose { token, .. } | GroupInput::Submit { token, .. } => {
            cx.answer(token, Answer::ProposalFailed(ProposeError::NotLeader { leader: None }));
        }
        GroupInput::Read(token) | GroupInput::Query { token, .. } => {
            cx.answer(token, Answer::ReadFailed(ReadError::NotLeader { leader: None }));
        }
        GroupInput::Rebuild(token) => cx.answer(token, Answer::Rebuilt(Err(RebuildError::Stopped(GroupError::Left)))),
        _ => {}
    }
}

/// Returns the next group that may append, pass the rate cap, take an early snapshot or resume a read pass.
fn next_turn(cx: &mut Context<'_>) -> Option<GroupNumber> {
    let calls = &mut *cx.calls;
    let now = cx.now;
    let max = cx.config.appends_in_flight;
    if let Some(group) = calls.turns.grant_turn(max) {
        return Some(group);
    }
    if let Some(group) = calls.cap.next_turn(calls.turns.has_room(max)) {
        return Some(group);
    }
    if let Some(group) = calls.call_early_snapshot(now) {
        return Some(group);
    }
    calls.memory.grant_overdraft(now)
}
