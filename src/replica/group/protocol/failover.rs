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
use super::detector::{Cause, Decision};
use super::stored::ballot::VersionedBallot;
use crate::error::GroupError;
use crate::replica::context::{Context, RoleCall};
use crate::replica::group::health::condition::Condition;
use crate::replica::group::integrity::trust;
use crate::replica::group::shared::Shared;
use crate::replica::status::SuccessionReport;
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
    report: SuccessionReport,
}

impl Failover {
    /// Step 1, **detect**: decides whether to replace the leader.
    ///
    /// Sealing is always safe, so a wrong decision costs only availability (I8).
    pub(crate) fn detect(shared: &Shared, cx: &Context<'_>) -> Decision {
        if !cx.facts.usable() {
            return Decision::Wait;
        }
        let Some(own) = cx.facts.incarnation() else { return Decision::Wait };
        let may_seal = || {
            shared.may_lead(cx)
                && shared.reason_to_yield(cx).is_none()
                && !shared.append_failures.delays_campaign(cx.now)
        };
        match shared.detector.decide(cx, shared.ballot.current(), own) {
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
        let own = cx.facts.registered.expect("only a registered node decides to seal");
        let old = shared.ballot.current();
        let cause = shared.placement.refine(cx, cause, old.version);
        let new = Ballot {
            term: old.term.max(shared.log.term()) + 1,
            node: cx.config.node.0,
            incarnation: own.incarnation.0,
            nonce: cx.random.next(),
            addresses: Some(cx.config.addresses.clone()),
            vacant: false,
            served: false,
            ..old.record.clone()
        };
        let seal = ballot::seal(shared.info.paths(), &new, old.version, own.version);
        let ballot = VersionedBallot { version: old.version + 1, record: new };
        let report = SuccessionReport { detect: shared.detector.silent_for(cx), ..SuccessionReport::default() };
        if matches!(cause, Cause::Silent | Cause::MissingSinceElection | Cause::Denied) {
            shared.detector.note_contested();
        }
        shared.detector.end_challenges(&shared.info);
        shared.status.set_condition(Condition::TakingOver(cause));
        Self { ballot, seal, cause, is_cold: !shared.log.is_running(), step_started: cx.now, report }
    }

    /// Sends the seal. The candidate repeats this until the outcome is definite.
    pub(crate) fn send_seal(&self, shared: &Shared, cx: &mut Context<'_>) {
        shared.info.call(cx, Urgency::Urgent, RoleCall::Seal, self.seal.clone());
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
        shared.drain_before_pass(cx)?;
        let mut catch_up = CatchUp::new(self.authority());
        match (session, ahead) {
            (Some(session), Some(ahead)) => catch_up.adopt_pass(shared, cx, ahead, session),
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
            shared.apply.set_replay_end(cx, tail.end.index);
        }
        // An earlier pass may have found the newest snapshot corrupt, even if the last pass did not.
        if shared.snapshots.newest_is_unreadable() {
            tail.newest_is_damaged = true;
        }
        if planted!(ReadBeforeSeal) {
            self.send_seal(shared, cx);
        }
        shared.process_ready(cx)?;
        self.report.replay = self.end_step(cx);
        Ok(())
    }

    /// Step 5, **campaign**: makes raft-rs the leader of the ballot's term. Returns whether that succeeded.
    ///
    /// W2: the witnesses vote only here, for the holder of the ballot, whose log contains every sealed WAL.
    pub(crate) fn campaign(&self, shared: &mut Shared, cx: &Context<'_>) -> bool {
        shared.may_lead(cx) && shared.log.engine_mut().campaign(self.ballot.term)
    }

    /// Step 6, **first commit**: completes the failover, and returns `true`, once an entry of the new term is
    /// committed.
    ///
    /// That entry's append checked the ballot, which proves that no other node sealed or trimmed during the read (I1).
    pub(crate) fn first_commit(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> bool {
        if !shared.log.engine().committed_own_term() {
            return false;
        }
        self.report.stand = cx.now.since(self.step_started);
        shared.status.failover_completed(self.cause.into(), self.report);
        cx.machine(shared.info.number(), MachineEffect::Leadership(true));
        true
    }

    pub(crate) fn ballot(&self) -> &VersionedBallot {
        &self.ballot
    }

    pub(crate) fn authority(&self) -> Authority {
        Authority::Holder { version: self.ballot.version, term: self.ballot.term }
    }

    /// Whether a newer ballot than this one has been seen.
    pub(crate) fn is_superseded(&self, shared: &Shared) -> bool {
        shared.ballot.current().version > self.ballot.version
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
    shared.detector.may_overtake_holder(cx)
        && shared.log.is_running()
        && trust::may_overtake(shared, cx, NodeId(shared.ballot.current().node))
        && !planted!(RestoringHolderIsAwaited)
}
