//! Logs a node's snapshots, full stores and step-downs, at a rate that does not grow with the number of its groups.

use std::collections::HashMap;
use std::time::Duration;

use crate::replica::Now;
use crate::replica::notice::Notice;

const WINDOW: Duration = Duration::from_secs(60);
const LINES_PER_WINDOW: u64 = 10;
const ROOM: &str = "give the store more space";

/// Each message and cause has its own limit, so that a frequent one cannot hide a rare one.
#[derive(Debug, Default)]
pub(crate) struct NoticeLog(HashMap<(&'static str, &'static str), Window>);

#[derive(Debug, Default)]
struct Window {
    ends_at: Now,
    count: u64,
}

impl NoticeLog {
    pub(crate) fn log(&mut self, now: Now, group: &str, notice: Notice) {
        macro_rules! log {
            ($message:literal, $cause:expr, $($fields:tt)*) => {
                match self.0.entry(($message, $cause)).or_default().admit(now) {
                    Some(0) => tracing::info!(group, cause = %$cause, $($fields)*, $message),
                    Some(suppressed) => tracing::info!(group, cause = %$cause, $($fields)*, suppressed, $message),
                    None => tracing::debug!(group, cause = %$cause, $($fields)*, $message),
                }
            };
        }
        match notice {
            Notice::Snapshot { cause, index, bytes, took } => {
                log!("snapshot published", cause.label(), index, bytes, took = format_args!("{took:.1?}"));
            }
            Notice::StoreFull(relief) => log!("making room in a full snapshot store", relief.label(), remedy = ROOM),
            Notice::StepDown { cause, term } => log!("leader stepped down", cause.label(), term),
        }
    }
}

impl Window {
    /// Counts a line. If it is within the limit, returns how many were suppressed directly before it.
    fn admit(&mut self, now: Now) -> Option<u64> {
        let suppressed = self.count.saturating_sub(LINES_PER_WINDOW);
        if now >= self.ends_at {
            *self = Self { ends_at: now + WINDOW, count: 0 };
        }
        self.count += 1;
        (self.count <= LINES_PER_WINDOW).then_some(suppressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thousand_notices_give_ten_lines_and_the_next_line_counts_the_rest() {
        let mut window = Window::default();
        assert_eq!((0..1000).filter_map(|at| window.admit(Now(WINDOW / 1000 * at))).collect::<Vec<_>>(), [0; 10]);
        assert_eq!([Now(WINDOW); 2].map(|now| window.admit(now)), [Some(990), Some(0)]);
    }
}
