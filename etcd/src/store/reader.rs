//! Reads from other threads.

use std::cell::Cell;
use std::time::Duration;

use tokio::sync::watch;
use tonic::Code;

use super::allowance::{Allowance, Fit, Reserve};
use super::check;
use super::error::{Failure, Fault, StoreError};
use super::events::{self, Events, Feed, Interest};
use super::limits::ANSWER_BYTES_MAX;
use super::plan::{Operation, Plan};
use super::published::Published;
use super::range;
use super::rows::header;
use super::snapshot::Snapshot;
use super::view::{Budget, View};
use crate::proto::response_op::Response;
use crate::proto::{AlarmResponse, AlarmType, HashKvResponse, HashResponse, LeaseLeasesResponse, LeaseStatus};
use crate::proto::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use crate::proto::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};

/// The most that group time is assumed to have advanced since it last changed. Beyond that it has paused.
const TIME_LAG_MAX: Duration = Duration::from_secs(1);

/// Rows that are deleted in a few milliseconds.
const DELETED_STEP: usize = 16_384;

/// Reads this replica's last commit. Calls may block on the disk, but do not hold up commands.
///
/// Reads are serializable; a linearizable one needs a barrier first. Every fallible method returns
/// [`StoreError::Stopped`] once the [`Store`](super::Store) has been dropped or has failed.
#[derive(Clone)]
pub struct Reader {
    pub(super) published: Published,
    pub(super) revisions: watch::Receiver<i64>,
}

impl Reader {
    /// Returns the current revision.
    pub fn revision(&self) -> i64 {
        self.published.head(|head| head.meta.revision)
    }

    /// Returns the oldest revision that can be read or watched, or -1 if nothing was ever compacted.
    pub fn compacted(&self) -> i64 {
        self.published.head(|head| head.oldest)
    }

    /// Returns the revision of the last automatic compaction.
    pub(crate) fn trimmed(&self) -> i64 {
        self.published.head(|head| head.trimmed)
    }

    /// Returns the size of the keys and their history, which is the same on all replicas.
    pub fn size_bytes(&self) -> u64 {
        self.published.head(|head| head.size_bytes)
    }

    /// Returns the size of this replica's data files and write buffers, or 0 if it has stopped.
    pub fn disk_bytes(&self) -> u64 {
        self.published.read().map_or(0, |reading| reading.state.database.size_bytes())
    }

    /// Returns the number of leases, or 0 if this replica has stopped.
    pub fn lease_count(&self) -> u64 {
        self.published.read().map_or(0, |reading| reading.state.leases().len() as u64)
    }

    /// Lists the active alarms.
    pub fn alarms(&self) -> Result<AlarmResponse, StoreError> {
        let meta = self.published.read()?.head.meta;
        Ok(AlarmResponse { header: header(meta.revision), alarms: meta.active_alarms() })
    }

    /// Reads keys.
    ///
    /// # Errors
    /// If the request is invalid, its revision is not readable, or the response would exceed `bytes_max`.
    pub fn range(&self, request: &RangeRequest, bytes_max: usize) -> Result<RangeResponse, StoreError> {
        self.read_range(request, &mut Budget::new(bytes_max), &mut |_| true)
    }

    /// Like [`range`](Self::range), within an allowance.
    pub(crate) fn range_within(
        &self,
        request: &RangeRequest,
        allowance: Allowance<'_>,
    ) -> Result<Fit<RangeResponse>, StoreError> {
        let mut budget = Budget::new(allowance.bytes_max);
        budget.page_bytes_max = allowance.shortens.then_some(allowance.bytes_max);
        self.read_range(request, &mut budget, allowance.reserve).map(|response| budget.fit(response))
    }

    fn read_range(
        &self,
        request: &RangeRequest,
        budget: &mut Budget,
        reserve: Reserve<'_>,
    ) -> Result<RangeResponse, StoreError> {
        check::range(request)?;
        self.view(|view| {
            // A read of one key is the most frequent request, and need not lock the index for this.
            if !request.range_end.is_empty() {
                budget.allow_full_scan(view);
            }
            range::read(view, request, budget, reserve)
        })
    }

