//! The replicated table of client sessions, which makes a retried request take effect at most once.
//!
//! The table is part of the replicated state. Only committed entries change it, in order, so all replicas apply the same
//! requests.
//!
//! Each answer is stored with a digest of its command. A different command with the same sequence number is refused.
//! Otherwise, a client that lost count, or shares its session with another, would be told that its command was applied.
//!
//! The table forgets in four ways. All are safe, because a forgotten request is refused and never applied again:
//! - Answers below the lowest open number that a client has declared are dropped. Such a request is *superseded*.
//! - A session with too many open answers loses the lowest ones, as if it had declared them settled.
//! - An answer that exceeds a limit in bytes is dropped, and its number stays used. Such a request is superseded too.
//! - A session is closed, or evicted as the least recently used. Its requests then find it *gone*.

mod limits;

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use twox_hash::XxHash3_128;

use self::limits::{DROPPED, cost};
pub use self::limits::{OPEN_ANSWERS_MAX, SESSION_BYTES_MAX, SESSIONS_MAX, TABLE_BYTES_MAX};
use super::traits::RowChange;
use crate::command::{RANDOM_SESSION_IDS, SessionRequest};

// The size of the digest that precedes each stored answer.
const DIGEST_BYTES: usize = 8;

/// The table's decision about a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// It is new. Apply it, then pass its answer to [`SessionTable::record`].
    Apply,
    /// It was applied before, with this answer. It must not be applied again.
    Done(Bytes),
    /// Its sequence number was used for another command. It must not be applied.
    Reused,
    /// Its sequence number is below the session's lowest open one, or its answer was dropped. It must not be applied.
    Superseded,
    /// There is no such session. It must not be applied.
    Gone,
}

/// The rows are not a valid session table.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("client session row damaged: key={key} {what}")]
pub struct RowError {
    key: String,
    what: &'static str,
}

/// The client sessions of one group, as of one index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionTable {
    sessions: BTreeMap<u64, ClientSession>,
    // Session IDs by the index of their last use, in eviction order. An index uses at most one session.
    by_use: BTreeMap<u64, u64>,
    // The wrapping sum of the keys of `by_use`.
    use_sum: u64,
    // The number of all sessions' answers, including the dropped ones.
    answers: usize,
    bytes: usize,
    changed: BTreeSet<RowKey>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ClientSession {
    // The highest value of `lowest_open` so far. It never decreases.
    lowest_open: u64,
    used: u64,
    bytes: usize,
    // Answers by sequence number, each prefixed with its command's digest, or `DROPPED`.
    answers: BTreeMap<u64, Bytes>,
}

/// A command's digest. It is part of the replicated state, so the function must never change. XXH3's output is fixed.
fn digest(command: &[u8]) -> [u8; DIGEST_BYTES] {
    (XxHash3_128::oneshot(command) as u64).to_be_bytes()
}

// The key of a session's own row, or of the row of one of its answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RowKey {
    session: u64,
    sequence: Option<u64>,
}

impl SessionTable {
    /// Opens a session. Its ID is `index`, the index of the entry that requests it.
    pub fn open(&mut self, index: u64) {
        self.insert(index, index);
    }

    /// Opens a session for the entry at `index`, and returns its ID. That is `wanted`, or `index` if `wanted` is taken.
    pub(super) fn open_as(&mut self, wanted: u64, index: u64) -> u64 {
        let id = if self.sessions.contains_key(&wanted) { index } else { wanted };
        self.insert(id, index);
        id
    }

    fn insert(&mut self, id: u64, index: u64) {
        let session = ClientSession { lowest_open: 1, used: index, bytes: 0, answers: BTreeMap::new() };
        let replaced = self.sessions.insert(id, session);
        assert!(replaced.is_none(), "an index opens one session: index={index}");
        self.by_use.insert(index, id);
        self.use_sum = self.use_sum.wrapping_add(index);
        self.changed.insert(RowKey { session: id, sequence: None });
        if self.sessions.len() > SESSIONS_MAX {
            self.evict_least_used();
        }
    }

