//! The replicated table of client sessions, which makes a retried request take effect at most once.
//!
//! The table is part of the replicated state. Only committed entries change it, in order, and every decision, including
//! eviction, depends only on the log. All replicas therefore have the same table at the same index.
//!
//! Each answer is stored with a digest of its command. A different command with the same sequence number is refused.
//! Otherwise, a client that lost count, or shares its session with another, would be told that its command was applied.
//!
//! The table forgets in three ways. All are safe, because a forgotten request is refused and never applied again:
//! - Answers below the lowest open number that a client has declared are dropped. Such a request is *superseded*.
//! - A session with too many open answers loses the lowest ones, as if it had declared them settled.
//! - A session is closed, or evicted as the least recently used. Its requests then find it *gone*.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use twox_hash::XxHash3_128;

use super::traits::RowChange;
use crate::command::{RANDOM_SESSION_IDS, SessionRequest};

/// The maximum number of sessions. Opening another evicts the least recently used.
pub const SESSIONS_MAX: usize = 1024;
/// The maximum number of open answers per session. Another one settles the lowest.
pub const OPEN_ANSWERS_MAX: usize = 1024;
/// The maximum total size of a session's open answers, unless a single one is larger.
pub const SESSION_BYTES_MAX: usize = 256 * 1024;
/// The maximum total size of all sessions' answers, unless a single session's are larger.
pub const TABLE_BYTES_MAX: usize = 32 * 1024 * 1024;
// Added to each answer's size, so that the number of empty answers is bounded too.
const ANSWER_OVERHEAD_BYTES: usize = 64;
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
    /// Its sequence number is below the session's lowest open one. It must not be applied.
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
    bytes: usize,
    changed: BTreeSet<RowKey>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ClientSession {
    // The highest value of `lowest_open` so far. It never decreases.
    lowest_open: u64,
    used: u64,
    bytes: usize,
    // Answers by sequence number, each prefixed with its command's digest.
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
            session.lowest_open = request.lowest_open;
            self.bytes -= session.settle(request.session, &mut self.changed);
        }
        if request.sequence < session.lowest_open {
            return Admission::Superseded;
        }
        match session.answers.get(&request.sequence) {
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
        while session.overflows() {
            let (lowest, _) = session.answers.iter().next().expect("an overflowing session has answers");
            session.lowest_open = lowest + 1;
            self.bytes -= session.settle(request.session, &mut self.changed);
        }
        while self.bytes > TABLE_BYTES_MAX && self.sessions.len() > 1 {
            self.evict_least_used();
        }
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
                Some(_) if value.len() < DIGEST_BYTES => return Err(error("answer without its command's digest")),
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

    fn evict_least_used(&mut self) {
        if let Some((_, &id)) = self.by_use.first_key_value() {
            self.close(id);
        }
    }

    /// Removes a session and its responses, if it exists.
    pub(super) fn close(&mut self, id: u64) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.by_use.remove(&session.used);
        self.bytes -= session.bytes;
        self.use_sum = self.use_sum.wrapping_sub(session.used);
        self.changed.insert(RowKey { session: id, sequence: None });
        self.changed.extend(session.answers.keys().map(|sequence| RowKey { session: id, sequence: Some(*sequence) }));
    }
}

fn cost(answer: &Bytes) -> usize {
    ANSWER_OVERHEAD_BYTES + answer.len()
}

impl ClientSession {
    /// Drops the answers below the lowest open number, and returns their total size.
    fn settle(&mut self, id: u64, changed: &mut BTreeSet<RowKey>) -> usize {
        let open = self.answers.split_off(&self.lowest_open);
        let settled = std::mem::replace(&mut self.answers, open);
        changed.extend(settled.keys().map(|sequence| RowKey { session: id, sequence: Some(*sequence) }));
        let bytes = settled.values().map(cost).sum();
        self.bytes -= bytes;
        bytes
    }

    fn overflows(&self) -> bool {
        self.answers.len() > OPEN_ANSWERS_MAX || (self.bytes > SESSION_BYTES_MAX && self.answers.len() > 1)
    }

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
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn request(session: u64, sequence: u64, lowest_open: u64) -> SessionRequest {
        SessionRequest { session, sequence, lowest_open }
    }

    const COMMAND: &[u8] = b"command";

    fn apply(table: &mut SessionTable, index: u64, request: SessionRequest, answer: &[u8]) -> Admission {
        let admission = table.admit(index, request, COMMAND);
        if admission == Admission::Apply {
            table.record(request, COMMAND, answer);
        }
        admission
    }

