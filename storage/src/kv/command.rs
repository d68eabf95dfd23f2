//! The protobuf messages of the key-value state machine: commands, queries and their results.
//!
//! An older release answers a command that it does not know with `Invalid`. Every node of a group must therefore
//! support a new command before it is proposed, or the replicas diverge.

use bytes::{Bytes, BytesMut};
use prost::Message;

/// The maximum length of a key. A key must not be empty.
pub const KEY_BYTES_MAX: usize = 4 << 10;
/// The maximum length of a value. A proposal's size limit allows slightly less.
pub const VALUE_BYTES_MAX: usize = 512 << 10;
/// The size of the buffers that encoded responses share. A retained response keeps at most this much other memory
/// alive.
const ANSWERS_BYTES: usize = 4 << 10;

/// A change to the state.
#[derive(Clone, PartialEq, prost::Message)]
pub struct KvCommand {
    /// The command.
    #[prost(oneof = "kv_command::Command", tags = "1, 2, 3")]
    pub command: Option<kv_command::Command>,
}

/// The kinds of [`KvCommand`].
pub mod kv_command {
    use bytes::Bytes;

    /// One command.
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum Command {
        /// Sets a value.
        #[prost(message, tag = "1")]
        Put(Put),
        /// Removes a key. An absent key is not an error.
        #[prost(message, tag = "2")]
        Delete(Delete),
        /// Sets or removes a key if it has the expected value.
        #[prost(message, tag = "3")]
        CompareAndSet(CompareAndSet),
    }

    /// Sets `key` to `value`.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Put {
        /// 1 byte to [`KEY_BYTES_MAX`](crate::KEY_BYTES_MAX).
        #[prost(bytes = "bytes", tag = "1")]
        pub key: Bytes,
        /// At most [`VALUE_BYTES_MAX`](crate::VALUE_BYTES_MAX).
        #[prost(bytes = "bytes", tag = "2")]
        pub value: Bytes,
    }

    /// Removes `key`.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Delete {
        /// The key.
        #[prost(bytes = "bytes", tag = "1")]
        pub key: Bytes,
    }

    /// Sets `key` to `value`, or removes it, if its value is `expected`.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct CompareAndSet {
        /// The key.
        #[prost(bytes = "bytes", tag = "1")]
        pub key: Bytes,
        /// `None`: the key must be absent.
        #[prost(bytes = "bytes", optional, tag = "2")]
        pub expected: Option<Bytes>,
        /// `None`: the key is removed.
        #[prost(bytes = "bytes", optional, tag = "3")]
        pub value: Option<Bytes>,
    }
}

/// The result of a command.
#[derive(Clone, PartialEq, prost::Message)]
pub struct KvResponse {
    /// The outcome.
    #[prost(oneof = "kv_response::Response", tags = "1, 2, 3, 4")]
    pub response: Option<kv_response::Response>,
}

/// The kinds of [`KvResponse`].
pub mod kv_response {
    use bytes::Bytes;

    /// One outcome. Only `Done` changed the state.
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum Response {
        /// It took effect.
        #[prost(message, tag = "1")]
        Done(Done),
        /// The value was not as expected.
        #[prost(message, tag = "2")]
        Conflict(Conflict),
        /// The command would grow the state beyond its limit.
        #[prost(message, tag = "3")]
        StateFull(StateFull),
        /// The bytes are not a valid command.
        #[prost(message, tag = "4")]
        Invalid(Invalid),
    }

    /// The command took effect.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Done {
        /// Index of its entry.
        #[prost(uint64, tag = "1")]
        pub index: u64,
    }

    /// The value was not as expected.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Conflict {
        /// The current value, or `None` if the key is absent.
        #[prost(bytes = "bytes", optional, tag = "1")]
        pub current: Option<Bytes>,
    }

    /// The command would grow the state beyond its limit. Deletes, and puts that do not grow it, are still accepted.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct StateFull {
        /// The total size of all keys and values.
        #[prost(uint64, tag = "1")]
        pub bytes: u64,
        /// The limit.
        #[prost(uint64, tag = "2")]
        pub limit: u64,
    }

    /// The bytes are not a valid command.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Invalid {
        /// What is wrong.
        #[prost(string, tag = "1")]
        pub reason: String,
    }
}

