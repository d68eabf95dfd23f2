//! Limits how often a lasting problem is logged.

use std::time::Duration;

use tokio::time::Instant;

const CHANGED_INTERVAL: Duration = Duration::from_secs(5);
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The last description of one problem, and when it was logged.
#[derive(Default)]
pub(super) struct LogLimit(Option<(String, Instant)>);

impl LogLimit {
    /// Returns whether to log `text` now.
    pub(super) fn admits(&mut self, text: &str, now: Instant) -> bool {
        let interval = |logged| if logged == text { REPEAT_INTERVAL } else { CHANGED_INTERVAL };
        let is_due = self.0.as_ref().is_none_or(|(logged, at)| now >= *at + interval(logged));
        if is_due {
            self.0 = Some((text.to_owned(), now));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_text_waits_five_seconds_and_a_repeated_one_a_minute() {
        let mut limit = LogLimit::default();
        let start = Instant::now();
        let text = |second| if second == 0 { "unknown name" } else { "no response" };
        let logged = (0..130).filter(|&second| limit.admits(text(second), start + Duration::from_secs(second)));
        assert_eq!(logged.collect::<Vec<_>>(), [0, 5, 65, 125]);
    }
}