    /// Runs a transaction that [only reads](super::is_read_only).
    ///
    /// # Errors
    /// As [`range`](Self::range), or if the chosen branch writes.
    pub fn txn(&self, request: &TxnRequest, bytes_max: usize) -> Result<TxnResponse, StoreError> {
        self.read_txn(request, &mut Budget::new(bytes_max), None, &mut |_| true)
    }

    /// Like [`txn`](Self::txn), within an allowance. To shorten it, each range with a limit is cut to an equal share.
    pub(crate) fn txn_within(
        &self,
        request: &TxnRequest,
        allowance: Allowance<'_>,
    ) -> Result<Fit<TxnResponse>, StoreError> {
        let Allowance { bytes_max, shortens, reserve } = allowance;
        let mut read = |pages_bytes_max| {
            let mut budget = Budget::new(bytes_max);
            self.read_txn(request, &mut budget, pages_bytes_max, reserve).map(|response| budget.fit(response))
        };
        match read(None) {
            Err(StoreError::ResponseTooLarge { .. }) if shortens => read(Some(bytes_max)),
            whole => whole,
        }
    }

    fn read_txn(
        &self,
        request: &TxnRequest,
        budget: &mut Budget,
        pages_bytes_max: Option<usize>,
        reserve: Reserve<'_>,
    ) -> Result<TxnResponse, StoreError> {
        check::txn(request)?;
        self.view(|view| {
            budget.allow_full_scan(view);
            let plan = Plan::choose(request, view, budget)?;
            plan.check_revisions(view)?;
            if let Some(bytes_max) = pages_bytes_max {
                let ranges = Cell::new(0);
                plan.check(&|_| {
                    ranges.set(ranges.get() + 1);
                    Ok(())
                })?;
                budget.page_bytes_max = bytes_max.checked_div(ranges.get());
            }
            let response = plan.run(&mut |operation| match operation {
                Operation::Range(request) => Ok(Response::ResponseRange(range::read(view, request, budget, reserve)?)),
                Operation::Put(_) | Operation::Delete(_) => {
                    Err(StoreError::other(Code::InvalidArgument, "a transaction that writes must be proposed").into())
                }
            })?;
            Ok(TxnResponse { header: header(view.revision), ..response })
        })
    }

    /// Reads a lease. Its remaining TTL is rounded down, and is -1 if it does not exist.
    ///
    /// # Errors
    /// If its keys were requested and exceed [`ANSWER_BYTES_MAX`].
    pub fn lease_time_to_live(&self, request: &LeaseTimeToLiveRequest) -> Result<LeaseTimeToLiveResponse, StoreError> {
        let reading = self.published.read()?;
        let head = &reading.head;
        let leases = reading.state.leases();
        let mut response = LeaseTimeToLiveResponse {
            header: header(head.meta.revision),
            id: request.id,
            ttl: -1,
            ..Default::default()
        };
        let Some(lease) = leases.get(request.id) else { return Ok(response) };
        let now = head.meta.now() + head.time_seen.elapsed().min(TIME_LAG_MAX);
        response.granted_ttl = lease.lifetime.ttl_seconds;
        // The lease may have been renewed at a group time that is not published yet.
        response.ttl = (lease.lifetime.deadline.saturating_sub(now).as_secs() as i64).min(response.granted_ttl);
        if request.keys {
            let mut budget = Budget::new(ANSWER_BYTES_MAX);
            for key in &lease.keys {
                budget.add_to_answer(key.len() + 8)?;
                response.keys.push(key.clone());
            }
        }
        Ok(response)
    }

    /// Lists the leases, in the order in which they would expire.
    pub fn leases(&self) -> Result<LeaseLeasesResponse, StoreError> {
        let reading = self.published.read()?;
        let leases = reading.state.leases().by_deadline().map(|(_, id)| LeaseStatus { id }).collect();
        Ok(LeaseLeasesResponse { header: header(reading.head.meta.revision), leases })
    }

