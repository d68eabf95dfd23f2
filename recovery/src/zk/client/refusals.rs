//! Logs requests that ZooKeeper keeps refusing, with the likely cause and its remedy.
//!
//! Most callers retry silently. Every answer passes through here, so no kind of request is left out.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::log_limit::LogLimit;
use super::request::{Answer, FailureKind};
use crate::zk::keeper::{Op, Outcome, Reason, Request};

/// A ZooKeeper election can cost two attempts.
const ATTEMPTS_MIN: u32 = 3;
/// Requests that fail within this time count as one attempt.
const ATTEMPT: Duration = Duration::from_millis(250);
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// Returns the likely cause of a failure and its remedy, or `None` for the answers that the protocol expects.
fn advice(cause: FailureKind, operation: &str) -> Option<&'static str> {
    Some(match cause {
        FailureKind::Refused(Reason::QuotaExceeded) => "a hard quota is exhausted; raise or remove it",
        FailureKind::Refused(Reason::NoAuth) => {
            "the ACL of the znode or its parent denies access; correct it, and give every node and command the \
                 same credentials or Kerberos identity"
        }
        FailureKind::Refused(Reason::InvalidAcl) => {
            "the session has no identity for the ACL; check the credentials and the servers' authProvider"
        }
        FailureKind::Refused(Reason::NotReadOnly) => "the server is read-only; restore its quorum",
        FailureKind::Refused(Reason::NotEmpty) => "the znode has children; delete those of other applications",
        FailureKind::Refused(Reason::NoChildrenForEphemerals) => "the parent is ephemeral; use a persistent path",
        FailureKind::Refused(Reason::BadArguments) => "the path or size is invalid; check the path in the address",
        FailureKind::Refused(Reason::NoNode) if operation == "create" => "the parent is missing; run `bequest doctor`",
        FailureKind::Refused(Reason::NoNode | Reason::NodeExists | Reason::BadVersion) => return None,
        FailureKind::Throttled => "the server is throttling; reduce its load, or raise its throttled_op_wait_time",
        FailureKind::Unsupported => "the server cannot process it; check its log, and use ZooKeeper 3.6 or later",
        FailureKind::Fault(fault) => fault.text(),
        FailureKind::ConnectionLost => {
            "the connection ends before the answer; check the servers' jute.maxbuffer, largeRequestMaxBytes and \
                 request throttling, then the network and the session timeout"
        }
    })
}

/// Recent failures with one cause.
#[derive(Default)]
struct Streak {
    attempts: u32,
    /// The time, path and size of the last attempt.
    at: Option<Instant>,
    path: String,
    bytes: usize,
    log: LogLimit,
}

impl Streak {
    /// Counts a failure, and returns whether to log it.
    fn failed(&mut self, cause: FailureKind, path: &str, bytes: usize, now: Instant) -> bool {
        if self.at.is_some_and(|at| now < at + ATTEMPT) {
            return false;
        }
        // Ordinary races cause these two, but not repeatedly on one znode.
        let is_race = matches!(cause, FailureKind::Refused(Reason::NoNode | Reason::NotEmpty)) && path != self.path;
        let continues = !is_race && self.at.is_some_and(|at| now < at + FORGET_AFTER);
        self.attempts = if continues { self.attempts.saturating_add(1) } else { 1 };
        self.at = Some(now);
        self.path = path.to_owned();
        self.bytes = bytes;
        self.attempts >= ATTEMPTS_MIN && self.log.admits("", now)
    }
}

/// The failures of all sessions of one client. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Refusals(Arc<Mutex<BTreeMap<FailureKind, Streak>>>);

impl Refusals {
    /// Records the answer to a request below `root`. `bytes` is the size of a transaction, and zero for a read.
    pub(super) fn observe(&self, answer: &Answer, bytes: usize, server: &str, root: &str) {
        let mut streaks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(lost) = streaks.get_mut(&FailureKind::ConnectionLost) {
            // A smaller request also succeeds under a size limit.
            if bytes >= lost.bytes && !matches!(answer.outcome, Outcome::Unknown(_)) {
                lost.attempts = 0;
            }
        }
        let Some((cause, index)) = failure(answer) else { return };
        let (operation, path) = subject(answer, index);
        let Some(advice) = advice(cause, operation) else { return };
        let streak = streaks.entry(cause).or_default();
        if streak.failed(cause, path, bytes, Instant::now()) {
            let root = root.trim_end_matches('/');
            let attempts = streak.attempts;
            tracing::warn!(
                "ZooKeeper keeps refusing a request: operation={operation} path={root}{path:.256} bytes={bytes} \
                 server={server} attempts={attempts}: {advice}"
            );
        }
    }
}

/// Returns the cause of a failure, and the position of the operation that was refused or else of the largest one.
/// Returns `None` if there is no failure to log.
fn failure(answer: &Answer) -> Option<(FailureKind, usize)> {
    let refused = |(index, outcome): (usize, &Outcome)| match outcome {
        Outcome::Refused(refusal) => Some((FailureKind::Refused(refusal.reason), index + refusal.op)),
        _ => None,
    };
    let Some(cause) = answer.failure else {
        return answer.each.iter().enumerate().chain([(0, &answer.outcome)]).find_map(refused);
    };
    Some((cause, (0..answer.ops.len()).max_by_key(|index| answer.ops[*index].bytes()).unwrap_or(0)))
}

fn subject(answer: &Answer, index: usize) -> (&'static str, &str) {
    match (answer.ops.get(index), answer.reads.get(index)) {
        (Some(Op::Check { path, .. }), _) => ("check", path),
        (Some(Op::Create { path, .. }), _) => ("create", path),
        (Some(Op::Set { path, .. } | Op::Overwrite { path, .. }), _) => ("set", path),
        (Some(Op::Delete { path, .. }), _) => ("delete", path),
        (None, Some(Request::Get { path, .. } | Request::Exists { path, .. })) => ("read", path),
        (None, Some(Request::Children { path, .. })) => ("list", path),
        (None, Some(Request::Multi(_)) | None) => ("multi", "/"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times, in milliseconds, at which failures on distinct znodes are logged.
    fn logged(cause: FailureKind, times: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let mut streak = Streak::default();
        let start = Instant::now();
        let fail = |time: &u64| streak.failed(cause, &format!("/{time}"), 0, start + Duration::from_millis(*time));
        times.into_iter().filter(fail).collect()
    }

    #[test]
    fn only_lasting_refusals_are_logged_and_once_a_minute() {
        assert_eq!(logged(FailureKind::Throttled, (0..130_000).step_by(10)), [500, 60_500, 120_500]);
        assert!(logged(FailureKind::ConnectionLost, 0..128).is_empty(), "one broken connection");
        assert!(logged(FailureKind::Throttled, [0, 700_000, 1_400_000]).is_empty(), "unrelated failures");
        assert!(logged(FailureKind::Refused(Reason::NotEmpty), (0..9_000).step_by(500)).is_empty(), "races");
    }
}
