//! A starting replica reads the group's metadata, and then catches up from ZooKeeper without taking the ballot.
//! A follower that has fallen too far behind returns to this role.
//!
//! After a power failure or the loss of all disks, every replica starts at once: a *cold start*. If all of them read the
//! whole log first, they would compete for ZooKeeper's bandwidth. So they exchange the lengths of their logs, the one
//! with the longest log seals before it reads, and the others postpone their reads until it serves. This is only an
//! optimization: if a message is lost, every replica reads, follows and detects the missing leader as usual.
//!
//! A candidate's restore can take any time. A replica waits for it only if it needs the same snapshot from ZooKeeper.

use std::ops::ControlFlow::Break;

use bequest_recovery::keeper::{Outcome, Reason, Refusal, Reply, Request, SessionNumber, Urgency};
use bequest_recovery::reader::Tail;
use bequest_recovery::{planted, store};

use super::catch_up::{self, Authority, CatchUp, Progress};
use super::condition::Condition;
use super::detector::Decision;
use super::failover::Failover;
use super::invariants::{self, CHECKS_ALL};
use super::peers;
use super::role::{
    HolderNews, RoleEvent, RoleState, STAY, Step, Timers, Transition, by_default, or_await_repair, or_fail,
};
use super::state::Protocol;
use crate::error::GroupError;
use crate::replica::context::anchor::{self, Install, Next};
use crate::replica::context::{Context, RETRY, RoleCall, StorePurpose, Usage};
use crate::replica::group::shared::Shared;
use crate::replica::status::{ReplicaRole, StoreStatus};
use crate::replica::{MachineEvent, Now};

#[derive(Debug)]
pub(crate) enum Starting {
    /// Waits for the group's metadata, and then for a ballot that lists this node as a member.
    Identifying {
        retry_at: Option<Now>,
    },
    CatchingUp(Box<CatchUp>),
}

impl Starting {
    pub(crate) fn new() -> Self {
        Self::Identifying { retry_at: Some(Now::default()) }
    }

    pub(crate) fn catching_up() -> Self {
        Self::CatchingUp(Box::new(CatchUp::new(Authority::Observer)))
    }

    fn request_metadata(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) {
        *self = Self::Identifying { retry_at: None };
        protocol.ballot.forget_pending_read();
        protocol.info.call(cx, Urgency::Normal, RoleCall::GroupExists, anchor::probe(protocol.info.paths()));
    }

    /// Advances the startup by one request: check that the group exists, install its anchor if that is missing, and
    /// read its metadata. `context/anchor.rs` explains anchors.
    fn metadata_outcome(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        call: RoleCall,
        session: SessionNumber,
        outcome: Outcome,
    ) -> Result<(), GroupError> {
        let Shared { protocol, integrity, .. } = shared;
        let path = protocol.info.paths().genesis().to_owned();
        let is_original = matches!((call, &outcome), (RoleCall::GroupExists, Outcome::Ok(_)));
        let next = match (call, outcome) {
            // A znode that was rewritten exists too. Its checksum shows whether it is intact.
            (RoleCall::GroupExists, Outcome::Ok(_) | Outcome::Refused(Refusal { reason: Reason::BadVersion, .. })) => {
                Next::Done
            }
            (RoleCall::GroupExists, Outcome::Refused(anchor::MISSING)) => {
                let (install, request) = Install::start(protocol.info.paths(), cx.random.next());
                Next::Send(install, request)
            }
            (RoleCall::GroupExists, Outcome::Refused(Refusal { reason: Reason::NoAuth, .. })) => {
                return Err(GroupError::Denied { path });
            }
            (RoleCall::Anchor(install), outcome) => install.advance(protocol.info.paths(), session, outcome),
            (RoleCall::Metadata { is_original }, Outcome::Ok(Reply::Data(Some((bytes, stat))))) => {
                protocol.info.identify(cx, &bytes, stat.czxid, is_original, protocol.log.stored())?;
                peers::greet_all(protocol, cx);
                integrity.read_notes(protocol, cx);
                protocol.read_ballot(cx);
                return Ok(());
            }
            _ => Next::Retry,
        };
        match next {
            Next::Send(install, request) => {
                protocol.info.call(cx, Urgency::Normal, RoleCall::Anchor(install), request);
            }
            Next::Done => {
                let request = Request::Get { path, watch: false };
                protocol.info.call(cx, Urgency::Normal, RoleCall::Metadata { is_original }, request);
            }
            Next::Retry => *self = Self::Identifying { retry_at: Some(cx.now + RETRY) },
            Next::Blocked(cause) => {
                protocol.set_condition(Condition::AnchorBlocked(cause));
                *self = Self::Identifying { retry_at: Some(cx.now + cx.config.poll) };
            }
            Next::Stop(error) => return Err(error),
        }
        Ok(())
    }

