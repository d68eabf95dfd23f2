//! Bounds the payloads that joins have loaded from the local log, and that state machines have yet to apply.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, watch};

use crate::driver::monitor::health::Observations;
use crate::driver::runtime;
use crate::replica::LocalGroup;
use crate::replica::status::Status;

/// Bytes per semaphore permit.
const UNIT_BYTES: u64 = 1024;
/// How long one group can hold up later joins. Its state machine may hang, or it may be unable to catch up.
const HOLD_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct JoinBudget {
    /// A log's size is known only once it is loaded, so one join at a time loads and then waits for room.
    loading: Mutex<()>,
    units: Arc<Semaphore>,
    units_max: u32,
}

/// The room that one group's loaded payloads take. Dropping it frees the room.
#[derive(Debug)]
pub(super) struct Loaded {
    permit: OwnedSemaphorePermit,
    /// The last loaded index that is committed. The rest of the log is applied only when a leader commits it.
    commit: u64,
}

impl JoinBudget {
    /// Joins get half of the node's budget for log entries.
    pub(super) fn new(log_memory: u64) -> Self {
        let units_max = u32::try_from(log_memory / 2 / UNIT_BYTES).unwrap_or(u32::MAX);
        Self { loading: Mutex::new(()), units: Arc::new(Semaphore::new(units_max as usize)), units_max }
    }

    /// Runs `load`, and waits until its result fits. A log that exceeds the budget waits until it is alone.
    pub(super) async fn load<E>(
        &self,
        load: impl Future<Output = Result<Option<Box<LocalGroup>>, E>>,
    ) -> Result<(Option<Box<LocalGroup>>, Option<Loaded>), E> {
        let _loading = self.loading.lock().await;
        let Some(local) = load.await? else { return Ok((None, None)) };
        let units = (local.entries.resident_bytes() / UNIT_BYTES).min(self.units_max.into()) as u32;
        let permit = self.units.clone().acquire_many_owned(units).await;
        let commit = local.commit.min(local.entries.last().index);
        let loaded = match permit {
            Ok(permit) if units > 0 => Some(Loaded { permit, commit }),
            _ => None,
        };
        Ok((Some(local), loaded))
    }
}

impl Loaded {
    /// Frees the room when the group has applied what was loaded. That may be after the join has returned.
    pub(super) fn release_when_applied(self, mut status: watch::Receiver<Observations>) {
        let Self { permit, commit } = self;
        runtime::spawn(async move {
            let is_done = |Status { applied_index, stopped, .. }| applied_index >= commit || stopped.is_some();
            let applied = async { drop(status.wait_for(|seen| is_done(seen.status())).await) };
            drop(runtime::timeout(HOLD_MAX, applied).await);
            drop(permit);
        });
    }
}
