//! Logs the progress of a restore from a snapshot store.

use std::time::{Duration, Instant};

use crate::replica::status::{RestorePhase, RestoreProgress, StoreStatus};

const INTERVAL: Duration = Duration::from_secs(5);

/// Decides when a group's restore is due for a line in the log.
#[derive(Debug, Default)]
pub(super) struct RestoreLog(Option<Running>);

#[derive(Clone, Copy, Debug)]
struct Running {
    began: Instant,
    logged_at: Instant,
    logged_bytes: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Line {
    Began { total_bytes: u64 },
    Progress { progress: RestoreProgress, mib_per_second: u64 },
    Waiting { progress: RestoreProgress, cause: String },
    Installing { elapsed: Duration },
    Ended { took: Duration },
}

impl RestoreLog {
    /// Returns the line that is due, if any.
    pub(super) fn observe(&mut self, now: Instant, store: &StoreStatus) -> Option<Line> {
        let Some(progress) = store.restore else {
            return self.0.take().map(|running| Line::Ended { took: now - running.began });
        };
        let latest = Running { began: now, logged_at: now, logged_bytes: progress.done_bytes };
        let Some(previous) = self.0 else {
            self.0 = Some(latest);
            return Some(Line::Began { total_bytes: progress.total_bytes });
        };
        let elapsed = now - previous.logged_at;
        if elapsed < INTERVAL {
            return None;
        }
        self.0 = Some(Running { began: previous.began, ..latest });
        if progress.phase == RestorePhase::Installing {
            return Some(Line::Installing { elapsed: now - previous.began });
        }
        // A restore starts again from zero if it falls back to an older snapshot.
        let mib = progress.done_bytes.saturating_sub(previous.logged_bytes) as f64 / f64::from(1 << 20);
        // A store that refuses only writes does not delay a restore.
        let is_stuck = progress.done_bytes == previous.logged_bytes;
        Some(match &store.problem {
            Some(cause) if is_stuck => Line::Waiting { progress, cause: cause.clone() },
            _ => Line::Progress { progress, mib_per_second: (mib / elapsed.as_secs_f64()).round() as u64 },
        })
    }
}

impl Line {
    pub(super) fn log(self, group: &str, store: &str) {
        match self {
            Self::Began { total_bytes } => tracing::info!(group, store, total_bytes, "restore began"),
            Self::Progress { progress, mib_per_second } => {
                let RestoreProgress { done_bytes, total_bytes, phase } = progress;
                let percent = progress.percent();
                tracing::info!(
                    group,
                    phase = phase.as_str(),
                    percent,
                    done_bytes,
                    total_bytes,
                    mib_per_second,
                    "restoring"
                );
            }
            Self::Waiting { progress, cause } => {
                tracing::warn!(group, store, percent = progress.percent(), cause, "restore is waiting for the store");
            }
            Self::Installing { elapsed } => {
                let phase = RestorePhase::Installing.as_str();
                let elapsed = format!("{elapsed:.0?}");
                tracing::info!(group, phase, %elapsed, "restoring: the state machine is verifying and installing the snapshot");
            }
            Self::Ended { took } => tracing::info!(group, took = format_args!("{took:.1?}"), "restore ended"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_is_logged_at_its_start_every_five_seconds_and_at_its_end() {
        let mut log = RestoreLog::default();
        let start = Instant::now();
        let progress = |mib: u64| RestoreProgress { done_bytes: mib << 20, total_bytes: 1 << 30, ..Default::default() };
        for (seconds, mib, problem, expected) in [
            (0, None, None, None),
            (1, Some(0), None, Some(Line::Began { total_bytes: 1 << 30 })),
            (5, Some(400), None, None),
            (6, Some(500), None, Some(Line::Progress { progress: progress(500), mib_per_second: 100 })),
            (7, Some(500), Some("refused"), None),
            (11, Some(500), Some("refused"), Some(Line::Waiting { progress: progress(500), cause: "refused".into() })),
            (16, Some(8), Some("read-only"), Some(Line::Progress { progress: progress(8), mib_per_second: 0 })),
            (17, None, None, Some(Line::Ended { took: Duration::from_secs(16) })),
            (30, None, Some("refused"), None),
        ] {
            let store =
                StoreStatus { restore: mib.map(progress), problem: problem.map(Into::into), ..Default::default() };
            assert_eq!(log.observe(start + Duration::from_secs(seconds), &store), expected, "at {seconds} s");
        }
    }

    #[test]
    fn an_installation_is_named_and_has_no_rate_and_does_not_wait_for_the_store() {
        let mut log = RestoreLog::default();
        let start = Instant::now();
        let progress = RestoreProgress { done_bytes: 9, total_bytes: 9, phase: RestorePhase::Installing };
        let store = StoreStatus { restore: Some(progress), problem: Some("refused".into()), ..Default::default() };
        log.observe(start, &store);
        for elapsed in [INTERVAL, 2 * INTERVAL] {
            assert_eq!(log.observe(start + elapsed, &store), Some(Line::Installing { elapsed }));
        }
    }
}