    /// Whether this replica may seal before it reads: every peer is cold too, and none has a longer log or the ballot.
    fn goes_first(&self, shared: &Shared, cx: &Context<'_>) -> bool {
        let Shared { protocol, integrity, .. } = shared;
        let Some(ballot) = protocol.ballot.get() else { return false };
        if !self.is_cold(protocol) {
            return false;
        }
        // I6: a ballot that was rolled back must be reported, and a seal would hide the evidence.
        if protocol.log.known().term > ballot.term {
            return false;
        }
        // A replica that has already failed to recover does not go first, however long its log is.
        if !integrity.may_go_first() {
            return false;
        }
        let last = protocol.log.last_index();
        protocol.info.peers(cx.config.node).all(|peer| {
            protocol.hints.cold_peer(peer).is_some_and(|cold| {
                let holds_ballot = !ballot.vacant && protocol.ballot.names_process(peer, cold.incarnation);
                cx.facts.link(peer) == Some(cold.incarnation) && cold.last <= last && !holds_ballot
            })
        })
    }
}

/// Begins to rebuild the state from the leader, if integrity allows that. Returns whether it did.
fn begins_rebuild(shared: &mut Shared, cx: &Context<'_>) -> bool {
    let Shared { protocol, integrity, .. } = shared;
    let begins = integrity.begin_rebuild_once(protocol, cx);
    if begins {
        protocol.detector.start_listening(cx);
    }
    begins
}

fn replay_and_follow(catch_up: &CatchUp, shared: &mut Shared, cx: &mut Context<'_>, mut tail: Tail) -> Step {
    let Shared { protocol, .. } = shared;
    if let Some(version) = catch_up.ballot_version() {
        protocol.hints.caught_up_under(version);
    }
    // A later catch-up says nothing about the leader, so only the first one resets the timeout.
    if !protocol.log.is_running() {
        protocol.detector.start_listening(cx);
    }
    catch_up::replay(shared, cx, Authority::Observer, &mut tail);
    Break(Transition::CaughtUp(tail.last))
}

impl RoleState for Starting {
    fn kind(&self) -> ReplicaRole {
        ReplicaRole::Starting
    }

    fn store_status(&self) -> StoreStatus {
        let Self::CatchingUp(catch_up) = self else { return StoreStatus::default() };
        catch_up.store_status()
    }

    fn is_cold(&self, protocol: &Protocol) -> bool {
        match self {
            Self::Identifying { .. } => protocol.info.is_identified(),
            Self::CatchingUp(catch_up) => !protocol.log.is_running() && catch_up.is_cheap_to_restart(),
        }
    }

    fn memory(&self, cx: &Context<'_>) -> Usage {
        match self {
            Self::Identifying { .. } => Usage::default(),
            Self::CatchingUp(catch_up) => catch_up.memory(cx),
        }
    }

    fn start(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if let Self::CatchingUp(catch_up) = self {
            catch_up.start_pass(shared, cx, None);
        }
    }

    fn leave(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if let Self::CatchingUp(catch_up) = self {
            catch_up.cancel_restore(&mut shared.protocol, cx);
        }
    }

    fn timers(&self, _: &Shared, cx: &Context<'_>) -> Timers {
        match self {
            Self::Identifying { retry_at } => Timers::at(*retry_at),
            Self::CatchingUp(catch_up) => Timers { at: catch_up.retry_at(cx), idle: catch_up.idle_timeout(cx) },
        }
    }

    fn is_blocked(&self, protocol: &Protocol, cx: &Context<'_>) -> bool {
        let awaits_metadata = matches!(self, Self::Identifying { retry_at: None }) && !protocol.info.is_identified();
        awaits_metadata || !cx.facts.usable()
    }

    fn handle(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: RoleEvent<'_>) -> Step {
        match event {
            RoleEvent::Tick => self.tick(shared, cx)?,
            RoleEvent::Connected => self.connected(shared, cx)?,
            RoleEvent::Outcome { call, session, outcome } => self.outcome(shared, cx, call, session, outcome)?,
            RoleEvent::StoreReply { purpose, reply } => self.store_reply(shared, cx, purpose, reply)?,
            RoleEvent::BallotChanged => self.ballot_changed(shared, cx)?,
            RoleEvent::BallotUnreadable { denied } => self.ballot_unreadable(&mut shared.protocol, cx, denied)?,
            RoleEvent::CheckLeader => self.check_leader(shared, cx)?,
            RoleEvent::HolderNews(news) => self.holder_news(shared, cx, news),
            RoleEvent::Machine(event) => self.machine_event(shared, cx, event)?,
            event => by_default(self, shared, cx, event)?,
        }
        STAY
    }

    fn prepare(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if let Self::CatchingUp(catch_up) = self {
            catch_up.release_reads(&shared.protocol, cx);
            catch_up.install_if_loaded(shared, cx);
            catch_up.replay_early(&mut shared.protocol, cx);
        }
    }

    fn process_ready(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        match self {
            Self::CatchingUp(catch_up) if catch_up.blocks_apply() => STAY,
            _ => or_fail(shared.protocol.process_ready(cx)),
        }
    }

