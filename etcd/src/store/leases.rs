//! The table of leases and their keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::rows::{Lifetime, Standing};
use crate::placement::keys::{Key, Subject};

/// A stale lease without keys may have taken a lock after the backup. A longer one is taken for the expiry time of data that
/// has been rewritten, because it would block every lock for too long.
const SESSION_TTL_SECONDS_MAX: i64 = 600;

pub(super) struct Lease {
    pub(super) lifetime: Lifetime,
    pub(super) keys: BTreeSet<Bytes>,
}

#[derive(Default)]
pub(super) struct Leases {
    by_id: BTreeMap<i64, Lease>,
    by_deadline: BTreeSet<(Duration, i64)>,
    /// The deadlines and IDs of the leases with [`Standing::StaleContender`].
    stale_contenders: BTreeSet<(Duration, i64)>,
}

/// Returns whether a key with this lease competes for a lock, an election, a role or tasks.
pub(super) fn is_contender(key: &[u8], lease: i64) -> bool {
    match Key::parse(key) {
        Some(Key { subject, .. }) => !matches!(subject, Subject::Task(_)),
        None => key.ends_with(format!("/{lease:x}").as_bytes()),
    }
}

impl Leases {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn get(&self, id: i64) -> Option<&Lease> {
        self.by_id.get(&id)
    }

    /// Lists deadlines and IDs, earliest first.
    pub(super) fn by_deadline(&self) -> impl Iterator<Item = (Duration, i64)> + '_ {
        self.by_deadline.iter().copied()
    }

    /// Lists the keys of all leases.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.by_id.values().flat_map(|lease| &lease.keys)
    }

    /// Creates the lease, or replaces its lifetime.
    pub(super) fn set(&mut self, id: i64, lifetime: Lifetime) {
        let lease = self.by_id.entry(id).or_insert_with(|| Lease { lifetime, keys: BTreeSet::new() });
        self.by_deadline.remove(&(lease.lifetime.deadline, id));
        self.by_deadline.insert((lifetime.deadline, id));
        self.stale_contenders.remove(&(lease.lifetime.deadline, id));
        if lifetime.standing == Standing::StaleContender {
            self.stale_contenders.insert((lifetime.deadline, id));
        }
        lease.lifetime = lifetime;
    }

    /// Makes every lease stale. One that has other keys and no contender's is taken for an expiry time of data.
    pub(super) fn make_stale(&mut self) {
        for (id, Lease { lifetime, keys }) in self.by_id.iter_mut().filter(|(_, lease)| !lease.lifetime.is_stale()) {
            let may_be_session = keys.is_empty() && lifetime.ttl_seconds <= SESSION_TTL_SECONDS_MAX;
            if may_be_session || keys.iter().any(|key| is_contender(key, *id)) {
                lifetime.standing = Standing::StaleContender;
                self.stale_contenders.insert((lifetime.deadline, *id));
            } else {
                lifetime.standing = Standing::Stale;
            }
        }
    }

    pub(super) fn is_stale(&self, id: i64) -> bool {
        self.get(id).is_some_and(|lease| lease.lifetime.is_stale())
    }

    /// Returns the deadline and ID of the stale contender that ends last.
    pub(super) fn last_stale_contender(&self) -> Option<(Duration, i64)> {
        self.stale_contenders.last().copied()
    }

    /// Restarts the lease's TTL and returns it, unless the lease is stale.
    pub(super) fn renew(&mut self, id: i64, now: Duration) -> Option<i64> {
        let ttl_seconds = self.get(id).filter(|lease| !lease.lifetime.is_stale())?.lifetime.ttl_seconds;
        self.set(id, Lifetime::starting(now, ttl_seconds));
        Some(ttl_seconds)
    }

    pub(super) fn remove(&mut self, id: i64) -> Option<Lease> {
        let lease = self.by_id.remove(&id)?;
        self.by_deadline.remove(&(lease.lifetime.deadline, id));
        self.stale_contenders.remove(&(lease.lifetime.deadline, id));
        Some(lease)
    }

    /// Moves a key between leases. A lease that does not exist, such as 0, is skipped.
    pub(super) fn move_key(&mut self, key: &Bytes, from: i64, to: i64) {
        if let Some(lease) = self.by_id.get_mut(&from) {
            lease.keys.remove(key);
        }
        if let Some(lease) = self.by_id.get_mut(&to) {
            lease.keys.insert(key.clone());
        }
    }
}
