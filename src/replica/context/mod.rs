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

use bequest_recovery::keeper::{Request, Urgency};

use super::message::{Body, Envelope};
use crate::replica::{
    Answer, Config, Effect, GroupNumber, KeeperEffect, MachineEffect, NodeId, Now, PeerEffect, StoreCall, Token,
};
use calls::Calls;
pub(crate) use calls::{BallotCall, ChallengeCall, GroupCall, NotesCall, Owner, Purpose, RegistryCall, RoleCall};
pub(crate) use cap::Lane;
pub(crate) use early_turns::EarlyRule;
pub(crate) use facts::{Facts, FirstContact, Registered};
pub(crate) use memory::Usage;
pub(crate) use random::Random;
pub(crate) use store::{StoreOwner, StorePurpose};

/// The shortest delay before a retry.
pub(crate) const RETRY: Duration = Duration::from_millis(20);

/// What the end of a step sends of a replica. Each variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Refresh {
    Safekeeping,
    Status,
    /// The members cost several allocations.
    Members,
}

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
    pub(crate) refreshes: BTreeMap<GroupNumber, Refresh>,
    random: Random,
}

impl Environment {
    pub(crate) fn new(config: Config) -> Self {
        Self {
            now: Now::default(),
            facts: Facts::new(&config),
            calls: Calls::new(&config),
            effects: Vec::new(),
            refreshes: BTreeMap::new(),
            random: Random::new(config.seed),
            config,
        }
    }

    pub(crate) fn context(&mut self) -> Context<'_> {
        let Self { now, config, facts, calls, effects, refreshes, random } = self;
        Context { now: *now, config, random, facts, calls, effects, refreshes }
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
    refreshes: &'a mut BTreeMap<GroupNumber, Refresh>,
}

impl Context<'_> {
    pub(crate) fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Gives the group's state machine a job.
    pub(crate) fn machine(&mut self, group: GroupNumber, job: MachineEffect) {
        self.push(Effect::Machine(group, job));
    }

    pub(crate) fn answer(&mut self, token: Token, answer: Answer) {
        self.push(Effect::Answer(token, answer));
    }

    pub(crate) fn refresh(&mut self, group: GroupNumber, refresh: Refresh) {
        let requested = self.refreshes.entry(group).or_insert(refresh);
        *requested = refresh.max(*requested);
    }

    /// Sends a request to a snapshot store. Its reply is routed to `owner`.
    pub(crate) fn call_store(&mut self, owner: StoreOwner, url: &str, request: bequest_recovery::store::Request) {
        let id = self.calls.store.register(owner);
        self.push(Effect::Store(StoreCall { id, url: url.to_owned(), request }));
    }

    /// Sends a request to ZooKeeper. Its outcome is routed to `owner`.
    pub(crate) fn call(&mut self, owner: Owner, urgency: Urgency, request: Request) {
        let cap = &mut self.calls.cap;
        if cap.is_on() {
            cap.charge(owner.lane(), cap.rates().cost(&request));
        }
        let id = self.calls.register(owner, self.now);
        self.push(Effect::Keeper(KeeperEffect::Submit { id, urgency, request }));
    }

    /// Sends a message to a peer, or drops it if the link is down.
    pub(crate) fn send(&mut self, peer: NodeId, body: Body) {
        if let (Some(own), Some(theirs)) = (self.facts.incarnation(), self.facts.link(peer)) {
            let envelope = Envelope::new(own, theirs, body);
            self.push(Effect::Peer(PeerEffect::Send { peer, message: envelope.encoded() }));
        }
    }
}