    fn check_invariants(&self, shared: &Shared) {
        let Shared { protocol, .. } = shared;
        invariants::check_passive(protocol);
        if CHECKS_ALL {
            match self {
                Self::Identifying { .. } => {
                    assert!(!protocol.log.is_running(), "raft-rs runs before any read pass");
                }
                Self::CatchingUp(catch_up) => {
                    assert!(protocol.ballot.get().is_some(), "reads the WAL without having read the ballot");
                    // I5: only the holder of the ballot may take the end of the WAL for committed.
                    assert!(catch_up.is_observer(), "reads as the holder of a ballot that it does not hold");
                }
            }
        }
    }
}

// The handlers of events.
impl Starting {
    fn tick(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        match self {
            Self::Identifying { retry_at: Some(at) } if cx.now >= *at && cx.facts.usable() => {
                self.request_metadata(&mut shared.protocol, cx);
            }
            Self::Identifying { .. } => {}
            Self::CatchingUp(catch_up) => catch_up.tick(shared, cx),
        }
        STAY
    }

    fn connected(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        match self {
            Self::Identifying { .. } => self.request_metadata(&mut shared.protocol, cx),
            Self::CatchingUp(catch_up) => {
                shared.protocol.read_ballot(cx);
                catch_up.tick(shared, cx);
            }
        }
        STAY
    }

    fn outcome(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        call: RoleCall,
        session: SessionNumber,
        outcome: Outcome,
    ) -> Step {
        let Self::CatchingUp(catch_up) = self else {
            return or_fail(self.metadata_outcome(shared, cx, call, session, outcome));
        };
        match or_await_repair(catch_up.outcome(shared, cx, call, session, outcome), shared)? {
            Progress::Pending => STAY,
            Progress::Fenced | Progress::Denied => {
                catch_up.retry_later(cx);
                STAY
            }
            Progress::Read(tail) => match or_await_repair(catch_up.restore_if_needed(shared, cx, tail), shared)? {
                Some(tail) => replay_and_follow(catch_up, shared, cx, *tail),
                None => STAY,
            },
        }
    }

    fn store_reply(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        purpose: StorePurpose,
        reply: store::Reply,
    ) -> Step {
        let Self::CatchingUp(catch_up) = self else { return STAY };
        let Some(tail) = or_fail(catch_up.store_reply(shared, cx, purpose, reply))? else { return STAY };
        replay_and_follow(catch_up, shared, cx, *tail)
    }

    fn ballot_changed(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        // The first greeting went to the initial members. The ballot has been reconfigured, so it may list others.
        if matches!(self, Self::Identifying { .. }) && shared.protocol.ballot.current().revision() > 0 {
            peers::greet_all(&shared.protocol, cx);
        }
        self.check_leader(shared, cx)?;
        if matches!(self, Self::CatchingUp(_))
            || !shared.protocol.info.is_member(cx)
            || !shared.integrity.may_catch_up()
        {
            return STAY;
        }
        let rebuilds = shared.integrity.is_suspect() && begins_rebuild(shared, cx);
        Break(if rebuilds { Transition::CheckState } else { Transition::CatchUp })
    }

    fn ballot_unreadable(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>, denied: bool) -> Step {
        match self {
            // At startup, denied access to the ballot is a configuration error.
            Self::Identifying { .. } if denied => {
                return Break(Transition::Fail(GroupError::Denied { path: protocol.info.paths().ballot() }));
            }
            Self::Identifying { retry_at } => *retry_at = Some(cx.now + RETRY),
            Self::CatchingUp(_) if denied => protocol.report_ballot_denied(),
            Self::CatchingUp(_) => {}
        }
        STAY
    }

    fn check_leader(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        if !self.goes_first(shared, cx) || !shared.integrity.may_catch_up() {
            return STAY;
        }
        match Failover::detect(shared, cx) {
            Decision::Seal(cause) => Break(Transition::Seal(cause)),
            // Vacating the ballot and probing its holder can wait until the log has been read.
            Decision::Wait | Decision::Vacate | Decision::Challenge(_) => STAY,
        }
    }

    fn holder_news(&mut self, shared: &mut Shared, cx: &mut Context<'_>, news: HolderNews) {
        if !self.is_cold(&shared.protocol) {
            return;
        }
        let Self::CatchingUp(catch_up) = self else { return };
        let has_store = shared.protocol.ballot.current().snapshot_store().is_some();
        let waits = match news {
            HolderNews::Recovering => true,
            HolderNews::Restoring if planted!(RestoringHolderIsAwaited) => true,
            HolderNews::Restoring => !has_store && catch_up.needs_snapshot(shared),
            HolderNews::Serving | HolderNews::Dead => false,
        };
        if waits {
            catch_up.postpone(&mut shared.protocol, cx);
        } else {
            catch_up.resume_if_postponed(shared, cx);
        }
    }

    fn machine_event(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: MachineEvent) -> Step {
        let Self::CatchingUp(catch_up) = self else { return STAY };
        let restored = catch_up.machine_event(shared, cx, event);
        if matches!(restored, Err(GroupError::Failed { .. })) && begins_rebuild(shared, cx) {
            return Break(Transition::Rebuild);
        }
        let Some(tail) = or_fail(restored)? else { return STAY };
        replay_and_follow(catch_up, shared, cx, *tail)
    }
}