    /// Hashes the whole state, including the leases and the group time.
    pub fn hash(&self) -> Result<HashResponse, StoreError> {
        let reading = self.published.read()?;
        let snapshot = self.snapshot()?;
        let mut hash = 0;
        snapshot.scan(|key, value| add_to_hash(&mut hash, key, value)).map_err(|fault| reading.refuse(fault))?;
        Ok(HashResponse { header: header(snapshot.revision()), hash })
    }

    /// Hashes the history up to `revision`, or all of it if that is 0. Replicas with the same compacted revision agree.
    ///
    /// # Errors
    /// If the revision is not readable.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, StoreError> {
        // Clients take 0 for a missing hash, so an empty history must not have it.
        let reading = self.published.read()?;
        let mut hash = 1;
        let view = View { compacted: reading.head.meta.compacted, ..reading.view() };
        let revision = if revision > 0 { revision } else { view.revision };
        view.check_revision(revision)?;
        let scanned =
            view.state.scan_history(revision, view.compacted, |key, value| add_to_hash(&mut hash, key, value));
        scanned.map_err(|fault| reading.refuse(fault))?;
        Ok(HashKvResponse { header: header(view.revision), hash, compact_revision: view.compacted })
    }

    /// Deletes the compacted history that no read still needs, and returns its disk space. It may take seconds.
    pub fn defragment(&self) -> Result<(), StoreError> {
        let (state, horizon) = self.published.begin_sweep().ok_or(StoreError::Stopped)?;
        state.sweeper().sweep(&state, horizon, usize::MAX).map_err(|_| StoreError::Stopped)?;
        state.database.shrink();
        Ok(())
    }

    /// Deletes the rows that were kept since [`Store::begin_replay`](super::Store::begin_replay). It may take seconds.
    pub fn end_replay(&self) -> Result<(), StoreError> {
        self.published.set_replaying(false);
        self.published.read()?.state.sweeper().sort();
        // In steps, so that a store that is dropped meanwhile closes its database soon.
        loop {
            let state = self.published.read()?.state;
            let mut sweeper = state.sweeper();
            if !sweeper.has_rows() {
                return Ok(());
            }
            sweeper.delete_rows(&state, DELETED_STEP).map_err(|_| StoreError::Stopped)?;
        }
    }

    /// Takes a consistent view of the whole state.
    pub fn snapshot(&self) -> Result<Snapshot, StoreError> {
        Snapshot::take(self.published.read()?).map_err(|_| StoreError::Stopped)
    }

    /// Returns a channel with the current revision. It is also notified of a restore, and closes with the store.
    pub fn subscribe(&self) -> watch::Receiver<i64> {
        let mut revisions = self.revisions.clone();
        revisions.mark_unchanged();
        revisions
    }

    /// Returns the events from the revision `from` for the keys that `interest` selects.
    ///
    /// The batch ends with the first revision at which it has read `bytes_max`. Skipped keys count, so a batch may
    /// be empty although more history follows.
    ///
    /// # Errors
    /// [`StoreError::Compacted`] if `from` is below the [compacted revision](Self::compacted).
    pub fn events(
        &self,
        from: i64,
        bytes_max: usize,
        interest: &mut dyn FnMut(&[u8]) -> Interest,
    ) -> Result<Events, StoreError> {
        let reading = self.published.read()?;
        events::read(&reading, from, reading.head.oldest, bytes_max, interest)
    }

    /// Starts following the revisions after the current one.
    pub fn feed(&self) -> Feed {
        Feed::new(self.published.clone())
    }

    fn view<T>(&self, read: impl FnOnce(&View<'_>) -> Result<T, Failure>) -> Result<T, StoreError> {
        let reading = self.published.read()?;
        if reading.head.meta.has_alarm(AlarmType::Corrupt) {
            return Err(StoreError::Corrupt);
        }
        read(&reading.view()).map_err(|failure| reading.refuse(failure))
    }
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Reader").field("revision", &self.revision()).finish_non_exhaustive()
    }
}

fn add_to_hash(hash: &mut u32, key: &[u8], value: &[u8]) -> Result<(), Fault> {
    *hash = crc32c::crc32c_append(crc32c::crc32c_append(*hash, key), value);
    Ok(())
}
