//! Reconnection rules shared by peer links and lifelines.

use std::time::Duration;

// A killed process closes its sockets one by one, within milliseconds, and the one it listens on late: a connection waits
// there until then, and is reset. Whoever is reset right after a link's end tries again without a pause: every millisecond is one
// without a leader. The next attempt, or the one after it, is refused.
pub(super) const HURRIED_MAX: u32 = 4;
// A link that held this long was a good one: when it ends the next attempt is made at once.
pub(super) const GOOD_LINK_MIN: Duration = Duration::from_secs(1);
pub(super) const CONNECT_LIMIT: Duration = Duration::from_secs(1);

pub(super) fn was_reset(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), ConnectionReset | ConnectionAborted | BrokenPipe | UnexpectedEof)
}