    #[test]
    fn a_number_that_another_command_had_is_refused_and_not_answered() {
        let mut table = SessionTable::default();
        table.open(1);
        assert_eq!(apply(&mut table, 2, request(1, 1, 1), b"done"), Admission::Apply);
        assert_eq!(table.admit(3, request(1, 1, 1), b"another"), Admission::Reused);
        let mut table = SessionTable::from_rows(&table.rows(), 3).expect("own rows");
        assert_eq!(table.admit(4, request(1, 1, 1), b"another"), Admission::Reused);
        assert_eq!(table.admit(5, request(1, 1, 1), COMMAND), Admission::Done(Bytes::from_static(b"done")));
    }

    #[test]
    fn a_session_with_a_random_id_is_stored_and_is_not_found_by_its_index() {
        let id = RANDOM_SESSION_IDS.start + 7;
        let mut table = SessionTable::default();
        assert_eq!(table.open_as(id, 1), id);
        assert_eq!(apply(&mut table, 2, request(id, 1, 1), b"done"), Admission::Apply);
        let mut table = SessionTable::from_rows(&table.rows(), 2).expect("own rows");
        assert_eq!(table.admit(3, request(1, 1, 1), COMMAND), Admission::Gone);
        assert_eq!(table.open_as(id, 4), 4);
        assert_eq!(table.admit(5, request(id, 1, 1), COMMAND), Admission::Done(Bytes::from_static(b"done")));
    }

    #[test]
    fn a_known_request_gets_its_first_answer_again() {
        let mut table = SessionTable::default();
        table.open(1);
        assert_eq!(apply(&mut table, 2, request(1, 1, 1), b"first"), Admission::Apply);
        assert_eq!(apply(&mut table, 3, request(1, 1, 1), b"second"), Admission::Done(Bytes::from_static(b"first")));
    }

    #[test]
    fn a_request_below_any_lowest_open_ever_declared_is_superseded() {
        let mut table = SessionTable::default();
        table.open(1);
        assert_eq!(apply(&mut table, 2, request(1, 5, 4), b""), Admission::Apply);
        // A late copy of an earlier request declares a lower number, but the higher one still holds.
        assert_eq!(apply(&mut table, 3, request(1, 3, 1), b""), Admission::Superseded);
        assert_eq!(apply(&mut table, 4, request(1, 4, 1), b""), Admission::Apply);
    }

    #[test]
    fn requests_of_unknown_or_evicted_sessions_are_gone() {
        let mut table = SessionTable::default();
        assert_eq!(table.admit(1, request(7, 1, 1), COMMAND), Admission::Gone);
        for index in 1..=SESSIONS_MAX as u64 {
            table.open(index);
        }
        // Session 1 is used once more, so session 2 is the least recently used.
        assert_eq!(apply(&mut table, 5000, request(1, 1, 1), b""), Admission::Apply);
        table.open(5001);
        assert_eq!(apply(&mut table, 5002, request(2, 1, 1), b""), Admission::Gone);
        assert_eq!(apply(&mut table, 5003, request(1, 1, 1), b""), Admission::Done(Bytes::new()));
        assert_eq!(table.sessions.len(), SESSIONS_MAX);
    }

    #[test]
    fn a_session_with_too_much_open_loses_its_lowest_answers_and_never_applies_them_again() {
        let mut table = SessionTable::default();
        table.open(1);
        let answer = vec![1; SESSION_BYTES_MAX / 4];
        for sequence in 1..=6 {
            assert_eq!(apply(&mut table, 1 + sequence, request(1, sequence, 1), &answer), Admission::Apply);
        }
        assert_eq!(apply(&mut table, 20, request(1, 3, 1), b""), Admission::Superseded);
        assert_eq!(apply(&mut table, 21, request(1, 4, 1), b""), Admission::Done(answer.into()));
        assert!(table.bytes <= SESSION_BYTES_MAX);
    }

    #[test]
    fn the_whole_table_is_bounded_by_evicting_the_least_recently_used() {
        let mut table = SessionTable::default();
        let answer = vec![1; SESSION_BYTES_MAX];
        let mut index = 0;
        for _ in 0..200 {
            index += 1;
            table.open(index);
            let id = index;
            index += 1;
            assert_eq!(apply(&mut table, index, request(id, 1, 1), &answer), Admission::Apply);
        }
        assert_eq!(SessionTable::from_rows(&table.rows(), index).expect("own rows").fingerprint(), table.fingerprint());
        assert!(table.bytes <= TABLE_BYTES_MAX, "{}", table.bytes);
        assert_eq!(table.admit(index + 1, request(1, 1, 1), COMMAND), Admission::Gone);
        assert_eq!(table.bytes, table.sessions.values().map(|session| session.bytes).sum::<usize>());
    }