/// A read-only query of the state.
#[derive(Clone, PartialEq, prost::Message)]
pub struct KvQuery {
    /// The query.
    #[prost(oneof = "kv_query::Query", tags = "1, 2")]
    pub query: Option<kv_query::Query>,
}

/// The kinds of [`KvQuery`].
pub mod kv_query {
    use bytes::Bytes;

    /// One query.
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum Query {
        /// A key's value.
        #[prost(message, tag = "1")]
        Get(Get),
        /// Pairs in the order of their keys.
        #[prost(message, tag = "2")]
        Scan(Scan),
    }

    /// Asks for a key's value.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Get {
        /// The key.
        #[prost(bytes = "bytes", tag = "1")]
        pub key: Bytes,
    }

    /// Asks for the pairs whose keys start with a prefix.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Scan {
        /// The prefix of the keys. An empty prefix matches all keys.
        #[prost(bytes = "bytes", tag = "1")]
        pub prefix: Bytes,
        /// Returns only keys greater than this one. To continue a scan, pass the last key of its previous answer.
        #[prost(bytes = "bytes", optional, tag = "2")]
        pub after: Option<Bytes>,
        /// The maximum number of pairs. 0 means [`SCAN_PAIRS_MAX`](crate::SCAN_PAIRS_MAX).
        #[prost(uint32, tag = "3")]
        pub limit: u32,
    }
}

/// The answer to a query.
#[derive(Clone, PartialEq, prost::Message)]
pub struct KvAnswer {
    /// The answer.
    #[prost(oneof = "kv_answer::Answer", tags = "1, 2")]
    pub answer: Option<kv_answer::Answer>,
}

/// The kinds of [`KvAnswer`].
pub mod kv_answer {
    use bytes::Bytes;

    /// One answer.
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum Answer {
        /// The answer to a get.
        #[prost(message, tag = "1")]
        Value(Value),
        /// The answer to a scan.
        #[prost(message, tag = "2")]
        Pairs(Pairs),
    }

    /// A key's value.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Value {
        /// `None` if the key is absent.
        #[prost(bytes = "bytes", optional, tag = "1")]
        pub value: Option<Bytes>,
    }

    /// Pairs in the order of their keys.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Pairs {
        /// The pairs.
        #[prost(message, repeated, tag = "1")]
        pub pairs: Vec<super::KvPair>,
        /// Whether more pairs match. To get them, scan again after the last key.
        #[prost(bool, tag = "2")]
        pub more: bool,
    }
}

/// A key and its value.
#[derive(Clone, PartialEq, prost::Message)]
pub struct KvPair {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

impl KvCommand {
    /// Sets `key` to `value`.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        let put = kv_command::Put { key: key.into(), value: value.into() };
        Self { command: Some(kv_command::Command::Put(put)) }
    }

    /// Removes `key`.
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Self { command: Some(kv_command::Command::Delete(kv_command::Delete { key: key.into() })) }
    }

    /// Sets `key` to `value`, or removes it, if it is `expected`; `None` means absent.
    pub fn compare_and_set(key: impl Into<Bytes>, expected: Option<Bytes>, value: Option<Bytes>) -> Self {
        let set = kv_command::CompareAndSet { key: key.into(), expected, value };
        Self { command: Some(kv_command::Command::CompareAndSet(set)) }
    }
}

impl From<KvCommand> for Bytes {
    fn from(command: KvCommand) -> Self {
        command.encode_to_vec().into()
    }
}

impl From<KvQuery> for Bytes {
    fn from(query: KvQuery) -> Self {
        query.encode_to_vec().into()
    }
}

impl TryFrom<Bytes> for KvResponse {
    type Error = prost::DecodeError;

    fn try_from(bytes: Bytes) -> Result<Self, Self::Error> {
        Self::decode(bytes)
    }
}

impl TryFrom<Bytes> for KvAnswer {
    type Error = prost::DecodeError;

    fn try_from(bytes: Bytes) -> Result<Self, Self::Error> {
        Self::decode(bytes)
    }
}

