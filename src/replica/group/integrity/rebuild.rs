//! The progress of a rebuild, which replaces this replica's state with a snapshot that another node takes for it.
//!
//! 1. A leader transfers its leadership.
//! 2. The replica stops following, and asks the leader for a snapshot (`group/integrity/rebuilding.rs`).
//! 3. The leader publishes one beyond the end of its log at that time (`group/integrity/snapshot_requests.rs`).
//! 4. The replica catches up like a follower that has fallen behind, but only from that snapshot or a later one.
//!
//! The old state stays whole until the snapshot is installed, so the rebuild can give up at any earlier point. It does
//! so rather than keep the group without a leader (I8).

use std::time::Duration;

use bequest_recovery::backoff::Backoff;
use bequest_recovery::unstable::Doubt;

use super::notes::Replacement;
use super::repair_wait::RepairWait;
use crate::error::RebuildError;
use crate::replica::context::Context;
use crate::replica::event::{Now, Token};
use crate::replica::safeguard::Safeguard;

/// How long a rebuild waits for a leader or a snapshot store that does not work.
const PATIENCE: Duration = Duration::from_secs(10);
/// The pause after a corrupt state has been replaced. It grows, in case the application finds every state corrupt.
const PAUSE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

#[derive(Debug)]
struct Attempt {
    /// The call of an operator. An automatic rebuild has none.
    token: Option<Token>,
    /// The index of the fresh snapshot, once it is published.
    snapshot: Option<u64>,
    gives_up_at: Now,
    /// The state has been found corrupt during this attempt.
    has_evidence: bool,
}

/// What was decided before a restore (`group/integrity/trust.rs`).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Restoring {
    pub(crate) replacement: Replacement,
    /// The snapshot's doubt at that time.
    pub(crate) doubt: Doubt,
    pub(crate) safeguard: Option<Safeguard>,
    /// The snapshot is loaded, and the notes are being read once more.
    pub(crate) is_rechecked: bool,
}

/// An application's report that has not yet put this node's snapshots in doubt, because the notes have not been read.
#[derive(Debug)]
pub(crate) enum UnnotedReport {
    OfPresentState,
    /// The replica has started empty.
    OfLostState {
        cause: String,
    },
}

#[derive(Debug, Default)]
pub(crate) struct Rebuild {
    attempt: Option<Attempt>,
    /// The term in which the last automatic rebuild began.
    automatic_term: u64,
    /// Why the state must be replaced.
    corruption: Option<String>,
    /// When to try the next automatic rebuild, after one that has failed.
    retry: Option<RepairWait>,
    /// When to try the next transfer to a sounder member, after one that has failed.
    transfer_retry: Option<RepairWait>,
    /// The last restore that this replica has prepared, whether or not for a rebuild.
    pub(crate) restoring: Option<Restoring>,
    /// The cause that the application has reported. No check of a copy can refute it.
    report: Option<String>,
    /// This replica has dealt with a report, even if that has ended or was of a lost state.
    pub(crate) has_had_report: bool,
    pub(crate) unnoted_report: Option<UnnotedReport>,
    /// The report has been repeated since the notes were last read.
    pub(crate) is_report_repeated: bool,
    /// When a corrupt state was last replaced, and the pause after that.
    pause: Option<(Now, Duration)>,
}

impl Rebuild {
    pub(crate) fn begin(&mut self, cx: &Context<'_>, token: Option<Token>) {
        self.attempt = Some(Attempt { token, snapshot: None, gives_up_at: cx.now + PATIENCE, has_evidence: false });
    }

    pub(crate) fn begin_automatic(&mut self, cx: &Context<'_>, term: u64) {
        self.automatic_term = term;
        self.begin(cx, None);
    }

    pub(crate) fn automatic_term(&self) -> u64 {
        self.automatic_term
    }

