//! Waits for servers to reach a state.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// How long a system may take to have a leader and followers. Generous, for large logs on busy hosts.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(10);

/// Calls `probe` until it returns a value or an error.
pub(crate) async fn poll<T>(
    what: &str,
    timeout: Duration,
    mut probe: impl AsyncFnMut() -> Result<Option<T>>,
) -> Result<T> {
    let began = Instant::now();
    loop {
        if let Some(value) = probe().await? {
            return Ok(value);
        }
        ensure!(began.elapsed() < timeout, "timed out after {timeout:?} waiting for {what}");
        tokio::time::sleep(POLL).await;
    }
}
