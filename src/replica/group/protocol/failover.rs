//! The six steps of a failover, in order: detect, seal, read, replay, campaign, first commit.
//!
//! A follower runs the first step, a candidate the next four, and a leader the last. The node may crash at any point:
//! the next seal supersedes a ballot that was never used, and everything acknowledged is in WALs and snapshots, which
//! only the holder of the newest ballot can change.

use std::time::Duration;

use bequest_recovery::ballot;
use bequest_recovery::keeper::{Request, SessionNumber, Urgency};
use bequest_recovery::planted;
use bequest_recovery::reader::{Reader, Tail};
use bequest_recovery::record::Ballot;

use super::catch_up::{self, Authority, CatchUp};
use super::condition::Condition;
use super::detector::{Cause, Decision};
use super::state::Protocol;
use super::stored::ballot::VersionedBallot;
use crate::error::GroupError;
use crate::replica::context::{Context, RoleCall};
use crate::replica::group::shared::Shared;
use crate::replica::status::FailoverReport;
use crate::replica::{MachineEffect, NodeId, Now};

/// One attempt of this node to become the leader.
#[derive(Clone, Debug)]
pub(crate) struct Failover {
    /// The ballot as the seal writes it.
    ballot: VersionedBallot,
    /// The transaction of the seal. Every retry must be identical.
    seal: Request,
    cause: Cause,
    /// The replica has sealed before it ever followed.
    is_cold: bool,
    step_started: Now,
    report: FailoverReport,
}

impl Failover {
    /// Step 1, **detect**: decides whether to replace the leader.
    ///
    /// Sealing is always safe, so a wrong decision costs only availability (I8).
    pub(crate) fn detect(shared: &Shared, cx: &Context<'_>) -> Decision {
        let Shared { protocol, integrity, health } = shared;
        if !cx.facts.usable() {
            return Decision::Wait;
        }
        let Some(own) = cx.facts.incarnation() else { return Decision::Wait };
        let may_seal = || protocol.may_lead(cx) && integrity.may_lead() && health.may_seal(protocol, integrity, cx);
        match protocol.detector.decide(cx, protocol.ballot.current(), own) {
            Decision::Seal(_) if !may_seal() => Decision::Wait,
            Decision::Wait | Decision::Challenge(_) if overtakes_holder(shared, cx) && may_seal() => {
                Decision::Seal(Cause::HolderRestores)
            }
            decision => decision,
        }
    }

    /// Step 2, **seal**: prepares the compare-and-set that takes the ballot for a higher term.
    ///
    /// I2: every append checks the ballot's version, so no earlier leader can append once the seal has succeeded.
    pub(crate) fn seal(shared: &mut Shared, cx: &mut Context<'_>, cause: Cause) -> Self {
        let Shared { protocol, health, .. } = shared;
        let own = cx.facts.registered.expect("only a registered node decides to seal");
        let old = protocol.ballot.current();
        let cause = health.cause_of_seal(cx, cause, old);
        let new = Ballot {
            term: old.term.max(protocol.log.term()) + 1,
            node: cx.config.node.0,
            incarnation: own.incarnation.0,
            nonce: cx.random.next(),
            addresses: Some(cx.config.addresses.clone()),
            vacant: false,
            served: false,
            ..old.record.clone()
        };
        let seal = ballot::seal(protocol.info.paths(), &new, old.version, own.version);
        let ballot = VersionedBallot { version: old.version + 1, record: new };
        let report = FailoverReport { detect: protocol.detector.silent_for(cx), ..FailoverReport::default() };
        if matches!(cause, Cause::Silent | Cause::MissingSinceElection | Cause::Denied) {
            protocol.detector.note_contested();
        }
        protocol.detector.end_challenges(&protocol.info);
        protocol.set_condition(Condition::TakingOver(cause));
        Self { ballot, seal, cause, is_cold: !protocol.log.is_running(), step_started: cx.now, report }
    }

    /// Sends the seal. The candidate repeats this until the outcome is definite.
    pub(crate) fn send_seal(&self, protocol: &Protocol, cx: &mut Context<'_>) {
        protocol.info.call(cx, Urgency::Urgent, RoleCall::Seal, self.seal.clone());
    }

