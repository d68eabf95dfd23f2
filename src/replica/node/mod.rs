//! The node: everything that its groups have in common, and the routing of events to them.

mod challenge;
mod group_index;
mod latency;
mod links;
mod placement;
mod registry;
mod replicas;
mod shutdown;
mod timers;

use std::collections::BTreeSet;
use std::time::Duration;

use bequest_recovery::keeper::{KeeperEvent, Outcome, Reply, RequestId, SessionNumber};
use bequest_recovery::record::ProbeQuestion;
use bequest_recovery::{path, planted};

use super::context::{ChallengeCall, Environment, Lane, Owner, Registered};
use super::group::Replica;
use super::liveness::{SuspicionChange, Verdict, probe_answer};
use crate::replica::{
    Config, DiskEvent, Effect, Input, KeeperEffect, MachineEvent, NodeEffect, Now, Output, PeerEffect,
};
use challenge::{Challenges, Question, epoch_of_mark};
use placement::Placement;
use registry::{News, Registry};
use replicas::Replicas;
use shutdown::Shutdown;

/// The protocol state of one node, with a replica for every group that it hosts.
#[derive(Debug)]
pub struct Core {
    env: Environment,
    registry: Registry,
    challenges: Challenges,
    placement: Placement,
    replicas: Replicas,
    last_heartbeat: Now,
    shutdown: Shutdown,
    halted: bool,
}

impl Core {
    /// Creates a core. It starts working when it receives a connected ZooKeeper session.
    ///
    /// # Panics
    /// If [`Config::entry_bytes_max`] is out of range.
    pub fn new(config: Config) -> Self {
        Self {
            registry: Registry::new(),
            challenges: Challenges::default(),
            placement: Placement::new(&config),
            replicas: Replicas::default(),
            last_heartbeat: Now::default(),
            shutdown: Shutdown::default(),
            halted: false,
            env: Environment::new(config),
        }
    }

    /// Runs one step: handles the inputs in order, then the timers that are due.
    ///
    /// Pass all available inputs at once: the proposals of one step are batched.
    pub fn step(&mut self, now: Now, inputs: impl IntoIterator<Item = Input>) -> Output {
        if self.halted {
            return Output::default();
        }
        self.env.now = now;
        self.env.facts.expire_latency(now);
        self.env.calls.cap.advance(now);
        if planted!(TimeBeforeEvents) {
            self.run_timers();
        }
        // The effects before this position are known not to stop the node.
        let mut checked = 0;
        let mut forgets_peers = false;
        for input in inputs {
            forgets_peers |= matches!(input, Input::ForgetPeers);
            self.input(input);
            if let Some(last) = self.halt_if_stopped(checked) {
                return last;
            }
            checked = self.env.effects.len();
        }
        self.run_timers();
        let cx = &mut self.env.context();
        self.replicas.finish_step(cx);
        self.shutdown.advance(cx, &self.replicas);
        if let Some(last) = self.halt_if_stopped(checked) {
            return last;
        }
        self.replicas.free_released(&mut self.env);
        if forgets_peers {
            self.forget_peers();
        }
        self.replicas.plan(&self.env.context());
        // An overdue timer is blocked on something else. Waking at once would spin.
        let interval = self.env.facts.heartbeat_interval(&self.env.config);
        let wake_at = self.wake_at().map(|at| if at > now { at } else { now + interval });
        let wake_at = [wake_at, self.env.calls.cap.wake_at()].into_iter().flatten().min();
        self.take_output(wake_at)
    }

    /// Forgets the peers that have no link and are members of no hosted group.
    ///
    /// No replica has Raft progress for such a peer, so it is new to this node if it becomes a member again (I4).
    fn forget_peers(&mut self) {
        self.env.facts.expire_unjoined(self.env.now, &self.env.config);
        let facts = &self.env.facts;
        let known = self.registry.peers().chain(facts.peers.keys().copied());
        let mut unused = BTreeSet::from_iter(known.filter(|peer| !facts.is_linked(*peer)));
        unused.retain(|peer| !self.replicas.iter().any(|replica| replica.voters().contains(peer)));
        for peer in &unused {
            self.env.facts.peers.remove(peer);
            self.env.facts.may_run_0_1_8.remove(peer);
            self.registry.forget_peer(*peer);
            self.challenges.forget_peer(&mut self.env.context(), *peer);
            self.env.effects.push(Effect::Keeper(KeeperEffect::Unwatch(path::node(peer.0))));
            self.env.effects.push(Effect::Peer(PeerEffect::Forget(*peer)));
        }
    }

