//! The released calls that [`Options`] has superseded.

use std::time::Duration;

use super::Core;
use crate::replica::event::Config;
use crate::replica::Options;

#[doc(hidden)]
impl Core {
    /// Superseded by [`Self::with_options`].
    pub fn new(config: Config) -> Self {
        Self::with_options(config, &Options::default())
    }

    /// Superseded by [`Options::fast_timeout`].
    pub fn set_fast_timeout(&mut self, timeout: Option<Duration>) {
        self.env.facts.fast.set_base(timeout);
    }

    /// Superseded by [`Options::early_snapshot_interval`].
    pub fn enable_early_snapshots(&mut self, floor_bytes: u64, interval: Duration) {
        let (early_snapshot_floor_bytes, early_snapshot_interval) = (floor_bytes, Some(interval));
        self.env.enable(&Options { early_snapshot_floor_bytes, early_snapshot_interval, ..Options::default() });
    }

    /// Superseded by [`Options::log_memory`].
    pub fn set_log_memory(&mut self, bytes: u64) {
        self.env.enable(&Options { log_memory: Some(bytes), ..Options::default() });
    }

    /// Superseded by [`Options::entry_bytes_max`].
    pub fn set_entry_bytes_max(&mut self, bytes: usize) {
        self.env.enable(&Options { entry_bytes_max: Some(bytes), ..Options::default() });
    }

    /// Superseded by [`Options::has_store_client`].
    pub fn enable_store(&mut self) {
        self.env.enable(&Options { has_store_client: true, ..Options::default() });
    }

    /// Superseded by [`Options::pack_bytes`].
    pub fn set_pack_bytes(&mut self, bytes: u64) {
        self.env.enable(&Options { pack_bytes: Some(bytes), ..Options::default() });
    }
}