    /// Decides whether to apply `command`, the request in the entry at `index`.
    pub fn admit(&mut self, index: u64, request: SessionRequest, command: &[u8]) -> Admission {
        let Some(session) = self.sessions.get_mut(&request.session) else {
            return Admission::Gone;
        };
        self.by_use.remove(&session.used);
        self.by_use.insert(index, request.session);
        self.use_sum = self.use_sum.wrapping_sub(session.used).wrapping_add(index);
        session.used = index;
        self.changed.insert(RowKey { session: request.session, sequence: None });
        if request.lowest_open > session.lowest_open {
            self.settle(request.session, request.lowest_open);
        }
        let session = &self.sessions[&request.session];
        if request.sequence < session.lowest_open {
            return Admission::Superseded;
        }
        match session.answers.get(&request.sequence) {
            Some(answer) if answer == DROPPED => Admission::Superseded,
            Some(answer) if answer[..DIGEST_BYTES] == digest(command) => Admission::Done(answer.slice(DIGEST_BYTES..)),
            Some(_) => Admission::Reused,
            None => Admission::Apply,
        }
    }

    /// Stores the answer to an admitted request. It is copied, because it is kept for a long time and may be a slice of
    /// a much larger buffer.
    pub fn record(&mut self, request: SessionRequest, command: &[u8], answer: &[u8]) {
        let mut kept = BytesMut::with_capacity(DIGEST_BYTES + answer.len());
        kept.extend_from_slice(&digest(command));
        kept.extend_from_slice(answer);
        let answer = kept.freeze();
        let Some(session) = self.sessions.get_mut(&request.session) else {
            panic!("an answer is recorded for a request just admitted: session={}", request.session);
        };
        session.bytes += cost(&answer);
        self.bytes += cost(&answer);
        let replaced = session.answers.insert(request.sequence, answer);
        assert!(replaced.is_none(), "a request is applied once: {request:?}");
        self.changed.insert(RowKey { session: request.session, sequence: Some(request.sequence) });
        self.answers += 1;
        self.enforce_limits(request);
    }

    /// Takes the rows that have changed since the last call. A row without a value is to be deleted.
    pub fn take_changes(&mut self) -> Vec<RowChange> {
        let changed = std::mem::take(&mut self.changed);
        changed.into_iter().map(|key| (key.encode(), self.value(key))).collect()
    }

    /// All rows, ascending by key.
    pub fn rows(&self) -> Vec<(Bytes, Bytes)> {
        let mut rows = Vec::new();
        for (id, session) in &self.sessions {
            rows.push((RowKey { session: *id, sequence: None }.encode(), session.encode()));
            for (sequence, answer) in &session.answers {
                rows.push((RowKey { session: *id, sequence: Some(*sequence) }.encode(), answer.clone()));
            }
        }
        rows
    }

    /// Reads the table as of index `applied` from its rows, in any order.
    ///
    /// # Errors
    /// If the rows were not made by [`rows`](Self::rows) or [`take_changes`](Self::take_changes) at that index.
    pub fn from_rows(rows: &[(Bytes, Bytes)], applied: u64) -> Result<Self, RowError> {
        let mut table = Self::default();
        let mut answers = Vec::new();
        for (row, value) in rows {
            let error = |what| RowError { key: format!("{row:?}"), what };
            let key = RowKey::decode(row).ok_or_else(|| error("unknown key"))?;
            match key.sequence {
                // No request has these numbers, and eviction adds 1 to an answer's number.
                Some(0 | u64::MAX) => return Err(error("no sequence number")),
                Some(_) if value.len() < DIGEST_BYTES && value != DROPPED => {
                    return Err(error("answer without its command's digest"));
                }
                Some(sequence) => answers.push((key.session, sequence, value, row)),
                None => {
                    let session = ClientSession::decode(value).ok_or_else(|| error("unknown value"))?;
                    // The session's indexes must have been applied. If not, a later entry could open it again, or use
                    // an index that is already taken.
                    let was_opened =
                        (1..=session.used).contains(&key.session) || RANDOM_SESSION_IDS.contains(&key.session);
                    if !was_opened || !(1..=applied).contains(&session.used) {
                        return Err(error("of an entry that was not applied"));
                    }
                    if session.lowest_open == 0 || session.lowest_open == u64::MAX {
                        return Err(error("no lowest open number"));
                    }
                    if table.by_use.insert(session.used, key.session).is_some() {
                        return Err(error("two sessions used by one index"));
                    }
                    table.use_sum = table.use_sum.wrapping_add(session.used);
                    if table.sessions.insert(key.session, session).is_some() {
                        return Err(error("twice"));
                    }
                }
            }
        }
        for (id, sequence, answer, row) in answers {
            let error = |what| RowError { key: format!("{row:?}"), what };
            let session = table.sessions.get_mut(&id).ok_or_else(|| error("answer without a session"))?;
            if sequence < session.lowest_open || session.answers.insert(sequence, answer.clone()).is_some() {
                return Err(error("answer settled or twice"));
            }
            session.bytes += cost(answer);
            table.bytes += cost(answer);
            table.answers += 1;
        }
        Ok(table)
    }

