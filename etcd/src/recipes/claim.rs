//! The exclusive right to a role or a task.

use std::fmt;
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use super::clock::BootTime;
use super::session::{RELEASE_TIMEOUT, Session};

/// Why the work under a [`Claim`] must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopReason {
    /// The task is being moved, changed or removed, or its worker is leaving. Nobody else starts before the release.
    Requested,
    /// The lease was not renewed in time. Stop before [`Claim::valid_until`].
    Lapsing,
    /// The lease or the key is gone, or cannot be watched. Another holder may already have started.
    Lost,
}

impl fmt::Display for StopReason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Requested => "release requested",
            Self::Lapsing => "lease not renewed in time",
            Self::Lost => "lease or key lost",
        })
    }
}

/// The exclusive right to a role or a task. Dropping it releases that right, so stop the work first.
///
/// A paused process cannot notice that its lease has expired. Where that matters, send the [token](Self::token) with
/// every write, and let the resource refuse tokens below the highest that it has seen.
#[derive(Debug)]
pub struct Claim {
    token: i64,
    session: Session,
    signal: watch::Receiver<Option<StopReason>>,
    released: oneshot::Receiver<()>,
}

/// Tells a claim to stop, and learns from `closed` that it was dropped. Dropping all clones requests a stop.
pub(super) type Signal = watch::Sender<Option<StopReason>>;

impl Claim {
    /// Returns the claim, and a sender to drop when the release is complete.
    pub(super) fn new(token: i64, session: Session, signal: &Signal) -> (Self, oneshot::Sender<()>) {
        let (releasing, released) = oneshot::channel();
        (Self { token, session, signal: signal.subscribe(), released }, releasing)
    }

    /// Returns the fencing token, which is higher than that of every earlier claim to the same role or task.
    pub fn token(&self) -> i64 {
        self.token
    }

    /// Returns a time before which the lease cannot expire: nine tenths of the TTL after the last successful renewal was
    /// first sent. It is [`BootTime::ZERO`] if the claim is [lost](StopReason::Lost).
    pub fn valid_until(&self) -> BootTime {
        self.session.valid_until().filter(|_| *self.signal.borrow() != Some(StopReason::Lost)).unwrap_or(BootTime::ZERO)
    }

    /// Waits until [`valid_until`](Self::valid_until) differs from `known`, and returns it.
    pub async fn valid_until_changed(&self, known: BootTime) -> BootTime {
        let mut signal = self.signal.clone();
        loop {
            signal.mark_unchanged();
            let renewed = self.session.valid_until();
            let current = self.valid_until();
            if current != known {
                return current;
            }
            tokio::select! {
                () = self.session.wait_for(|until| until != renewed) => {}
                Ok(()) = signal.changed() => {}
            }
        }
    }

    /// Waits until the work must stop. That is `notice` before [`valid_until`](Self::valid_until) at the latest.
    ///
    /// `notice` is the time that the work needs to stop. Keep it below half of the TTL.
    pub async fn stopping(&self, notice: Duration) -> StopReason {
        let mut signal = self.signal.clone();
        loop {
            let until = self.valid_until();
            if let Some(reason) = self.stop_reason(notice) {
                return reason;
            }
            tokio::select! {
                () = (until - notice).reached() => {}
                _ = self.valid_until_changed(until) => {}
                _ = signal.changed() => {}
            }
        }
    }

    /// Returns what [`stopping`](Self::stopping) would return now, without waiting.
    pub fn stop_reason(&self, notice: Duration) -> Option<StopReason> {
        let until = self.valid_until();
        if until == BootTime::ZERO {
            Some(StopReason::Lost)
        } else if until.remaining() <= notice {
            Some(StopReason::Lapsing)
        } else {
            self.signal.has_changed().map_or(Some(StopReason::Requested), |_| *self.signal.borrow())
        }
    }

    /// Releases the claim, and waits up to 5 s until the group knows. The release continues in the background after that.
    pub async fn release(self) {
        let Self { session, signal, released, .. } = self;
        drop((session, signal));
        let _ = tokio::time::timeout(RELEASE_TIMEOUT, released).await;
    }
}
