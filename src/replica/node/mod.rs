//! The node: everything that its groups have in common, and the routing of events to them.

mod challenge;
mod compat;
mod group_index;
mod latency;
mod links;
mod placement;
mod registry;
mod replicas;
mod shutdown;
mod timers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bequest_recovery::keeper::{KeeperEvent, Outcome, Reply, RequestId, SessionNumber};
use bequest_recovery::record::ProbeQuestion;
use bequest_recovery::{path, planted};

use super::context::{ChallengeCall, Environment, Lane, Owner, Registered};
use super::event::{Config, Effect, Event, GroupNumber, MachineEvent, NodeId, Now};
use super::group::Replica;
use super::input::Input;
use super::liveness::{probe_answer, SuspicionChange, Verdict};
use super::output::{GroupDetails, Output};
use super::Options;
use challenge::{epoch_of_mark, Challenges, Question};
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
    /// If [`Options::entry_bytes_max`] is out of range.
    pub fn with_options(config: Config, options: &Options) -> Self {
        let mut env = Environment::new(config);
        env.enable(options);
        Self {
            env,
            registry: Registry::new(),
            challenges: Challenges::default(),
            placement: Placement::new(options),
            replicas: Replicas::default(),
            last_heartbeat: Now::default(),
            shutdown: Shutdown::default(),
            halted: false,
        }
    }

    /// Runs one step: handles the inputs in order, then the timers that are due.
    ///
    /// Pass all available inputs at once: the proposals of one step are batched.
    pub fn handle(&mut self, now: Now, inputs: impl IntoIterator<Item = Input>) -> Output {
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
            match input {
                Input::Event(event) => self.event(event),
                Input::Group(group, input) => self.replicas.input(&mut self.env, group, input),
                Input::Machine(group, report) => {
                    self.replicas.with(&mut self.env, group, |replica, cx| replica.machine_report(cx, report));
                }
                Input::Inspect(group) => self.env.context().add_details(group, true),
                Input::ClientTransactions(count) => {
                    let cap = &mut self.env.calls.cap;
                    cap.charge(Lane::Urgent, cap.rates().cost_of(0, count));
                }
                Input::Release(group) => self.replicas.release(group),
                Input::ForgetPeers => forgets_peers = true,
                Input::LinkProgress(peer, progress) => {
                    if let Some(peer) = self.env.facts.peers.get_mut(&peer) {
                        peer.setup.progressed(now, progress);
                    }
                }
                Input::Store { id, reply } => {
                    if let Some(owner) = self.env.calls.store.answered(id) {
                        self.replicas
                            .with(&mut self.env, owner.group, |replica, cx| replica.store_reply(cx, owner, reply));
                    }
                }
            }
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
        let mut unwatched = self.replicas.free_released(&mut self.env);
        let forgotten_peers = if forgets_peers { self.forget_peers() } else { Vec::new() };
        unwatched.extend(forgotten_peers.iter().map(|peer| path::node(peer.0)));
        self.replicas.plan(&self.env.context());
        // Callers wait for ZooKeeper, so its requests go first. Effects of different kinds have no order to keep.
        self.env.effects.sort_by_key(|effect| !matches!(effect, Effect::Keeper { .. }));
        // An overdue timer is blocked on something else. Waking at once would spin.
        let interval = self.env.facts.heartbeat_interval(&self.env.config);
        let wake_at = self.wake_at().map(|at| if at > now { at } else { now + interval });
        let wake_at = [wake_at, self.env.calls.cap.wake_at()].into_iter().flatten().min();
        Output { unwatched, forgotten_peers, ..self.take_output(wake_at) }
    }

    /// Forgets the peers that have no link and are members of no hosted group, and returns them.
    ///
    /// No replica has Raft progress for such a peer, so it is new to this node if it becomes a member again (I4).
    fn forget_peers(&mut self) -> Vec<NodeId> {
        self.env.facts.expire_unjoined(self.env.now, &self.env.config);
        let facts = &self.env.facts;
        let known = self.registry.peers().chain(facts.peers.keys().copied());
        let mut unused = BTreeSet::from_iter(known.filter(|peer| !facts.is_linked(*peer)));
        unused.retain(|peer| !self.replicas.iter().any(|replica| replica.voters().contains(peer)));
        for peer in &unused {
            self.env.facts.peers.remove(peer);
            self.registry.forget_peer(*peer);
            self.challenges.forget_peer(&mut self.env.context(), *peer);
        }
        Vec::from_iter(unused)
    }

    fn take_output(&mut self, wake_at: Option<Now>) -> Output {
        let mut groups = BTreeMap::new();
        while let Some((group, has_members)) = self.env.detailed.pop_first() {
            if let Some(details) = self.details(group, has_members) {
                groups.insert(group, details);
            }
        }
        let Environment { effects, calls, rebuilds, notices, flushes, .. } = &mut self.env;
        let store_calls = calls.store.take_unsent();
        let log_memory_used = calls.memory.total();
        let effects = std::mem::take(effects);
        let rebuilds = std::mem::take(rebuilds);
        let notices = std::mem::take(notices);
        let flushes = std::mem::take(flushes);
        let cap_delays = calls.cap.delays();
        Output {
            effects,
            store_calls,
            flushes,
            groups,
            rebuilds,
            wake_at,
            log_memory_used,
            cap_delays,
            notices,
            ..Output::default()
        }
    }

    fn details(&self, group: GroupNumber, has_members: bool) -> Option<GroupDetails> {
        let replica = self.replicas.get(group)?;
        let members =
            has_members.then(|| replica.voters().iter().map(|node| replica.member_link(&self.env, *node)).collect());
        Some(GroupDetails { members, ..replica.details(&self.env) })
    }

    /// If an effect at `from` or later stops the node, returns the effects up to that one.
    fn halt_if_stopped(&mut self, from: usize) -> Option<Output> {
        let at = self.env.effects[from..].iter().position(|effect| matches!(effect, Effect::StopNode(_)))?;
        self.halted = true;
        self.env.effects.truncate(from + at + 1);
        Some(self.take_output(None))
    }

    fn event(&mut self, event: Event) {
        let Self { env, replicas, placement, .. } = self;
        match event {
            Event::Tick => {}
            Event::Keeper(event) => self.zookeeper_event(event),
            Event::Link(peer, event) => links::event(env, replicas, placement, peer, event),
            Event::Probed { nonce } => {
                let news = self.registry.probed(&mut env.context(), nonce);
                self.registry_news(news);
            }
            Event::Join { group, name, local, applied } => {
                // The replica that this one replaces may have challenges to end.
                self.update_challenges();
                let replica = Replica::new(&self.env.config, group, name, local.map(|local| *local), applied);
                self.replicas.insert(&mut self.env, replica);
            }
            Event::Persisted { group, number } => {
                env.facts.disk_written_at = env.now;
                replicas.notify(env, group, |replica, cx| replica.persisted(cx, number));
            }
            Event::LogFetched { group, entries } => replicas.with(env, group, |replica, _| replica.fetched(entries)),
            Event::Machine(group, event @ MachineEvent::Applied { .. }) => {
                replicas.notify(env, group, |replica, cx| replica.machine_event(cx, event));
            }
            Event::Machine(group, event) => replicas.with(env, group, |replica, cx| replica.machine_event(cx, event)),
            Event::Propose { group, token, data } => replicas.propose(env, group, token, data),
            Event::Read { group, token } => replicas.read(env, group, token),
            Event::HandOver { group } => replicas.with(env, group, Replica::give_up_leadership),
            Event::ShutDown => {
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
            Some(News::Stop(error)) => self.env.effects.push(Effect::StopNode(error)),
            Some(News::Registered { cluster, incarnation, version }) => {
                self.env.facts.registered = Some(Registered { incarnation, version });
                self.env.effects.push(Effect::Registered { cluster, incarnation });
                self.resume();
            }
            Some(News::Peer { peer, incarnation, addresses }) => {
                links::peer_registered(&mut self.env, &mut self.replicas, peer, incarnation, addresses);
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
    use super::*;
    use crate::replica::event::test_config;
    use crate::replica::input::GroupInput;

    #[test]
    fn released_replicas_do_not_slow_the_fast_timers() {
        let options = Options { fast_timeout: Some(Duration::from_millis(30)), ..Options::standard() };
        let mut core = Core::with_options(test_config(), &options);
        let mut step = |input: fn(GroupNumber) -> Input| {
            let output = core.handle(Now::default(), (0..200).map(GroupNumber).map(input));
            (core.env.facts.fast.timeout(&core.env.config, core.env.facts.groups), output.unwatched.len())
        };
        let crowded = step(|group| Event::Join { group, name: group.0.to_string(), local: None, applied: 0 }.into());
        assert_ne!(crowded.0, options.fast_timeout);
        assert_eq!(step(Input::Release), crowded, "they still run");
        step(|group| Input::Group(group, GroupInput::Abort));
        assert_eq!(step(Input::Release), (options.fast_timeout, 200));
    }
}
