//! Waits for a condition, and reports the last observation on a timeout.

use std::fmt::{Debug, Display};
use std::time::{Duration, Instant};

/// How long a test waits for anything. Far more than a busy machine needs.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until `observe` succeeds. Panics with its last error after [`TIMEOUT`].
pub(crate) async fn eventually<T, E: Display>(what: &str, observe: impl AsyncFnMut() -> Result<T, E>) -> T {
    eventually_within(TIMEOUT, what, observe).await
}

/// [`eventually`] with another timeout, which also ends an observation that hangs.
pub(crate) async fn eventually_within<T, E: Display>(
    timeout: Duration,
    what: &str,
    mut observe: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let (deadline, mut last) = (Instant::now() + timeout, "none".to_owned());
    while Instant::now() < deadline {
        match tokio::time::timeout_at(deadline.into(), observe()).await {
            Ok(Ok(value)) => return value,
            Ok(Err(observation)) => last = observation.to_string(),
            Err(_) => break,
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("timed out after {timeout:?} waiting for {what}; last observation: {last}");
}

/// Turns a value and a condition on it into an observation for [`eventually`].
pub(crate) fn require<T: Debug>(value: T, condition: impl FnOnce(&T) -> bool) -> Result<T, String> {
    if condition(&value) { Ok(value) } else { Err(format!("{value:?}")) }
}
