//! Decides when to replace the holder of the ballot.
//!
//! Sealing is always safe. These rules make sure that some node does it when needed (I8), and rarely otherwise.
//! [`FailureDetector::decide`] follows the table under "Failure detection" in `design.md`, from top to bottom.
//!
//! A *challenge* is what that page calls a liveness probe: a question to the holder that is asked and answered in
//! ZooKeeper. Its result is a [`Verdict`].

use std::time::Duration;

use bequest_recovery::backoff::Backoff;
use bequest_recovery::planted;
use bequest_recovery::record::Ballot;
use thiserror::Error;

use super::stored::ballot::VersionedBallot;
use super::stored::info::GroupInfo;
use crate::replica::context::Context;
use crate::replica::context::plan::Again;
use crate::replica::liveness::{AWAITS_STATE_MACHINE, Claim, RESTORE_PROGRESS_MIN, Suspect, SuspicionChange, Verdict};
use crate::replica::status::FailoverCause;
use crate::replica::{Incarnation, NodeId, Now};

const TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// A contested ballot that lasted fewer timeouts than this is a flap. Each flap doubles the timeout.
const FLAP_TIMEOUTS: u32 = 10;
/// A follower reports that no leader serves after this much silence, or this many heartbeats if that is longer.
const UNSERVED_AFTER: Duration = Duration::from_secs(1);
const UNSERVED_HEARTBEATS: u32 = 3;
/// How many challenges in a row an unreachable leader may miss. Such a leader answers many, so one late answer means
/// little.
const MISSES_MAX: u32 = 2;
/// A back-off gives other nodes the first chance. It is bounded because there may be no other node.
const BACK_OFF_MAX: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Wait,
    Challenge(NodeId),
    Seal(Cause),
    /// The ballot names this very process, which does not lead.
    Vacate,
}

/// Why a node seals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum Cause {
    #[error("the ballot names an earlier incarnation of this node")]
    FormerSelf,
    #[error("the ballot is vacant")]
    Vacant,
    #[error("the leader's process was replaced")]
    HolderSuperseded,
    #[error("the leader's process is gone")]
    Refused,
    #[error("the leader says it does not lead")]
    Denied,
    #[error("the leader is silent and did not answer a challenge")]
    Silent,
    #[error("the leader has been silent since zookeeper lost its own leader")]
    MissingSinceElection,
    #[error("the ballot's holder must copy the state first, and this node need not")]
    HolderRestores,
    #[error("the leader handed over")]
    HandOver,
    #[error("the leader handed over because this node is nearer to zookeeper")]
    Nearer,
}

impl From<Cause> for FailoverCause {
    fn from(cause: Cause) -> Self {
        match cause {
            Cause::FormerSelf | Cause::HolderSuperseded => Self::LeaderRestarted,
            Cause::Vacant => Self::Vacant,
            Cause::Refused => Self::LeaderDied,
            Cause::Denied => Self::LeaderStalled,
            Cause::Silent | Cause::MissingSinceElection => Self::LeaderSilent,
            Cause::HolderRestores => Self::CandidateRestoring,
            Cause::HandOver => Self::Transfer,
            Cause::Nearer => Self::NearZooKeeper,
        }
    }
}

