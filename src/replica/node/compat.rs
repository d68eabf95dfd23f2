//! The released calls that [`Options`], [`Core::handle`] and its [`Output`] have superseded.

use std::time::Duration;

use bequest_recovery::record::Limits;

use super::Core;
use crate::replica::event::{Config, Effects, Event, GroupNumber, Now};
use crate::replica::input::{Input, StoreCall};
use crate::replica::output::{MemberLink, Output};
use crate::replica::status::{FailoverCause, ReasonCode, StoreStatus};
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
        let early_snapshot_floor_bytes = floor_bytes;
        let early_snapshot_interval = Some(interval);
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

    /// Superseded by [`Self::handle`].
    pub fn step(&mut self, now: Now, events: impl IntoIterator<Item = Event>) -> Effects {
        self.step_inputs(now, events.into_iter().map(Input::Event))
    }

    /// Superseded by [`Self::handle`].
    pub fn step_inputs(&mut self, now: Now, inputs: impl IntoIterator<Item = Input>) -> Effects {
        let Output { effects, store_calls, wake_at, .. } = self.handle(now, inputs);
        self.env.calls.store.requeue(store_calls);
        Effects { list: effects, wake_at }
    }

    /// Superseded by [`Output::store_calls`].
    pub fn take_store_calls(&mut self) -> Vec<StoreCall> {
        self.env.calls.store.take_unsent()
    }

    /// Superseded by [`Output::log_memory_used`].
    pub fn log_memory_used(&self) -> u64 {
        self.env.calls.memory.total()
    }

    /// Superseded by [`Output::groups`].
    pub fn store_status(&self, group: GroupNumber) -> Option<StoreStatus> {
        self.details(group, false)?.store
    }

    /// Superseded by [`Output::groups`].
    pub fn reason_code(&self, group: GroupNumber) -> Option<ReasonCode> {
        self.details(group, false)?.reason_code
    }

    /// Superseded by [`Output::groups`].
    pub fn failover_cause(&self, group: GroupNumber) -> Option<FailoverCause> {
        self.details(group, false)?.failover_cause
    }

    /// Superseded by [`Output::groups`].
    pub fn members(&self, group: GroupNumber) -> Vec<MemberLink> {
        self.details(group, true).and_then(|details| details.members).unwrap_or_default()
    }

    /// Superseded by [`Output::groups`].
    pub fn level(&self, group: GroupNumber) -> Option<u32> {
        let (level, _) = self.details(group, false)?.level_and_limits?;
        Some(level)
    }

    /// Superseded by [`Output::groups`].
    pub fn limits(&self, group: GroupNumber) -> Option<Limits> {
        let (_, limits) = self.details(group, false)?.level_and_limits?;
        Some(limits)
    }
}
