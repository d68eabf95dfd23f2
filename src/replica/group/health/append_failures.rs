//! Consecutive failures to write the WAL: their cause, and how long to back off.
//!
//! The record outlives a leadership, because a leader resigns when ZooKeeper refuses an append and then campaigns
//! again. Only progress clears it. It affects timing and the status, never safety.

use std::time::Duration;

use bequest_recovery::backoff::Backoff;
use bequest_recovery::keeper::Reason;

use crate::replica::Now;

/// Unanswered attempts in a row that count as a persistent failure. A ZooKeeper election can cost two.
const UNANSWERED_MIN: u32 = 3;
const RETRY: Backoff = Backoff::new(Duration::from_millis(4), Duration::from_secs(2));
const CAMPAIGN: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(4));

/// The failures since the WAL last made progress.
#[derive(Debug, Default)]
pub(crate) struct AppendFailures {
    unanswered: u32,
    /// Whether the current attempt is counted. All appends in flight fail together, as one attempt.
    counted: bool,
    refusals: u32,
    failed_at: Now,
    cause: Option<String>,
}

impl AppendFailures {
    /// Records an append with an unknown outcome, and returns when to retry.
    ///
    /// ZooKeeper closes the connection without an error when a request is too large, and so does the client when a
    /// request is too slow for the session timeout. The report therefore gives the size and the granted timeout.
    pub(crate) fn unanswered(&mut self, now: Now, cause: &str, bytes: usize, session_timeout: Duration) -> Now {
        self.failed_at = now;
        if !self.counted {
            self.counted = true;
            self.unanswered = self.unanswered.saturating_add(1);
            if self.unanswered >= UNANSWERED_MIN {
                self.cause = Some(format!(
                    "appends to zookeeper keep failing: {cause}: bytes={bytes} \
                     granted_session_timeout={session_timeout:?}; check the network and the servers' jute.maxbuffer, \
                     largeRequestMaxBytes and maxSessionTimeout"
                ));
            }
        }
        now + RETRY.delay(self.unanswered - 1)
    }

    /// Records the start of another attempt.
    pub(crate) fn retrying(&mut self) {
        self.counted = false;
    }

    /// Records that ZooKeeper refused the append or seal that `what` describes, for a reason other than the fence.
    pub(crate) fn refused(&mut self, now: Now, what: &str, reason: Reason) {
        let remedy = match reason {
            Reason::QuotaExceeded => "; raise or remove the hard quota",
            Reason::NoAuth | Reason::InvalidAcl => "; access denied by zookeeper; check the ACL and the credentials",
            Reason::NotReadOnly => "; the server is read-only, restore its quorum",
            _ => "",
        };
        self.failed_at = now;
        self.refusals = self.refusals.saturating_add(1);
        self.cause = Some(format!("{what}{remedy}"));
    }

    /// Returns whether the next campaign must wait. A single refusal causes no delay.
    pub(crate) fn delays_campaign(&self, now: Now) -> bool {
        self.refusals.checked_sub(2).is_some_and(|repeats| now < self.failed_at + CAMPAIGN.delay(repeats))
    }

    /// Returns the time of the latest failure, if there is one.
    pub(crate) fn failed_at(&self) -> Option<Now> {
        (self.unanswered > 0 || self.refusals > 0).then_some(self.failed_at)
    }

    /// Returns the text for the status, if the failure is definite or persistent.
    pub(crate) fn cause(&self) -> Option<&str> {
        self.cause.as_deref()
    }

    /// Records progress: an append was acknowledged, or another leader is serving.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}