    #[test]
    fn corrupt_rows_are_refused() {
        let row = |key: &[u8], value: &[u8]| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        let value = |lowest: u64, used: u64| [lowest.to_be_bytes(), used.to_be_bytes()].concat();
        for (rows, what) in [
            (vec![row(b"x", b"")], "unknown key"),
            (vec![row(b"s\0\0\0\0\0\0\0\x01", b"short")], "unknown value"),
            (vec![row(b"a\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01", b"12345678")], "answer without a session"),
            (vec![row(b"a\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01", b"1234567")], "answer without its command's digest"),
            (vec![row(b"a\0\0\0\0\0\0\0\x01\xff\xff\xff\xff\xff\xff\xff\xff", b"")], "no sequence number"),
            (vec![row(b"s\0\0\0\0\0\0\0\x0a", &value(1, 10))], "of an entry that was not applied"),
            (vec![row(b"s\0\0\0\0\0\0\0\x01", &value(1, 10))], "of an entry that was not applied"),
            (vec![row(b"s\0\0\0\0\0\0\0\x02", &value(1, 1))], "of an entry that was not applied"),
            (vec![row(b"s\0\0\0\0\0\0\0\x01", &value(0, 1))], "no lowest open number"),
        ] {
            let error = SessionTable::from_rows(&rows, 9).expect_err("damaged rows");
            assert_eq!(error.what, what);
        }
    }

    #[test]
    fn each_sequence_takes_effect_once_however_requests_are_pipelined_repeated_and_reordered() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut table = SessionTable::default();
            // The durable copy, built from the changed rows. It is reloaded at random, as after a crash.
            let mut durable = BTreeMap::new();
            let mut applied: BTreeMap<(u64, u64), u64> = BTreeMap::new();
            let mut first_answers: BTreeMap<(u64, u64), Bytes> = BTreeMap::new();
            let mut in_flight: Vec<SessionRequest> = Vec::new();
            let mut clients: Vec<(u64, u64, BTreeSet<u64>)> = Vec::new();
            for index in 1..1500 {
                match random.random_range(0..10) {
                    0 if clients.len() < 4 => {
                        table.open(index);
                        clients.push((index, 1, BTreeSet::new()));
                    }
                    0..=4 if !clients.is_empty() => {
                        let client = random.random_range(0..clients.len());
                        let (session, next, open) = &mut clients[client];
                        open.insert(*next);
                        // A client may settle any of its open requests, whether it has an answer or has given up.
                        while open.len() > random.random_range(1..12) {
                            open.pop_first();
                        }
                        let lowest_open = *open.first().expect("just inserted");
                        let copies = random.random_range(1..4);
                        in_flight.extend((0..copies).map(|_| request(*session, *next, lowest_open)));
                        *next += 1;
                    }
                    _ if !in_flight.is_empty() => {
                        let any = random.random_range(0..in_flight.len());
                        let request = in_flight.swap_remove(any);
                        let key = (request.session, request.sequence);
                        let command = request.sequence.to_be_bytes();
                        match table.admit(index, request, &command) {
                            Admission::Apply => {
                                *applied.entry(key).or_default() += 1;
                                let answer = Bytes::from(index.to_string());
                                table.record(request, &command, &answer);
                                first_answers.insert(key, answer);
                            }
                            Admission::Done(answer) => assert_eq!(answer, first_answers[&key], "seed {seed}"),
                            Admission::Superseded => {}
                            Admission::Reused => panic!("each number has one command, seed {seed}"),
                            Admission::Gone => panic!("four sessions are never evicted, seed {seed}"),
                        }
                    }
                    _ => {}
                }
                for (key, value) in table.take_changes() {
                    match value {
                        Some(value) => durable.insert(key, value),
                        None => durable.remove(&key),
                    };
                }
                if random.random_range(0..50) == 0 {
                    let rows: Vec<_> = durable.clone().into_iter().collect();
                    let reloaded = SessionTable::from_rows(&rows, index).expect("own rows");
                    assert_eq!(reloaded, table, "seed {seed}");
                    table = reloaded;
                }
            }
            assert!(applied.values().all(|times| *times == 1), "seed {seed}: {applied:?}");
            assert!(!applied.is_empty());
        }
    }
}