    fn take_output(&mut self, wake_at: Option<Now>) -> Output {
        while let Some((group, refresh)) = self.env.refreshes.pop_first() {
            if let Some(replica) = self.replicas.get(group) {
                replica.refresh(&mut self.env.context(), refresh);
            }
        }
        let Environment { effects, calls, .. } = &mut self.env;
        effects.sort_by_key(Effect::phase);
        let effects = std::mem::take(effects);
        Output { effects, wake_at, log_memory_used: calls.memory.total(), cap_delays: calls.cap.delays() }
    }

    /// If an effect at `from` or later stops the node, returns the effects up to that one.
    fn halt_if_stopped(&mut self, from: usize) -> Option<Output> {
        let at =
            self.env.effects[from..].iter().position(|effect| matches!(effect, Effect::Node(NodeEffect::Stop(_))))?;
        self.halted = true;
        self.env.effects.truncate(from + at + 1);
        Some(self.take_output(None))
    }

    fn input(&mut self, input: Input) {
        let Self { env, replicas, placement, .. } = self;
        match input {
            // These two act at the end of the step.
            Input::Tick | Input::ForgetPeers => {}
            Input::Keeper(event) => self.zookeeper_event(event),
            Input::ClientTransactions(count) => {
                let cap = &mut env.calls.cap;
                cap.charge(Lane::Urgent, cap.rates().cost_of(0, count));
            }
            Input::Store { id, reply } => {
                if let Some(owner) = env.calls.store.answered(id) {
                    replicas.with(env, owner.group, |replica, cx| replica.store_reply(cx, owner, reply));
                }
            }
            Input::Link(peer, event) => links::event(env, replicas, placement, peer, event),
            Input::Probed { nonce } => {
                let news = self.registry.probed(&mut env.context(), nonce);
                self.registry_news(news);
            }
            Input::Join(join) => {
                // The replica that this one replaces may have challenges to end.
                self.update_challenges();
                let replica = Replica::new(&mut self.env.context(), *join);
                self.replicas.insert(&mut self.env, replica);
            }
            Input::Group(group, input) => replicas.input(env, group, input),
            Input::Disk(group, DiskEvent::Persisted(number)) => {
                env.facts.disk_written_at = env.now;
                replicas.notify(env, group, |replica, cx| replica.persisted(cx, number));
            }
            Input::Disk(group, DiskEvent::Fetched(entries)) => {
                replicas.with(env, group, |replica, _| replica.fetched(entries));
            }
            Input::Machine(group, event @ MachineEvent::Applied { .. }) => {
                replicas.notify(env, group, |replica, cx| replica.machine_event(cx, event));
            }
            Input::Machine(group, event) => replicas.with(env, group, |replica, cx| replica.machine_event(cx, event)),
            Input::ShutDown => {
                env.facts.shutting_down = true;
                replicas.each(env, Replica::give_up_leadership);
            }
        }
    }

