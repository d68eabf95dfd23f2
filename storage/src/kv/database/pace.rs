//! Slows writers down while compaction is behind, so that RocksDB never has to stop them.
//!
//! RocksDB stops writes at [`LEVEL_0_FILES_MAX`] until a whole compaction has finished. With a large state that takes
//! minutes, and the state machine would look hung. Short pauses keep it progressing at the rate that the disk sustains.
//!
//! Writes use the option `no_slowdown`, because RocksDB would otherwise block indefinitely on a full disk.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use super::tuning::LEVEL_0_FILES_MAX;

/// Files in level 0 from which writers pause. Compactions merge that many at once, which keeps their total cost low.
pub(crate) const LEVEL_0_FILES_PACED: u64 = LEVEL_0_FILES_MAX as u64 / 2;
/// Bytes that are written between two checks of level 0.
const STEP_BYTES: usize = 1 << 20;
/// The first limit on the write rate, in bytes per second.
const RATE_MAX: f64 = (256 << 20) as f64;
/// Each so many further files halve the rate. Default write buffers then take five minutes to reach the stop.
const FILES_PER_HALVING: f64 = 4.0;
/// Far below the 30 s after which a state machine counts as hung.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Counts the bytes that all groups wrote since the last check.
#[derive(Default)]
pub(super) struct Pace {
    bytes: AtomicUsize,
}

impl Pace {
    /// Adds a write. Returns the bytes to pause for, once they are worth a check.
    pub(super) fn add(&self, bytes: usize) -> Option<usize> {
        (self.bytes.fetch_add(bytes, Relaxed) + bytes >= STEP_BYTES).then(|| self.bytes.swap(0, Relaxed))
    }
}

/// How long to pause for writing `bytes` while level 0 has so many `files`.
pub(crate) fn pause(bytes: usize, files: u64) -> Option<Duration> {
    let excess = files.checked_sub(LEVEL_0_FILES_PACED)?;
    let seconds = bytes as f64 / RATE_MAX * (excess as f64 / FILES_PER_HALVING).exp2();
    Some(Duration::try_from_secs_f64(seconds).map_or(PAUSE_MAX, |pause| pause.min(PAUSE_MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_pauses_delay_the_stop_by_five_minutes() {
        assert_eq!(pause(usize::MAX, LEVEL_0_FILES_PACED - 1), None);
        assert_eq!(pause(usize::MAX, u64::MAX), Some(PAUSE_MAX));
        let steps = (crate::Options::default().write_buffer_bytes / STEP_BYTES) as u32;
        let pauses = (0..LEVEL_0_FILES_MAX as u64).filter_map(|files| pause(STEP_BYTES, files));
        assert!(pauses.clone().all(|pause| pause < Duration::from_secs(1)));
        assert!(pauses.sum::<Duration>() * steps > Duration::from_secs(300));
    }

    #[test]
    fn small_writes_add_up() {
        let pace = Pace::default();
        let checked: Vec<_> = (0..9).filter_map(|_| pace.add(STEP_BYTES / 4)).collect();
        assert_eq!(checked, [STEP_BYTES; 2]);
    }
}