    /// Returns two sums that reveal missing or outdated rows. They are stored, so their definition must not change.
    ///
    /// Every change to a session advances its last use, and every response adds to the size.
    pub(super) fn fingerprint(&self) -> [u64; 2] {
        [self.use_sum, self.bytes as u64]
    }

    /// Returns each session's id and the index of its last use.
    pub(super) fn uses(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.by_use.iter().map(|(used, session)| (*session, *used))
    }

    fn value(&self, key: RowKey) -> Option<Bytes> {
        let session = self.sessions.get(&key.session)?;
        match key.sequence {
            None => Some(session.encode()),
            Some(sequence) => session.answers.get(&sequence).cloned(),
        }
    }

    /// Raises the lowest open number of a session, and forgets the answers below it.
    fn settle(&mut self, id: u64, lowest_open: u64) {
        let session = self.sessions.get_mut(&id).expect("the session exists");
        session.lowest_open = lowest_open;
        let open = session.answers.split_off(&lowest_open);
        let settled = std::mem::replace(&mut session.answers, open);
        self.changed.extend(settled.keys().map(|sequence| RowKey { session: id, sequence: Some(*sequence) }));
        let bytes: usize = settled.values().map(cost).sum();
        session.bytes -= bytes;
        self.bytes -= bytes;
        self.answers -= settled.len();
    }

    /// Removes a session and its responses, if it exists.
    pub(super) fn close(&mut self, id: u64) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.by_use.remove(&session.used);
        self.answers -= session.answers.len();
        self.bytes -= session.bytes;
        self.use_sum = self.use_sum.wrapping_sub(session.used);
        self.changed.insert(RowKey { session: id, sequence: None });
        self.changed.extend(session.answers.keys().map(|sequence| RowKey { session: id, sequence: Some(*sequence) }));
    }
}

impl ClientSession {
    fn encode(&self) -> Bytes {
        let mut value = [0; 16];
        value[..8].copy_from_slice(&self.lowest_open.to_be_bytes());
        value[8..].copy_from_slice(&self.used.to_be_bytes());
        Bytes::copy_from_slice(&value)
    }

    fn decode(value: &[u8]) -> Option<Self> {
        let value: &[u8; 16] = value.try_into().ok()?;
        let (lowest_open, used) = value.split_at(8);
        let lowest_open = u64::from_be_bytes(lowest_open.try_into().ok()?);
        let used = u64::from_be_bytes(used.try_into().ok()?);
        Some(Self { lowest_open, used, bytes: 0, answers: BTreeMap::new() })
    }
}

impl RowKey {
    fn encode(self) -> Bytes {
        let mut key = Vec::with_capacity(17);
        key.push(if self.sequence.is_some() { b'a' } else { b's' });
        key.extend_from_slice(&self.session.to_be_bytes());
        if let Some(sequence) = self.sequence {
            key.extend_from_slice(&sequence.to_be_bytes());
        }
        key.into()
    }

    fn decode(key: &[u8]) -> Option<Self> {
        let (kind, numbers) = key.split_first()?;
        let (session, rest) = numbers.split_first_chunk::<8>()?;
        let session = u64::from_be_bytes(*session);
        match (kind, rest.len()) {
            (b's', 0) => Some(Self { session, sequence: None }),
            (b'a', 8) => Some(Self { session, sequence: Some(u64::from_be_bytes(rest.try_into().ok()?)) }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