    /// Step 3, **read**: starts to read the sealed WALs.
    ///
    /// I1: every acknowledged append precedes the seal, so a session that has seen the seal sees them all. `session` is
    /// the one on which the seal succeeded; without it, the pass opens with a fenced transaction of its own. `ahead`
    /// holds the reads that were sent right behind the seal.
    pub(crate) fn read(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        session: Option<SessionNumber>,
        ahead: Option<Reader>,
    ) -> Result<CatchUp, GroupError> {
        self.report.seal = self.end_step(cx);
        shared.protocol.drain_before_pass(cx)?;
        let mut catch_up = CatchUp::new(self.authority());
        match (session, ahead) {
            (Some(session), Some(ahead)) => catch_up.adopt_pass(shared, ahead, session),
            _ => catch_up.start_pass(shared, cx, session),
        }
        Ok(catch_up)
    }

    /// Records the end of the read. If `tail` names a snapshot, the candidate restores it before the replay.
    pub(crate) fn read_ended(&mut self, cx: &Context<'_>, tail: &Tail) {
        self.report.read = self.end_step(cx);
        self.report.entries = tail.entries.len() as u64;
        self.report.bytes = tail.bytes + tail.snapshot.as_ref().map_or(0, |manifest| manifest.bytes);
    }

    /// Step 4, **replay**: merges what was read into the local log, and queues it for the state machine.
    ///
    /// There is no need to wait for the disk, because ZooKeeper has all of these entries.
    pub(crate) fn replay(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        tail: &mut Tail,
    ) -> Result<(), GroupError> {
        catch_up::replay(shared, cx, self.authority(), tail);
        if self.is_cold || tail.snapshot.is_some() {
            shared.protocol.apply.set_replay_end(tail.end.index);
        }
        // An earlier pass may have found the newest snapshot corrupt, even if the last pass did not.
        if shared.protocol.snapshots.newest_is_unreadable() {
            tail.newest_is_damaged = true;
        }
        if planted!(ReadBeforeSeal) {
            self.send_seal(&shared.protocol, cx);
        }
        shared.protocol.process_ready(cx)?;
        self.report.replay = self.end_step(cx);
        Ok(())
    }

    /// Step 5, **campaign**: makes raft-rs the leader of the ballot's term. Returns whether that succeeded.
    ///
    /// W2: the witnesses vote only here, for the holder of the ballot, whose log contains every sealed WAL.
    pub(crate) fn campaign(&self, protocol: &mut Protocol, cx: &Context<'_>) -> bool {
        protocol.may_lead(cx) && protocol.log.engine_mut().campaign(self.ballot.term)
    }

    /// Step 6, **first commit**: completes the failover, and returns `true`, once an entry of the new term is
    /// committed.
    ///
    /// That entry's append checked the ballot, which proves that no other node sealed or trimmed during the read (I1).
    pub(crate) fn first_commit(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) -> bool {
        if !protocol.log.engine().committed_own_term() {
            return false;
        }
        self.report.stand = cx.now.since(self.step_started);
        protocol.counters.failover_completed(self.cause.into(), self.report);
        protocol.clear_condition();
        cx.machine(protocol.info.number(), MachineEffect::Leadership(true));
        true
    }

    pub(crate) fn ballot(&self) -> &VersionedBallot {
        &self.ballot
    }

    pub(crate) fn authority(&self) -> Authority {
        Authority::Holder { version: self.ballot.version, term: self.ballot.term }
    }

    /// Whether a newer ballot than this one has been seen.
    pub(crate) fn is_superseded(&self, protocol: &Protocol) -> bool {
        protocol.ballot.current().version > self.ballot.version
    }

    /// Returns how long the current step has taken, and starts to time the next.
    fn end_step(&mut self, cx: &Context<'_>) -> Duration {
        let took = cx.now.since(self.step_started);
        self.step_started = cx.now;
        took
    }
}

/// I19: whether this replica should lead instead of a holder that is still restoring a snapshot.
fn overtakes_holder(shared: &Shared, cx: &Context<'_>) -> bool {
    let Shared { protocol, integrity, .. } = shared;
    protocol.detector.may_overtake_holder(cx)
        && protocol.log.is_running()
        && integrity.may_overtake(cx, NodeId(protocol.ballot.current().node))
        && !planted!(RestoringHolderIsAwaited)
}