    pub(crate) fn state_is_corrupt(&mut self, cause: String) {
        self.corruption.get_or_insert(cause);
        self.attempt.iter_mut().for_each(|attempt| attempt.has_evidence = true);
    }

    pub(crate) fn has_evidence(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.has_evidence)
    }

    /// Takes the application's report. `status` describes it with its remedy.
    pub(crate) fn reported(&mut self, cause: String, status: String) {
        self.report = Some(cause);
        self.has_had_report = true;
        self.corruption = None;
        self.retry = None;
        self.transfer_retry = None;
        self.state_is_corrupt(status);
    }

    pub(crate) fn report(&self) -> Option<&str> {
        self.report.as_deref()
    }

    pub(crate) fn end_report(&mut self) {
        self.has_had_report = true;
        self.report = None;
        self.corruption = None;
    }

    /// A copy of the state has passed its check.
    pub(crate) fn copy_is_sound(&mut self) {
        if self.corruption.is_some() && self.report.is_none() {
            self.corruption = None;
            self.retry = None;
            self.transfer_retry = None;
        }
    }

    pub(crate) fn corruption(&self) -> Option<&str> {
        self.corruption.as_deref()
    }

    /// Returns whether to try an automatic rebuild now.
    pub(crate) fn take_retry(&mut self, now: Now) -> bool {
        let is_paused = self.pause.is_some_and(|(since, pause)| now < since + pause);
        !is_paused && self.retry.get_or_insert(RepairWait::due(now)).take_retry(now)
    }

    pub(crate) fn reset_retry(&mut self) {
        self.retry = None;
    }

    /// Returns whether to try a transfer to a sounder member now.
    pub(crate) fn take_transfer_retry(&mut self, now: Now) -> bool {
        self.transfer_retry.get_or_insert(RepairWait::due(now)).take_retry(now)
    }

    /// Another member serves as leader, so transfers can succeed.
    pub(crate) fn transfer_succeeded(&mut self) {
        self.transfer_retry = None;
    }

    pub(crate) fn is_running(&self) -> bool {
        self.attempt.is_some()
    }

    pub(crate) fn progressed(&mut self, cx: &Context<'_>) {
        self.attempt.iter_mut().for_each(|attempt| attempt.gives_up_at = cx.now + PATIENCE);
    }

    pub(crate) fn is_overdue(&self, cx: &Context<'_>) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| cx.now >= attempt.gives_up_at)
    }

    pub(crate) fn published(&mut self, index: u64) {
        self.attempt.iter_mut().for_each(|attempt| attempt.snapshot = Some(index));
    }

    /// The lowest index of a snapshot that completes the rebuild, once one is published.
    pub(crate) fn floor(&self) -> Option<u64> {
        self.attempt.as_ref()?.snapshot
    }

    /// Whether an operator has asked for the running rebuild.
    pub(crate) fn is_requested(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.token.is_some())
    }

    /// The state machine has installed the snapshot of this index. Returns whether that ends a rebuild.
    pub(crate) fn restored(&mut self, cx: &mut Context<'_>, index: u64) -> bool {
        if self.corruption.is_some() {
            let recent = self.pause.filter(|(since, _)| cx.now.since(*since) < 2 * PAUSE.max);
            self.pause = Some((cx.now, recent.map_or(PAUSE.min, |(_, pause)| PAUSE.after(pause))));
        }
        self.copy_is_sound();
        self.retry = None;
        self.floor().inspect(|_| self.end(cx, Ok(index))).is_some()
    }

    pub(crate) fn interrupt(&mut self, cx: &mut Context<'_>, cause: &str) {
        if self.is_running() {
            self.end(cx, Err(RebuildError::Interrupted { cause: cause.to_owned() }));
        }
    }

    pub(crate) fn end(&mut self, cx: &mut Context<'_>, result: Result<u64, RebuildError>) {
        if let Some(token) = self.attempt.take().and_then(|attempt| attempt.token) {
            cx.rebuild_ended(token, result);
        }
    }
}
