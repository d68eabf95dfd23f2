//! Placement of named tasks on live workers, decided in the state machine.
//!
//! The protocol uses ordinary keys under `/bequest/placement/POOL/`, so any etcd client can take part:
//!
//! | Key | Written by | Meaning |
//! |---|---|---|
//! | `workers/WORKER` | a client, with a lease | The worker accepts tasks. |
//! | `tasks/TASK` | a client | The task should run. Writing it again restarts the task. |
//! | `assignments/WORKER/TASK` | the state machine, with the worker's lease | `run` or `stop`. |
//!
//! An assignment's creation revision is its fencing token. The state machine never deletes an assignment: the worker
//! does when it has stopped the task, or the end of its lease does. Only then is the task assigned again.
//!
//! [`Placer`] is an index of these keys and stores nothing. Its decisions depend only on the current keys, so a replica
//! that rebuilt it after a restart decides like one that did not. Changing a decision therefore changes how the log is
//! replayed, and needs a new format version of the store.

pub(crate) mod keys;
mod pool;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use keys::{Key, NAME_BYTES_MAX, Subject};
use pool::{Assignment, Name, Pool};

pub(crate) use keys::PREFIX;

/// Keys that one call of [`Placer::plan`] writes.
const WRITES_MAX: usize = 1_000;
/// Workers in one pool. Planning for a pool takes time in proportion to them.
const WORKERS_MAX: usize = 1_000;
/// Tasks and workers in all pools together, which bounds the index's memory.
const ENTRIES_MAX: usize = 100_000;

/// The current version of a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'a> {
    pub(crate) value: &'a [u8],
    pub(crate) lease: i64,
    pub(crate) create_revision: i64,
    pub(crate) mod_revision: i64,
}

/// A put that the store must apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Write {
    pub(crate) key: Vec<u8>,
    pub(crate) value: &'static [u8],
    pub(crate) lease: i64,
}

/// Why a client may not write a key under [`PREFIX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(
        "invalid placement key; use /bequest/placement/POOL/workers/NAME or /bequest/placement/POOL/tasks/NAME, with \
         names of 1 to {NAME_BYTES_MAX} bytes of UTF-8 without control characters or slashes"
    )]
    Malformed,
    #[error("only the server writes assignments; delete an assignment to release it")]
    Assignment,
    #[error("a worker key needs a lease; grant one and put the key with it")]
    NoLease,
    #[error("too many workers in the pool: limit={WORKERS_MAX}; use another pool")]
    TooManyWorkers,
    #[error("too many tasks and workers in all pools: limit={ENTRIES_MAX}; remove some, or use another group")]
    TooManyEntries,
}

/// The index of all pools.
#[derive(Debug, Default)]
pub(crate) struct Placer {
    pools: BTreeMap<Name, Pool>,
    /// Includes every pool that needs a write. Planning for any other pool does nothing.
    changed: BTreeSet<Name>,
    entries: usize,
}

impl Placer {
    /// Checks a client's put. The limits count finished revisions, so the last transaction can exceed them.
    pub(crate) fn admit(&self, key: &[u8], lease: i64) -> Result<(), Refusal> {
        if !key.starts_with(PREFIX) {
            return Ok(());
        }
        let Key { pool, subject } = Key::parse(key).ok_or(Refusal::Malformed)?;
        let pool = self.pools.get(pool);
        match subject {
            Subject::Assignment { .. } => Err(Refusal::Assignment),
            Subject::Worker(_) if lease == 0 => Err(Refusal::NoLease),
            Subject::Worker(name) if pool.is_some_and(|pool| pool.has_worker(name)) => Ok(()),
            Subject::Task(name) if pool.is_some_and(|pool| pool.has_task(name)) => Ok(()),
            Subject::Worker(_) if pool.is_some_and(|pool| pool.workers() >= WORKERS_MAX) => {
                Err(Refusal::TooManyWorkers)
            }
            // A pool without workers can always get one, or a full index would leave its tasks unassigned.
            Subject::Worker(_) if pool.is_some_and(|pool| pool.workers() == 0) => Ok(()),
            _ if self.entries >= ENTRIES_MAX => Err(Refusal::TooManyEntries),
            _ => Ok(()),
        }
    }

    /// Records that a key was written, or was found when the store opened. Other keys are ignored.
    pub(crate) fn put(&mut self, key: &[u8], record: Record<'_>) {
        self.update(key, Some(record));
    }

    /// Records that a key was deleted. Other keys are ignored.
    pub(crate) fn delete(&mut self, key: &[u8]) {
        self.update(key, None);
    }

    /// Returns the next writes, to distinct keys. The store applies them in a revision of their own, and reports them
    /// to [`put`](Self::put) before it plans again.
    pub(crate) fn plan(&mut self) -> Vec<Write> {
        let mut writes = Vec::new();
        while writes.len() < WRITES_MAX {
            // A pool with work left returns to the set when its writes are reported.
            let Some(name) = self.changed.pop_first() else { break };
            let Some(pool) = self.pools.get(&name) else { continue };
            writes.extend(pool.plan(WRITES_MAX - writes.len()).into_iter().map(|decision| Write {
                key: keys::assignment(&name, decision.worker, decision.task).into_bytes(),
                value: if decision.stop { keys::STOP } else { keys::RUN },
                lease: decision.lease,
            }));
        }
        writes
    }

    fn update(&mut self, key: &[u8], record: Option<Record<'_>>) {
        let Some(Key { pool: name, subject }) = Key::parse(key) else { return };
        let name = Name::from(name);
        let pool = self.pools.entry(name.clone()).or_default();
        self.entries -= pool.entries();
        match subject {
            Subject::Worker(worker) => pool.set_worker(worker, record.map(|record| record.lease)),
            Subject::Task(task) => pool.set_task(task, record.map(|record| record.mod_revision)),
            Subject::Assignment { worker, task } => {
                let assignment = record.map(|record| Assignment {
                    worker: worker.into(),
                    lease: record.lease,
                    token: record.create_revision,
                    stopping: record.value == keys::STOP,
                });
                pool.set_assignment(task, assignment);
            }
        }
        self.entries += pool.entries();
        if pool.is_empty() {
            self.pools.remove(&name);
            self.changed.remove(&name);
        } else {
            self.changed.insert(name);
        }
    }
}
