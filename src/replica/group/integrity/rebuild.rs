//! The progress of a rebuild, which replaces this replica's state with a snapshot that another node takes for it.
//!
//! 1. A leader transfers its leadership.
//! 2. The replica stops following, and asks the leader for a snapshot (`group/integrity/rebuilding.rs`).
//! 3. The leader publishes one beyond the end of its log at that time (`group/integrity/snapshot_requests.rs`).
//! 4. The replica catches up like a follower that has fallen behind, but only from that snapshot or a later one.
//!
//! The old state stays whole until the snapshot is installed, so the rebuild can give up at any earlier point. A replica
//! gives up rather than keep the group without a leader (I8).

use std::time::Duration;

use bequest_recovery::backoff::Backoff;
use bequest_recovery::notes::RestorePurpose;

use super::repair_wait::RepairWait;
use crate::error::RebuildError;
use crate::replica::context::Context;
use crate::replica::{Answer, Now, Token};

/// How long a rebuild waits for a leader or a snapshot store that does not work.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a corrupt state has been replaced. It grows, in case the application finds every state corrupt.
const PAUSE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

#[derive(Debug)]
struct Attempt {
    /// The operator's call that has begun the rebuild. An automatic rebuild has none.
    token: Option<Token>,
    purpose: RestorePurpose,
    /// The index of the fresh snapshot, once it is published.
    snapshot: Option<u64>,
    gives_up_at: Now,
    /// The state has been found corrupt during this attempt.
    has_evidence: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Rebuild {
    attempt: Option<Attempt>,
    /// The term in which the last automatic rebuild began.
    automatic_term: u64,
    /// When to try the next automatic rebuild, after one that has failed.
    retry: Option<RepairWait>,
    /// When to try the next transfer to a sounder member, after one that has failed.
    transfer_retry: Option<RepairWait>,
    /// When a corrupt state was last replaced, and the pause after that.
    pause: Option<(Now, Duration)>,
}

impl Rebuild {
    pub(crate) fn begin(&mut self, cx: &Context<'_>, purpose: RestorePurpose, token: Option<Token>) {
        let gives_up_at = cx.now + TIMEOUT;
        self.attempt = Some(Attempt { token, purpose, snapshot: None, gives_up_at, has_evidence: false });
    }

    pub(crate) fn begin_automatic(&mut self, cx: &Context<'_>, purpose: RestorePurpose, term: u64) {
        self.automatic_term = term;
        self.begin(cx, purpose, None);
    }

    pub(crate) fn automatic_term(&self) -> u64 {
        self.automatic_term
    }

    /// Records that the state has been found corrupt. A running attempt may then replace it, for this purpose.
    pub(crate) fn add_evidence(&mut self, purpose: RestorePurpose) {
        let Some(attempt) = &mut self.attempt else { return };
        attempt.has_evidence = true;
        if attempt.token.is_none() {
            attempt.purpose = purpose;
        }
    }

    pub(crate) fn has_evidence(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.has_evidence)
    }

    /// Ends the back-off after failed rebuilds and transfers, because their cause has ended or a new one has begun.
    pub(crate) fn reset_retries(&mut self) {
        self.retry = None;
        self.transfer_retry = None;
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

    /// Records that another member serves as leader, which shows that transfers can succeed.
    pub(crate) fn transfer_succeeded(&mut self) {
        self.transfer_retry = None;
    }

    pub(crate) fn is_running(&self) -> bool {
        self.attempt.is_some()
    }

    pub(crate) fn progressed(&mut self, cx: &Context<'_>) {
        if let Some(attempt) = &mut self.attempt {
            attempt.gives_up_at = cx.now + TIMEOUT;
        }
    }

    pub(crate) fn is_overdue(&self, cx: &Context<'_>) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| cx.now >= attempt.gives_up_at)
    }

    pub(crate) fn published(&mut self, index: u64) {
        if let Some(attempt) = &mut self.attempt {
            attempt.snapshot = Some(index);
        }
    }

    /// The lowest index of a snapshot that completes the rebuild, once one is published.
    pub(crate) fn floor(&self) -> Option<u64> {
        self.attempt.as_ref()?.snapshot
    }

    /// Whether an operator has asked for the running rebuild.
    pub(crate) fn is_requested(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.token.is_some())
    }

    /// Why a restore that begins now is needed.
    pub(super) fn restore_purpose(&self) -> RestorePurpose {
        self.attempt.as_ref().map_or(RestorePurpose::CatchUp, |attempt| attempt.purpose)
    }

    /// Delays the next automatic rebuild, because a corrupt state has just been replaced.
    pub(super) fn pause(&mut self, now: Now) {
        let pause = match self.pause {
            Some((since, last)) if now.since(since) < 2 * PAUSE.max => PAUSE.after(last),
            _ => PAUSE.min,
        };
        self.pause = Some((now, pause));
    }

    /// Records that the state machine has installed the snapshot of this index. Returns whether that ends a rebuild.
    pub(super) fn restored(&mut self, cx: &mut Context<'_>, index: u64) -> bool {
        self.retry = None;
        let ends_rebuild = self.floor().is_some();
        if ends_rebuild {
            self.end(cx, Ok(index));
        }
        ends_rebuild
    }

    pub(crate) fn interrupt(&mut self, cx: &mut Context<'_>, cause: &str) {
        if self.is_running() {
            self.end(cx, Err(RebuildError::Interrupted { cause: cause.to_owned() }));
        }
    }

    pub(crate) fn end(&mut self, cx: &mut Context<'_>, result: Result<u64, RebuildError>) {
        if let Some(token) = self.attempt.take().and_then(|attempt| attempt.token) {
            cx.answer(token, Answer::Rebuilt(result));
        }
    }
}