    fn zookeeper_event(&mut self, event: KeeperEvent) {
        let now = self.env.now;
        let facts = &mut self.env.facts;
        match event {
            // An older session's event may arrive late.
            KeeperEvent::Connected { session, .. } if facts.session > Some(session) => {}
            KeeperEvent::Connected { session, timeout_ms } => {
                facts.session = Some(session);
                facts.connect(now);
                facts.session_timeout = Duration::from_millis(timeout_ms);
                self.placement.connected(&mut self.env.context());
                self.registry.connected(&mut self.env.context());
                if self.env.facts.registered.is_some() {
                    self.resume();
                } else {
                    // The replicas cannot resume before the node is registered, but their status has changed.
                    self.replicas.touch_blocked(now);
                }
            }
            KeeperEvent::Disconnected { session } | KeeperEvent::Expired { session } => {
                if facts.session == Some(session) && facts.connected {
                    facts.connected = false;
                    facts.disconnected_at = now;
                    self.replicas.touch_all();
                }
            }
            KeeperEvent::Trouble(cause) => {
                facts.connection_problem = Some(cause.text);
                self.replicas.touch_all();
            }
            KeeperEvent::Outcome { id, session, outcome } => self.outcome(id, session, outcome),
            KeeperEvent::Changed { path } => {
                self.registry.changed(&mut self.env.context(), &path);
                self.challenges.changed(&mut self.env.context(), &path);
                if let Some(group) = self.replicas.group_index().at_path(&path) {
                    self.replicas.with(&mut self.env, group, |replica, cx| replica.znode_changed(cx, &path));
                }
            }
        }
    }

    /// Resumes the challenges and the replicas, once the node is both registered and connected to ZooKeeper.
    fn resume(&mut self) {
        self.challenges.connected(&mut self.env.context());
        self.replicas.each(&mut self.env, Replica::connected);
    }

    fn outcome(&mut self, id: RequestId, session: SessionNumber, outcome: Outcome) {
        let env = &mut self.env;
        let Some((owner, sent)) = env.calls.take(id) else { return };
        let is_done = matches!(outcome, Outcome::Ok(Reply::Done));
        // Probes must not change the timeouts of a follower, which otherwise writes nothing.
        if is_done && !matches!(owner, Owner::LatencyProbe) {
            env.facts.sample_latency(env.now, sent);
            if let Some(latency) = self.placement.latency_mut() {
                latency.transaction_succeeded(env.now, sent);
            }
        }
        if owner.is_append() && matches!(outcome, Outcome::Ok(_)) {
            env.facts.appended = env.now;
        }
        match owner {
            Owner::Registry(call) => {
                env.facts.may_run_0_1_8.extend(self.registry.may_run_0_1_8(call, &outcome));
                let news = self.registry.outcome(&mut env.context(), call, session, outcome);
                self.registry_news(news);
            }
            Owner::Challenge(ChallengeCall::Epoch(node)) if node == env.config.node => {
                env.facts.epoch = epoch_of_mark(&outcome).filter(|epoch| *epoch > 0);
                self.replicas.each(env, Replica::check_leader);
            }
            Owner::Challenge(ChallengeCall::Epoch(node)) => {
                if let Some(peer) = env.facts.peers.get_mut(&node) {
                    peer.epoch = epoch_of_mark(&outcome);
                }
            }
            Owner::Challenge(ChallengeCall::Live(node)) => {
                if let (Some(peer), Outcome::Ok(Reply::Stat(None))) = (env.facts.peers.get_mut(&node), outcome) {
                    peer.setup.give_up();
                }
            }
            Owner::Challenge(call) => {
                let (verdicts, question) = self.challenges.outcome(&mut env.context(), call, outcome);
                if let (ChallengeCall::LastLook { peer, .. }, Some((_, _, Verdict::Silent))) = (call, verdicts.first())
                {
                    let last_heard = env.facts.peers.get(&peer).map(|peer| peer.heard).unwrap_or_default();
                    env.facts.fast.missed_challenge(peer, last_heard);
                }
                for (group, version, verdict) in verdicts {
                    self.replicas.with(env, group, |replica, cx| replica.challenge_ended(cx, version, verdict));
                }
                if let Some(question) = question {
                    self.answer_challenge(&question);
                }
            }
            Owner::LatencyProbe => {
                if let Some(latency) = self.placement.latency_mut() {
                    latency.probe_ended(env.now, sent, is_done);
                }
            }
            Owner::Group(group, call) => {
                self.replicas.with(env, group, |replica, cx| replica.outcome(cx, call, session, outcome));
            }
        }
        self.update_challenges();
    }

