//! What the session table forgets to stay within its limits.
//!
//! Two builds of a service may encode equal answers with different lengths, as after a new optional field. Sizes therefore
//! decide only whether a retry gets its answer. Counts alone decide whether a request is applied.

use bytes::Bytes;

use super::{DIGEST_BYTES, RowKey, SessionTable};
use crate::command::{RANDOM_SESSION_IDS, SessionRequest};

/// The maximum number of sessions. Opening another evicts the least recently used.
pub const SESSIONS_MAX: usize = 1024;
/// The maximum number of open answers per session. Another one settles the lowest.
pub const OPEN_ANSWERS_MAX: usize = 1024;
/// The maximum total size of a session's open answers, unless the newest one is larger.
pub const SESSION_BYTES_MAX: usize = 256 * 1024;
/// The maximum total size of all sessions' answers, unless a single session's are larger.
pub const TABLE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The maximum number of all sessions' open answers. Another one evicts the least recently used session.
pub(super) const TABLE_ANSWERS_MAX: usize = TABLE_BYTES_MAX / (ANSWER_OVERHEAD_BYTES + DIGEST_BYTES);
// Added to each answer's size, for the memory that holds it.
const ANSWER_OVERHEAD_BYTES: usize = 64;
/// What remains of a dropped answer. Any other is longer, because it begins with its command's digest.
pub(super) const DROPPED: &[u8] = &[0];

pub(super) fn cost(answer: &Bytes) -> usize {
    ANSWER_OVERHEAD_BYTES + answer.len()
}

impl SessionTable {
    /// Makes room for the answer to `request`, which has just been added.
    pub(super) fn enforce_limits(&mut self, request: SessionRequest) {
        if self.sessions[&request.session].answers.len() > OPEN_ANSWERS_MAX {
            self.settle_lowest(request.session);
        }
        while self.answers > TABLE_ANSWERS_MAX {
            self.evict_least_used();
        }
        // No log of release 0.1.8 opens such a session, and those logs must replay as they were applied.
        if self.sessions.range(RANDOM_SESSION_IDS).next().is_some() {
            self.drop_answers(request);
        } else {
            self.evict_by_size(request.session);
        }
    }

    pub(super) fn evict_least_used(&mut self) {
        if let Some((_, &id)) = self.by_use.first_key_value() {
            self.close(id);
        }
    }

    fn drop_answers(&mut self, SessionRequest { session: id, sequence, .. }: SessionRequest) {
        while self.sessions[&id].bytes > SESSION_BYTES_MAX {
            let Some(lowest) = self.kept_answers(id).find(|kept| *kept != sequence) else { break };
            self.drop_answer(id, lowest);
        }
        while self.bytes > TABLE_BYTES_MAX {
            let has_answers = |other: &u64| *other != id && self.has_kept_answers(*other);
            let Some(least_used) = self.by_use.values().copied().find(has_answers) else { break };
            for kept in Vec::from_iter(self.kept_answers(least_used)) {
                self.drop_answer(least_used, kept);
            }
        }
    }

    fn evict_by_size(&mut self, id: u64) {
        while self.sessions[&id].bytes > SESSION_BYTES_MAX && self.sessions[&id].answers.len() > 1 {
            self.settle_lowest(id);
        }
        while self.bytes > TABLE_BYTES_MAX && self.sessions.len() > 1 {
            self.evict_least_used();
        }
    }

    fn settle_lowest(&mut self, id: u64) {
        let (lowest, _) = self.sessions[&id].answers.first_key_value().expect("an overflowing session has answers");
        self.settle(id, lowest + 1);
    }

    /// The numbers of a session's answers that have not been dropped.
    fn kept_answers(&self, id: u64) -> impl Iterator<Item = u64> {
        self.sessions[&id].answers.iter().filter(|(_, answer)| *answer != DROPPED).map(|(sequence, _)| *sequence)
    }

    fn has_kept_answers(&self, id: u64) -> bool {
        let session = &self.sessions[&id];
        session.bytes > session.answers.len() * (ANSWER_OVERHEAD_BYTES + DROPPED.len())
    }

    fn drop_answer(&mut self, id: u64, sequence: u64) {
        let session = self.sessions.get_mut(&id).expect("the session exists");
        let answer = session.answers.insert(sequence, Bytes::from_static(DROPPED)).expect("the answer is kept");
        let freed = answer.len() - DROPPED.len();
        session.bytes -= freed;
        self.bytes -= freed;
        self.changed.insert(RowKey { session: id, sequence: Some(sequence) });
    }
}
