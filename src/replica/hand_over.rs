//! Giving a group to another node that lives: on demand, at a clean end, or because a part of this one hangs.

use std::time::Duration;

use super::context::Context;
use super::event::{NodeId, Now};
use super::message::{Body, GroupVersion};
use super::peers::send;
use super::reason::ReasonCode;
use super::replica::{Phase, Replica};

/// How long a handover may take in all before the ballot is put down, whether or not a follower was asked.
const HAND_OVER: Duration = Duration::from_secs(2);
/// How long a leader's disk may take for one write while another node could lead. Far longer than a disk takes that is merely busy,
/// which the other node may share.
const DISK_PATIENCE: Duration = Duration::from_secs(10);
/// The same for its state machine, which applies nothing of what it has. Longer: the other node has the same to apply.
const MACHINE_PATIENCE: Duration = Duration::from_secs(30);

/// A handover under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct HandOver {
    since: Now,
    /// When a follower was asked to seal.
    asked: Option<Now>,
}

impl HandOver {
    /// Whether the ballot is to be put down, for whoever takes it. The follower that was asked may be ending too, or not want to lead: it
    /// has as long as this to seal.
    pub(super) fn is_overdue(&self, now: Now, patience: Duration) -> bool {
        now.since(self.since) >= HAND_OVER || self.asked.is_some_and(|asked| now.since(asked) >= patience)
    }
}

/// Whether a part of this node gets on with what a leader gives it.
///
/// A leader answers what was proposed to it only once it is in its own log and applied. A disk or a state machine that fails ends
/// its node or its group; one that never answers would keep the group for ever, as ZooKeeper and the other nodes see a leader that lives.
#[derive(Debug)]
pub(super) struct Watch {
    patience: Duration,
    /// A piece of work that has not returned yet, and for how long this node has led since it was noticed.
    awaited: Option<(u64, Duration)>,
}

impl Watch {
    pub(super) fn disk() -> Self {
        Self { patience: DISK_PATIENCE, awaited: None }
    }

    pub(super) fn machine() -> Self {
        Self { patience: MACHINE_PATIENCE, awaited: None }
    }

    /// Takes the number of the oldest piece of work that is under way, and what passed since the last look.
    pub(super) fn look(&mut self, oldest: Option<u64>, passed: Duration) {
        self.awaited = match self.awaited {
            Some((number, lasted)) => Some((number, lasted + passed)),
            None => oldest.map(|number| (number, Duration::ZERO)),
        };
    }

    /// The piece of work of this number has returned, and all before it; whether one of them was overdue.
    pub(super) fn returned(&mut self, number: u64) -> bool {
        let overdue = self.is_overdue();
        self.awaited.take_if(|(awaited, _)| *awaited <= number).is_some() && overdue
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.awaited.is_some_and(|(_, lasted)| lasted >= self.patience)
    }
}

impl Replica {
    /// Stops accepting, and once everything accepted is answered, asks a follower to take over. Who still reads gives up.
    pub(super) fn hand_over(&mut self, cx: &mut Context<'_>) {
        let reads = match &self.phase {
            Phase::Reading(reading) => reading.won(),
            Phase::Restoring(restoring) if !restoring.is_finishing() => restoring.won(),
            _ => None,
        };
        if let Some(seen) = reads.map(|won| won.seen.clone()) {
            return self.resign(cx, seen, "handed over", None);
        }
        if let Phase::Leader(leader) = &mut self.phase {
            self.handing_over = true;
            leader.hand_over = leader.hand_over.or(Some(HandOver { since: cx.now, asked: None }));
        }
    }

    pub(super) fn hand_over_settle(&mut self, cx: &mut Context<'_>) {
        let (Phase::Leader(leader), Some(engine), Some(identity)) = (&mut self.phase, &self.engine, &self.identity)
        else {
            return;
        };
        let Some(hand_over) = &mut leader.hand_over else { return };
        if !self.tokens.is_empty() || !self.gathered.is_empty() || engine.commit() < engine.last() {
            return;
        }
        let seen = leader.won.seen.clone();
        match engine.most_caught_up(identity.linked(cx)) {
            Some((peer, told)) if told == engine.last() => {
                // Behind the last entries on the same link, so there is no need to wait until it has written them.
                // Asked once: the follower seals, or the wait runs out.
                if hand_over.asked.is_none() {
                    hand_over.asked = Some(cx.now);
                    self.ask_to_seal(cx, peer);
                }
            }
            Some(_) => {}
            None => self.resign(cx, seen, "handed over", None),
        }
    }

    /// The part of this node that does not answer, in words.
    pub(super) fn hangs(&self, cx: &Context<'_>) -> Option<(ReasonCode, &'static str)> {
        // A disk that works through what other groups wrote before is busy, and hangs no more than the other node's does.
        if self.disk.is_overdue() && cx.now.since(cx.facts.written) >= DISK_PATIENCE {
            Some((ReasonCode::DiskStalled, "the local disk does not answer"))
        } else {
            self.applying.is_overdue().then_some((ReasonCode::StateMachineStalled, "the state machine does not answer"))
        }
    }

    /// Why this node has to leave the group to another one, if there is one: a part of it hangs. Whoever leads instead has in
    /// ZooKeeper all that was acknowledged, and more.
    pub(super) fn must_give_way(&self, cx: &Context<'_>) -> Option<&'static str> {
        let is_linked = || self.identity.as_ref().is_some_and(|identity| identity.linked(cx).next().is_some());
        self.hangs(cx).filter(|_| is_linked()).map(|(_, why)| why)
    }

    /// Asks a caught-up follower to take over.
    fn ask_to_seal(&self, cx: &mut Context<'_>, peer: NodeId) {
        let (Phase::Leader(leader), Some(uuid)) = (&self.phase, self.uuid()) else { return };
        let body = Body::HandOver(GroupVersion { group: uuid.to_bytes(), version: leader.won.seen.version });
        send(cx, peer, body);
    }

    /// The leader asks this node to take over.
    pub(super) fn asked_to_seal(&mut self, cx: &mut Context<'_>, peer: NodeId, version: i32) {
        if self.seen.as_ref().is_some_and(|seen| seen.version == version && seen.ballot.node == peer.0) {
            self.suspicion.asked(peer, version);
            self.consider(cx);
        }
    }
}