    fn registry_news(&mut self, news: Option<News>) {
        match news {
            None => {}
            Some(News::Stop(error)) => self.env.effects.push(Effect::Node(NodeEffect::Stop(error))),
            Some(News::Registered { cluster, incarnation, version }) => {
                self.env.facts.registered = Some(Registered { incarnation, version });
                self.env.effects.push(Effect::Node(NodeEffect::Registered { cluster, incarnation }));
                self.resume();
            }
            Some(News::Peer { peer, registration }) => {
                links::peer_registered(&mut self.env, &mut self.replicas, peer, registration);
            }
        }
    }

    fn answer_challenge(&mut self, question: &Question) {
        let cx = &mut self.env.context();
        let is_for_us = question.incarnation == cx.facts.incarnation().map_or(0, |own| own.0);
        let claim = |asked: &ProbeQuestion| {
            if !is_for_us {
                return None;
            }
            let group = self.replicas.group_index().group(&asked.group)?;
            self.replicas.get(group)?.claim(cx, asked.version)
        };
        let answers = question.ballots.iter().map(|asked| probe_answer(asked, claim(asked))).collect();
        self.challenges.answering.answer(cx, question, answers);
    }

    fn update_challenges(&mut self) {
        self.replicas.drain_suspicions(|group, change| match change {
            SuspicionChange::Suspect(peer, suspect) => self.challenges.asking.suspect(peer, group, suspect),
            SuspicionChange::Trust(peer) => self.challenges.asking.trust(peer, group),
        });
    }

    fn run_timers(&mut self) {
        self.registry.tick(&mut self.env.context());
        self.replicas.tick(&mut self.env);
        self.update_challenges();
        let cx = &mut self.env.context();
        for peer in self.replicas.take_new_voters() {
            if peer != cx.config.node {
                self.registry.watch_peer(cx, peer);
            }
        }
        self.challenges.tick(cx);
        if let Some(latency) = self.placement.latency_mut() {
            latency.tick(cx);
        }
        if cx.now.since(self.last_heartbeat) >= cx.facts.heartbeat_interval(cx.config) {
            self.last_heartbeat = cx.now;
            links::send_heartbeats(&mut self.env, &mut self.replicas, &self.placement);
        }
    }

    fn wake_at(&self) -> Option<Now> {
        let config = &self.env.config;
        let timers = [
            self.registry.wake_at(config.poll),
            Some(self.challenges.wake_at(config.poll)),
            Some(self.last_heartbeat + self.env.facts.heartbeat_interval(config)),
            self.placement.latency().and_then(|latency| latency.wake_at(&self.env.facts)),
            self.shutdown.wake_at(),
            self.replicas.wake_at(),
        ];
        timers.into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use bequest_recovery::genesis::DEFAULT_LIMITS;
    use bequest_recovery::record::Uuid;

    use super::*;
    use crate::replica::{GroupInput, GroupNumber, Join, NodeId};

    fn join(group: GroupNumber) -> Input {
        Input::Join(Box::new(Join {
            group,
            name: group.0.to_string(),
            uuid: Uuid([7; 16]),
            limits: DEFAULT_LIMITS,
            local: None,
            applied: 0,
            versions: 1..=1,
            uses_time: false,
            is_candidate: true,
            report: None,
        }))
    }

    #[test]
    fn released_replicas_do_not_slow_the_fast_timers() {
        let fast_timeout = Some(Duration::from_millis(30));
        let mut core = Core::new(Config { fast_timeout, ..Config::new(NodeId(2)) });
        let mut step = |input: fn(GroupNumber) -> Input| {
            let effects = core.step(Now::default(), (0..200).map(GroupNumber).map(input)).effects;
            let unwatched = effects.iter().filter(|effect| matches!(effect, Effect::Keeper(KeeperEffect::Unwatch(_))));
            (core.env.facts.fast.timeout(&core.env.config, core.env.facts.groups), unwatched.count())
        };
        let release = |group| Input::Group(group, GroupInput::Release);
        let crowded = step(join);
        assert_ne!(crowded.0, fast_timeout);
        assert_eq!(step(release), crowded, "they still run");
        step(|group| Input::Group(group, GroupInput::Abort));
        assert_eq!(step(release), (fast_timeout, 200));
    }
}
