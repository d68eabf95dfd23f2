//! Waits for a condition, and reports the last observation on a timeout.

use std::fmt::Debug;
use std::time::Duration;

/// How long a test waits for anything. Far more than a busy machine needs.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Polls `observe` until its value satisfies `condition`, and returns that value.
pub(crate) async fn eventually<T: Debug>(
    what: &str,
    observe: impl AsyncFn() -> T,
    condition: impl Fn(&T) -> bool,
) -> T {
    let mut last = None;
    let poll = async {
        while !condition(last.insert(observe().await)) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let result = tokio::time::timeout(TIMEOUT, poll).await;
    assert!(result.is_ok(), "timed out waiting for {what}; last observation: {last:?}");
    last.expect("an observation")
}