impl KvResponse {
    pub(super) fn done(index: u64) -> Self {
        Self { response: Some(kv_response::Response::Done(kv_response::Done { index })) }
    }

    pub(super) fn conflict(current: Option<Bytes>) -> Self {
        Self { response: Some(kv_response::Response::Conflict(kv_response::Conflict { current })) }
    }

    pub(super) fn state_full(bytes: u64, limit: u64) -> Self {
        Self { response: Some(kv_response::Response::StateFull(kv_response::StateFull { bytes, limit })) }
    }

    /// `reason` must be our own text. A decoder's message could differ between releases, and then so would the
    /// replicas' responses.
    pub(super) fn invalid(reason: &'static str) -> Self {
        Self { response: Some(kv_response::Response::Invalid(kv_response::Invalid { reason: reason.to_owned() })) }
    }
}

impl KvQuery {
    /// Asks for the value of `key`.
    pub fn get(key: impl Into<Bytes>) -> Self {
        Self { query: Some(kv_query::Query::Get(kv_query::Get { key: key.into() })) }
    }

    /// Asks for at most `limit` pairs whose keys start with `prefix` and are greater than `after`.
    pub fn scan(prefix: impl Into<Bytes>, after: Option<Bytes>, limit: u32) -> Self {
        Self { query: Some(kv_query::Query::Scan(kv_query::Scan { prefix: prefix.into(), after, limit })) }
    }
}

impl KvAnswer {
    pub(crate) fn value(value: Option<Bytes>) -> Self {
        Self { answer: Some(kv_answer::Answer::Value(kv_answer::Value { value })) }
    }

    pub(super) fn pairs(pairs: Vec<KvPair>, more: bool) -> Self {
        Self { answer: Some(kv_answer::Answer::Pairs(kv_answer::Pairs { pairs, more })) }
    }
}

/// Encodes responses into shared buffers. Most have only a few bytes, and many are produced at once.
#[derive(Default)]
pub(super) struct Answers {
    /// The scratch buffer in which a response is encoded.
    place: Vec<u8>,
    /// The unused rest of the current shared buffer.
    room: BytesMut,
}

impl Answers {
    pub(super) fn encode(&mut self, response: &KvResponse) -> Bytes {
        self.place.clear();
        response.encode_raw(&mut self.place);
        if self.place.len() > ANSWERS_BYTES {
            return std::mem::take(&mut self.place).into();
        }
        if self.room.capacity() < self.place.len() {
            self.room = BytesMut::with_capacity(ANSWERS_BYTES);
        }
        self.room.extend_from_slice(&self.place);
        self.room.split().freeze()
    }
}

/// Checks the lengths of a command's key and values.
pub(super) fn check(command: &kv_command::Command) -> Result<(), &'static str> {
    use kv_command::Command;
    let (key, values) = match command {
        Command::Put(put) => (&put.key, [Some(&put.value), None]),
        Command::Delete(delete) => (&delete.key, [None, None]),
        Command::CompareAndSet(set) => (&set.key, [set.value.as_ref(), set.expected.as_ref()]),
    };
    check_key(key)?;
    match values.into_iter().flatten().all(|value| value.len() <= VALUE_BYTES_MAX) {
        true => Ok(()),
        false => Err("value is longer than 512 KiB"),
    }
}

pub(super) fn check_key(key: &[u8]) -> Result<(), &'static str> {
    match key.len() {
        0 => Err("key is empty"),
        1..=KEY_BYTES_MAX => Ok(()),
        _ => Err("key is longer than 4 KiB"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_stay_what_they_are_while_others_are_given_whatever_their_length() {
        let mut answers = Answers::default();
        let lengths = [0, 5, ANSWERS_BYTES - 9, ANSWERS_BYTES, 100_000, 1, 3000, 3000];
        let responses: Vec<_> = (0..40)
            .map(|number: usize| KvResponse::conflict(Some(vec![number as u8; lengths[number % 8]].into())))
            .collect();
        let given: Vec<Bytes> = responses.iter().map(|response| answers.encode(response)).collect();
        for (response, answer) in responses.iter().zip(given) {
            assert_eq!(KvResponse::decode(answer).as_ref(), Ok(response));
        }
    }
}