/// What is known about the holder of the current ballot.
#[derive(Debug, Default)]
struct Evidence {
    first_seen: Now,
    last_heard: Now,
    connection_refused: bool,
    verdict: Option<Verdict>,
    /// The counter in a candidate's last answer.
    progress: Option<u64>,
    /// The unanswered challenges in a row, since the holder last answered that it leads.
    misses: u32,
    /// The ballot is being taken from a holder that may be alive.
    contested: bool,
    /// At its last heartbeat, the holder was serving and this replica was caught up.
    allows_fast_timeout: bool,
    /// According to its last heartbeat or answer, the holder must restore a snapshot before it can lead.
    restores: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TransferRequest {
    from: NodeId,
    version: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OwnClaim {
    version: i32,
    claim: Claim,
}

#[derive(Debug, Default)]
pub(crate) struct FailureDetector {
    holder: Evidence,
    /// How often the timeout is doubled. See [`FLAP_TIMEOUTS`].
    flaps: u32,
    /// When the next flap is forgotten.
    decay_at: Now,
    back_off_until: Now,
    transfer: Option<TransferRequest>,
    challenging: bool,
    /// Requests to start or end challenges. The node collects them, because it runs one challenge for all its groups.
    changes: Vec<SuspicionChange>,
    /// What this replica put into its own last heartbeat.
    own_claim: Option<OwnClaim>,
}

impl FailureDetector {
    /// Decides what to do about the holder of `ballot`. `own` is this node's incarnation.
    pub(crate) fn decide(&self, cx: &Context<'_>, ballot: &VersionedBallot, own: Incarnation) -> Decision {
        let holder = NodeId(ballot.node);
        if holder == cx.config.node && ballot.incarnation == own.0 && !ballot.vacant {
            if planted!(LateSealForgotten) {
                return Decision::Wait;
            }
            return Decision::Vacate;
        }
        let asked = self.is_transfer_target(ballot);
        if cx.now < self.back_off_until && !asked {
            return Decision::Wait;
        }
        if ballot.vacant {
            let is_due =
                ballot.served || asked || is_first_choice(cx, ballot) || cx.now >= self.unserved_ballot_due(cx);
            return if is_due { Decision::Seal(Cause::Vacant) } else { Decision::Wait };
        }
        if holder == cx.config.node {
            return Decision::Seal(Cause::FormerSelf);
        }
        if asked {
            return Decision::Seal(Cause::HandOver);
        }
        if has_restarted(cx, ballot) {
            return Decision::Seal(Cause::HolderSuperseded);
        }
        if self.holder.connection_refused {
            return Decision::Seal(Cause::Refused);
        }
        // Without a link, no heartbeat is worth waiting for.
        let is_silent = cx.facts.has_only_refused(holder) || self.silent_for(cx) >= self.silence_timeout(cx, holder);
        if !is_silent {
            return Decision::Wait;
        }
        match self.holder.verdict {
            None if cx.facts.has_only_refused(holder) && planted!(FirstRefusalIsDeath) => {
                Decision::Seal(Cause::Refused)
            }
            None if self.fast_timeout(cx, holder).is_some() && cx.facts.is_missing_since_election(holder) => {
                Decision::Seal(Cause::MissingSinceElection)
            }
            Some(Verdict::Leading | Verdict::Succeeding(_)) | None => Decision::Challenge(holder),
            Some(Verdict::No) => Decision::Seal(Cause::Denied),
            Some(Verdict::Silent) => Decision::Seal(Cause::Silent),
        }
    }

    /// When to decide again, if no event comes first.
    pub(crate) fn next_check(&self, cx: &Context<'_>, ballot: &Ballot) -> Again {
        // A leader that was found dead during the back-off causes no further event.
        if self.back_off_until > cx.now {
            return Again::At(self.back_off_until);
        }
        let due = if ballot.vacant {
            self.unserved_ballot_due(cx)
        } else {
            self.holder.last_heard + self.silence_timeout(cx, NodeId(ballot.node))
        };
        // Once that time has passed, the decision waits for a verdict or for ZooKeeper.
        if due > cx.now { Again::At(due) } else { Again::Idle(self.timeout(cx)) }
    }

    // Timeouts.

    /// The election timeout, adjusted for ZooKeeper's latency and for flaps.
    pub(crate) fn timeout(&self, cx: &Context<'_>) -> Duration {
        Backoff::new(cx.facts.base_timeout(cx.config), TIMEOUT_MAX).delay(self.flaps)
    }

    /// How long `holder` may be silent, and how long it may take to answer. This includes its heartbeats' jitter.
    fn silence_timeout(&self, cx: &Context<'_>, holder: NodeId) -> Duration {
        let jitter = cx.facts.peers.get(&holder).map(|peer| peer.jitter.timeout(cx.config.election_timeout));
        let normal = self.timeout(cx).max(jitter.unwrap_or_default()).min(TIMEOUT_MAX);
        self.fast_timeout(cx, holder).map_or(normal, |fast| fast.min(normal))
    }

    /// The shorter timeout of fast timers, if they apply to `holder`.
    fn fast_timeout(&self, cx: &Context<'_>, holder: NodeId) -> Option<Duration> {
        // A holder that has answered a challenge is alive, and only unreachable. Flaps show that even the normal
        // timeout is too short.
        if self.holder.verdict == Some(Verdict::Leading) || self.flaps > 0 {
            return None;
        }
        // The holder may be far from ZooKeeper, and only its heartbeats say whether it can answer so fast.
        if !self.holder.allows_fast_timeout {
            return None;
        }
        cx.facts.fast_timeout(cx.now, cx.config, holder)
    }

    /// When to seal a ballot that was vacated without having served. Its last holder may be unable to serve, so the
    /// wait gives that node's peers some time to go first.
    fn unserved_ballot_due(&self, cx: &Context<'_>) -> Now {
        self.holder.first_seen + (self.timeout(cx) * 2).min(BACK_OFF_MAX)
    }

    /// Forgets flaps as time passes.
    pub(crate) fn decay(&mut self, cx: &Context<'_>) {
        while self.flaps > 0 && cx.now >= self.decay_at {
            self.decay_at = self.decay_at + self.timeout(cx) * FLAP_TIMEOUTS;
            self.flaps -= 1;
        }
    }

    pub(crate) fn back_off_after_loss(&mut self, cx: &mut Context<'_>) {
        self.back_off(cx, 1);
    }

    pub(crate) fn back_off_after_resigning(&mut self, cx: &mut Context<'_>) {
        self.back_off(cx, 4);
    }

    fn back_off(&mut self, cx: &mut Context<'_>, timeouts: u32) {
        let range = (self.timeout(cx) * timeouts).min(BACK_OFF_MAX);
        self.back_off_until = cx.now + range / 4 + cx.random.up_to(range);
    }

    // Evidence.

    pub(crate) fn ballot_changed(&mut self, cx: &Context<'_>, info: &GroupInfo) {
        self.decay(cx);
        let timeout = self.timeout(cx);
        // A leader that died or resigned is no sign that the timeout is too short.
        let is_flap = self.holder.contested && cx.now.since(self.holder.first_seen) < timeout * FLAP_TIMEOUTS;
        if is_flap && timeout < TIMEOUT_MAX {
            self.flaps += 1;
        }
        self.holder = Evidence { first_seen: cx.now, last_heard: cx.now, ..Evidence::default() };
        self.decay_at = cx.now + timeout * FLAP_TIMEOUTS;
        self.end_challenges(info);
    }

    /// The holder has shown that it works.
    pub(crate) fn heard(&mut self, cx: &Context<'_>, info: &GroupInfo) {
        if self.challenging {
            self.end_challenges(info);
        }
        self.holder =
            Evidence { last_heard: cx.now, connection_refused: false, verdict: None, misses: 0, ..self.holder };
    }

    /// Restarts the timeout, but keeps any proof that the holder is dead.
    pub(crate) fn start_listening(&mut self, cx: &Context<'_>) {
        self.holder.last_heard = cx.now;
    }

    pub(crate) fn allow_fast_timeout(&mut self, allow: bool) {
        self.holder.allows_fast_timeout = allow;
    }

    pub(crate) fn set_holder_restores(&mut self, restores: bool) {
        self.holder.restores = restores;
    }

    /// Whether the holder is restoring a snapshot, and this replica is not backing off.
    pub(crate) fn may_overtake_holder(&self, cx: &Context<'_>) -> bool {
        self.holder.restores && cx.now >= self.back_off_until
    }

    /// Records that the ballot is being taken from a holder that may be alive, which can count as a flap.
    pub(crate) fn note_contested(&mut self) {
        self.holder.contested = true;
    }

    pub(crate) fn connection_refused(&mut self) {
        self.holder.connection_refused = true;
    }

    pub(crate) fn connection_accepted(&mut self) {
        self.holder.connection_refused = false;
    }

    pub(crate) fn asked_to_lead(&mut self, from: NodeId, version: i32) {
        self.transfer = Some(TransferRequest { from, version });
    }

    /// Whether the holder has asked this node to lead. The request stays valid if the holder has vacated the ballot
    /// since.
    pub(crate) fn is_transfer_target(&self, ballot: &VersionedBallot) -> bool {
        let version = if ballot.vacant { ballot.version.wrapping_sub(1) } else { ballot.version };
        self.transfer == Some(TransferRequest { from: NodeId(ballot.node), version })
    }

    pub(crate) fn silent_for(&self, cx: &Context<'_>) -> Duration {
        cx.now.since(self.holder.last_heard)
    }

    /// Whether the holder is certainly gone, rather than only silent.
    pub(crate) fn holder_is_gone(&self, cx: &Context<'_>, ballot: &Ballot) -> bool {
        ballot.vacant || self.holder.connection_refused || ballot.node == cx.config.node.0 || has_restarted(cx, ballot)
    }

    /// Whether the holder has answered a challenge as the leader, or has recently been heard.
    pub(crate) fn holder_serves(&self, cx: &Context<'_>) -> bool {
        self.holder.verdict == Some(Verdict::Leading) || self.holder_is_heard(cx)
    }

    /// Whether the holder has recently shown that it works.
    pub(crate) fn holder_is_heard(&self, cx: &Context<'_>) -> bool {
        self.silent_for(cx) < UNSERVED_AFTER.max(cx.config.beat * UNSERVED_HEARTBEATS)
    }

    /// Whether the holder answers through ZooKeeper but not over the link.
    pub(crate) fn holder_is_unreachable(&self, cx: &Context<'_>) -> bool {
        self.holder.verdict == Some(Verdict::Leading) && self.silent_for(cx) >= self.timeout(cx)
    }

    // Challenges.

    pub(crate) fn challenge(&mut self, cx: &Context<'_>, info: &GroupInfo, holder: NodeId, ballot: &VersionedBallot) {
        let timeout = self.silence_timeout(cx, holder);
        let suspect = Suspect { group: info.uuid(), version: ballot.version, incarnation: ballot.incarnation, timeout };
        self.challenging = true;
        self.changes.push(SuspicionChange::Suspect(holder, suspect));
    }

    pub(crate) fn challenge_ended(&mut self, verdict: Verdict) {
        let holder = &mut self.holder;
        if verdict == Verdict::Silent && holder.verdict == Some(Verdict::Leading) && holder.misses < MISSES_MAX {
            holder.misses += 1;
            return;
        }
        holder.misses = 0;
        holder.verdict = Some(verdict);
        holder.restores = matches!(verdict, Verdict::Succeeding(progress) if progress >= RESTORE_PROGRESS_MIN);
        if let Verdict::Succeeding(progress) = verdict {
            // A candidate that makes no progress counts as failed, unless it waits for its state machine.
            let is_stuck = holder.progress == Some(progress);
            holder.progress = Some(progress);
            if is_stuck && progress < AWAITS_STATE_MACHINE {
                holder.verdict = Some(Verdict::No);
            }
        }
    }

    pub(crate) fn end_challenges(&mut self, info: &GroupInfo) {
        self.challenging = false;
        self.changes.extend(info.voters().iter().copied().map(SuspicionChange::Trust));
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    pub(crate) fn take_changes(&mut self) -> Vec<SuspicionChange> {
        std::mem::take(&mut self.changes)
    }

    /// Records the claim for this replica's next heartbeat. Returns whether it differs from the one in the previous
    /// heartbeat.
    pub(crate) fn record_own_claim(&mut self, version: i32, claim: Claim) -> bool {
        let new = OwnClaim { version, claim };
        let has_changed = self.own_claim != Some(new);
        self.own_claim = Some(new);
        has_changed
    }
}

/// Whether the group has never had a leader, and no member has a higher priority than this node.
fn is_first_choice(cx: &Context<'_>, ballot: &Ballot) -> bool {
    let own = ballot.priority(cx.config.node.0);
    let mut members = ballot.config.iter().flat_map(|config| &config.members);
    ballot.node == 0 && ballot.has_priorities() && members.all(|member| ballot.priority(*member) <= own)
}

/// Whether the holder's node is known to run a later incarnation than the ballot names.
fn has_restarted(cx: &Context<'_>, ballot: &Ballot) -> bool {
    cx.facts.peers.get(&NodeId(ballot.node)).is_some_and(|peer| peer.known > Some(Incarnation(ballot.incarnation)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::context::Environment;
    use crate::replica::{Config, GroupNumber};

    fn at(millis: u64) -> Now {
        Now(Duration::from_millis(millis))
    }

    fn env(millis: u64) -> Environment {
        let mut env = Environment::new(Config::new(NodeId(2)));
        env.now = at(millis);
        env
    }

    fn ballot(vacant: bool) -> Ballot {
        Ballot { node: 1, vacant, ..Ballot::default() }
    }

    fn hear(detector: &mut FailureDetector, millis: u64) {
        detector
            .heard(&env(millis).context(), &GroupInfo::new(GroupNumber(0), "group".to_owned(), crate::Uuid([7; 16])));
    }

    #[test]
    fn a_leader_found_gone_during_a_back_off_is_looked_at_when_that_is_over() {
        let mut detector = FailureDetector { back_off_until: at(120), ..FailureDetector::default() };
        hear(&mut detector, 100);
        detector.connection_refused();
        assert_eq!(detector.next_check(&env(110).context(), &ballot(false)), Again::At(at(120)));
        hear(&mut detector, 115);
        assert_eq!(detector.next_check(&env(120).context(), &ballot(false)), Again::At(at(265)));
    }

    #[test]
    fn a_ballot_that_never_served_is_not_left_for_long_to_others_that_may_not_be_there() {
        let detector = FailureDetector { flaps: 8, ..FailureDetector::default() };
        assert_eq!(detector.timeout(&env(0).context()), TIMEOUT_MAX);
        assert_eq!(detector.next_check(&env(0).context(), &ballot(true)), Again::At(Now(BACK_OFF_MAX)));
    }

    #[test]
    fn jitter_delays_suspicion_but_not_the_seal_of_a_vacant_ballot() {
        let mut env = env(0);
        let detector = FailureDetector::default();
        let peer = env.facts.peers.entry(NodeId(1)).or_default();
        for beat in 0..9 {
            peer.jitter.record_heartbeat(at(beat * 140), env.config.beat, env.config.election_timeout);
        }
        let check = detector.next_check(&env.context(), &ballot(false));
        assert!(matches!(check, Again::At(due) if due > at(200)), "{check:?}");
        assert_eq!(detector.next_check(&env.context(), &ballot(true)), Again::At(at(300)));
    }

    #[test]
    fn an_extended_timeout_decays_even_on_a_leader() {
        let mut detector = FailureDetector { flaps: 4, decay_at: at(24_000), ..FailureDetector::default() };
        for (millis, factor) in [(23_000, 16), (300_000, 1)] {
            detector.decay(&env(millis).context());
            assert_eq!(detector.timeout(&env(millis).context()), Config::new(NodeId(2)).election_timeout * factor);
        }
    }

    #[test]
    fn an_unreachable_leader_may_miss_one_probe_but_not_three() {
        use Verdict::{Leading, Silent};
        let mut detector = FailureDetector::default();
        for verdict in [Leading, Silent, Silent, Leading, Silent, Silent] {
            detector.challenge_ended(verdict);
            assert_eq!(detector.holder.verdict, Some(Leading));
        }
        detector.challenge_ended(Silent);
        assert_eq!(detector.holder.verdict, Some(Silent));
    }

    #[test]
    fn one_unanswered_challenge_is_enough_where_none_was_answered_since_the_last_sign_of_life() {
        let mut detector = FailureDetector::default();
        detector.challenge_ended(Verdict::Leading);
        hear(&mut detector, 0);
        detector.challenge_ended(Verdict::Silent);
        assert_eq!(detector.holder.verdict, Some(Verdict::Silent));
    }
}
