//! Reconnection rules shared by peer links and lifelines.

use std::time::Duration;

// Immediate retries after a reset. A killed process closes its listener last, so a connection may be queued and then
// reset. Retrying at once reaches the refusal that starts a failover.
pub(super) const FAST_RETRIES_MAX: u32 = 4;
// A link that lasted this long is redialled without back-off.
pub(super) const GOOD_LINK_MIN: Duration = Duration::from_secs(1);
pub(super) const CONNECT_LIMIT: Duration = Duration::from_secs(1);

pub(super) fn was_reset(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), ConnectionReset | ConnectionAborted | BrokenPipe | UnexpectedEof)
}
