//! What every handler can use during a step.

mod admission;
pub(crate) mod anchor;
mod calls;
mod cap;
mod early_turns;
mod echo;
mod facts;
mod fast_timers;
mod heartbeat_jitter;
pub(crate) mod hint;
mod memory;
pub(crate) mod plan;
mod random;
pub(crate) mod sizes;
mod store;
mod unjoined;
mod verification;

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_recovery::catalog::LOGS_MAX;
use bequest_recovery::keeper::{Request, Urgency};
use bequest_recovery::pack::PACK_BYTES;

use super::event::{Config, Effect, GroupNumber, NodeId, Now, Token};
use super::message::{Body, Envelope, REPORTS, SUBSTITUTES};
use super::notice::Notice;
use super::Options;
use crate::error::RebuildError;
use calls::Calls;
pub(crate) use calls::{BallotCall, ChallengeCall, GroupCall, NotesCall, Owner, Purpose, RegistryCall, RoleCall};
use cap::Cap;
pub(crate) use cap::Lane;
pub(crate) use early_turns::EarlyRule;
pub(crate) use facts::{Facts, FirstContact, Registered};
pub(crate) use memory::Usage;
pub(crate) use random::Random;
use sizes::Sizes;
pub(crate) use store::{StoreOwner, StorePurpose};

/// The shortest delay before a retry.
pub(crate) const RETRY: Duration = Duration::from_millis(20);

/// The node-wide state that a [`Context`] borrows.
#[derive(Debug)]
pub(crate) struct Environment {
    /// The time of the current step.
    pub(crate) now: Now,
    pub(crate) config: Config,
    pub(crate) facts: Facts,
    pub(crate) calls: Calls,
    /// The effects of the current step so far.
    pub(crate) effects: Vec<Effect>,
    /// The groups whose details the step returns, and whether those include the members.
    pub(crate) detailed: BTreeMap<GroupNumber, bool>,
    /// The rebuilds that have ended in the current step.
    pub(crate) rebuilds: Vec<(Token, Result<u64, RebuildError>)>,
    pub(crate) notices: Vec<(GroupNumber, Notice)>,
    pub(crate) flushes: Vec<GroupNumber>,
    random: Random,
}

impl Environment {
    pub(crate) fn new(config: Config) -> Self {
        let random = Random::new(config.seed);
        Self {
            now: Default::default(),
            config,
            facts: Default::default(),
            calls: Default::default(),
            effects: Default::default(),
            detailed: Default::default(),
            rebuilds: Default::default(),
            notices: Default::default(),
            flushes: Default::default(),
            random,
        }
    }

    /// Applies the options that are on, and leaves the others as they are.
    pub(crate) fn enable(&mut self, options: &Options) {
        let Self { facts, calls, .. } = self;
        if options.fast_timeout.is_some() {
            facts.fast.set_base(options.fast_timeout);
        }
        if let Some(interval) = options.early_snapshot_interval {
            calls.early.enable(EarlyRule { floor_bytes: options.early_snapshot_floor_bytes, interval });
        }
        if let Some(bytes) = options.log_memory {
            calls.memory.set_budget(bytes);
        }
        if options.rate_cap.is_on() {
            calls.cap = Cap::new(options.rate_cap);
        }
        facts.sizes = options.entry_bytes_max.map_or(facts.sizes, Sizes::new);
        facts.compression_bytes_min = options.compression_bytes_min.or(facts.compression_bytes_min);
        facts.sends_reports |= options.replica_reports;
        facts.applies_ahead_of_disk |= options.applies_ahead_of_disk;
        facts.spreads_leaders |= options.spread_leaders;
        facts.takeover_bound = options.takeover_bound.or(facts.takeover_bound);
        facts.store.has_client |= options.has_store_client;
        facts.store.pack_bytes = options.pack_bytes.unwrap_or(facts.store.pack_bytes).min(PACK_BYTES);
        facts.store.replay_limit = options.replay_limit.or(facts.store.replay_limit);
        facts.store.logs_max = options.log_extents_max.unwrap_or(facts.store.logs_max).min(LOGS_MAX);
    }

    pub(crate) fn context(&mut self) -> Context<'_> {
        let Self { now, config, facts, calls, effects, detailed, rebuilds, notices, flushes, random } = self;
        Context { now: *now, config, random, facts, calls, effects, detailed, rebuilds, notices, flushes }
    }
}

/// A handler's view of the node: it can read the facts and emit effects.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) now: Now,
    pub(crate) config: &'a Config,
    pub(crate) random: &'a mut Random,
    pub(crate) facts: &'a Facts,
    pub(crate) calls: &'a mut Calls,
    effects: &'a mut Vec<Effect>,
    detailed: &'a mut BTreeMap<GroupNumber, bool>,
    rebuilds: &'a mut Vec<(Token, Result<u64, RebuildError>)>,
    notices: &'a mut Vec<(GroupNumber, Notice)>,
    flushes: &'a mut Vec<GroupNumber>,
}

impl Context<'_> {
    pub(crate) fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Adds the group's details to the step's output. The members cost several allocations, so they are optional.
    pub(crate) fn add_details(&mut self, group: GroupNumber, has_members: bool) {
        *self.detailed.entry(group).or_default() |= has_members;
    }

    pub(crate) fn rebuild_ended(&mut self, token: Token, result: Result<u64, RebuildError>) {
        self.rebuilds.push((token, result));
    }

    pub(crate) fn notify(&mut self, group: GroupNumber, notice: Notice) {
        self.notices.push((group, notice));
    }

    /// Asks the state machine to make everything durable that it has received.
    pub(crate) fn flush(&mut self, group: GroupNumber) {
        self.flushes.push(group);
    }

    /// Sends a request to ZooKeeper. Its outcome is routed to `owner`.
    pub(crate) fn call(&mut self, owner: Owner, urgency: Urgency, request: Request) {
        let cap = &mut self.calls.cap;
        if cap.is_on() {
            cap.charge(owner.lane(), cap.rates().cost(&request));
        }
        let id = self.calls.register(owner, self.now);
        self.push(Effect::Keeper { id, urgency, request });
    }

    /// Sends a message to a peer, or drops it if the link is down.
    pub(crate) fn send(&mut self, peer: NodeId, body: Body) {
        if let (Some(own), Some(theirs)) = (self.facts.incarnation(), self.facts.link(peer)) {
            let mut envelope = Envelope::new(own, theirs, body);
            if self.facts.sends_reports {
                envelope.features |= REPORTS | SUBSTITUTES;
            }
            self.push(Effect::Send { peer, message: envelope.encoded() });
        }
    }
}
