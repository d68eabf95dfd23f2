//! What one core has used, for tests of budgets and pacing.

use bequest::ProposeError;
use bequest::unstable::replica::{Answer, DiskEffect, Effect, KeeperEffect, MachineEffect, Output, StoreCall};
use bequest_recovery::keeper::{Op, Request};
use bequest_recovery::model::frame_bytes;
use bequest_recovery::store;

use crate::faults::mix::Micros;

/// Totals over all groups of a process.
#[derive(Debug, Default)]
pub struct Meter {
    pub log_memory: u64,
    pub log_memory_peak: u64,
    pub zookeeper_bytes: u64,
    pub transactions: u64,
    /// When each snapshot began.
    pub snapshots: Vec<Micros>,
    /// When each chunk was sent to ZooKeeper.
    pub chunk_writes: Vec<Micros>,
    pub disk_compactions: usize,
    pub store_reads: usize,
    pub refusals: Vec<ProposeError>,
}

impl Meter {
    pub fn record(&mut self, now: Micros, output: &Output) {
        self.log_memory = output.log_memory_used;
        self.log_memory_peak = self.log_memory_peak.max(self.log_memory);
        for effect in &output.effects {
            match effect {
                Effect::Keeper(KeeperEffect::Submit { request, .. }) => {
                    self.zookeeper_bytes += frame_bytes(request, 0) as u64;
                    let Request::Multi(ops) = request else { continue };
                    self.transactions += 1;
                    if ops.iter().any(|op| matches!(op, Op::Create { path, .. } if path.contains("/chunks/"))) {
                        self.chunk_writes.push(now);
                    }
                }
                Effect::Store(StoreCall { request: store::Request::Get(_), .. }) => self.store_reads += 1,
                Effect::Machine(_, MachineEffect::SnapshotTake { .. }) => self.snapshots.push(now),
                Effect::Disk(DiskEffect::Persist(_, persist)) => {
                    self.disk_compactions += usize::from(persist.compact.is_some());
                }
                Effect::Answer(_, Answer::ProposalFailed(error)) => self.refusals.push(error.clone()),
                _ => {}
            }
        }
    }
}
