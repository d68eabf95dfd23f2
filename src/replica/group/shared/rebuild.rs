//! The progress of a rebuild, which replaces this replica's state with a snapshot that another node takes for it.
//!
//! 1. A leader transfers its leadership.
//! 2. The replica stops following, and asks the leader for a snapshot (`group/rebuilding.rs`).
//! 3. The leader publishes one beyond the end of its log at that time (`group/leader/snapshot_requests.rs`).
//! 4. The replica catches up like a follower that has fallen behind, but only from that snapshot or a later one.
//!
//! The old state stays whole until the snapshot is installed, so the rebuild can give up at any earlier point. It does
//! so rather than keep the group without a leader (I8).

use std::time::Duration;

use crate::error::RebuildError;
use crate::replica::context::Context;
use crate::replica::event::{Now, Token};

/// How long a rebuild waits for a leader or a snapshot store that does not work.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct Attempt {
    token: Token,
    /// The index of the fresh snapshot, once it is published.
    snapshot: Option<u64>,
    gives_up_at: Now,
}

#[derive(Debug, Default)]
pub(crate) struct Rebuild(Option<Attempt>);

impl Rebuild {
    pub(crate) fn begin(&mut self, cx: &Context<'_>, token: Token) {
        self.0 = Some(Attempt { token, snapshot: None, gives_up_at: cx.now + PATIENCE });
    }

    pub(crate) fn is_running(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn progressed(&mut self, cx: &Context<'_>) {
        self.0.iter_mut().for_each(|attempt| attempt.gives_up_at = cx.now + PATIENCE);
    }

    pub(crate) fn is_overdue(&self, cx: &Context<'_>) -> bool {
        self.0.as_ref().is_some_and(|attempt| cx.now >= attempt.gives_up_at)
    }

    pub(crate) fn published(&mut self, index: u64) {
        self.0.iter_mut().for_each(|attempt| attempt.snapshot = Some(index));
    }

    /// The lowest index of a snapshot that completes the rebuild, once one is published.
    pub(crate) fn floor(&self) -> Option<u64> {
        self.0.as_ref()?.snapshot
    }

    /// The state machine has installed the snapshot of this index.
    pub(crate) fn restored(&mut self, cx: &mut Context<'_>, index: u64) {
        if self.floor().is_some() {
            self.end(cx, Ok(index));
        }
    }

    pub(crate) fn interrupt(&mut self, cx: &mut Context<'_>, cause: &str) {
        if self.is_running() {
            self.end(cx, Err(RebuildError::Interrupted { cause: cause.to_owned() }));
        }
    }

    pub(crate) fn end(&mut self, cx: &mut Context<'_>, result: Result<u64, RebuildError>) {
        if let Some(attempt) = self.0.take() {
            cx.rebuild_ended(attempt.token, result);
        }
    }
}
