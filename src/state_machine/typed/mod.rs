//! State machines over serde types. [`Typed`] supplies the encoding and the snapshots.

mod canonical;
pub(crate) mod codec;
pub(crate) mod fingerprint;
mod shape;

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::codec::CodecError;
use super::stamp::Stamp;
use super::traits::{MachineError, Restore, Snapshot, StateMachine};
use crate::state_machine::traits::CHUNK_BYTES_MAX;

/// The query that returns the Rust type name of a typed state machine. The name is compared only within one process.
pub(crate) const TYPE_QUERY: &[u8] = b"\xc1type";

/// A deterministic state machine whose state, commands and queries are serde types.
///
/// Pass the initial state, which must be the same on every node, to [`Node::join_typed`](crate::Node::join_typed). The
/// state lives in memory and is rebuilt from a snapshot and the log at every start. A snapshot clones it, so keep large
/// values in [`Bytes`] or `Arc`. Bound its size in [`apply`](Self::apply): nothing warns of the group's state limit, and
/// without a snapshot store, snapshots and then writes fail once it exceeds twice that limit by 40 MiB.
///
/// # Encoding
///
/// Values are stored as MessagePack with field and variant names. Floats are exact, and map keys may have any type.
/// The library refuses to encode:
///
/// - `Some(None)` and `Some(())`, which would decode as `None`. Use an enum instead.
/// - Nesting deeper than 64 levels, or 128 in the state.
/// - A command or state that its own type cannot decode.
///
/// Such a command is rejected before it is proposed. Such a state makes snapshots fail, which the group's health reports.
/// With such an answer, the command takes effect, but the call fails with `TypedError::AnswerLost`.
/// A `#[serde(skip)]` field is lost in a snapshot, so no answer may depend on it.
///
/// serde treats a `Vec<u8>` as a list of numbers, and MessagePack needs two bytes for each number above 127. Mark such a
/// field with `#[serde(with = "serde_bytes")]`. To use [`Bytes`] instead, enable the feature `serde` of the crate `bytes`.
///
/// # Changing the types
///
/// New code must decode old commands and snapshots, so give new fields a `#[serde(default)]`. Nodes are upgraded one at a
/// time, so a change of the state or the behaviour needs a new [version](Self::supported_versions): leave new fields
/// unused until [`upgrade_to`](Self::upgrade_to) is called. A replica that cannot decode a command stops until it is
/// upgraded. Unknown fields are ignored, unless you use `#[serde(deny_unknown_fields)]`.
///
/// # Comparison of answers
///
/// Replicas compare their answers by value, and report a difference as [`Diverged`](crate::ReasonCode::Diverged). An
/// answer may hold a `HashMap`, a `HashSet` or a `BinaryHeap`. The comparison prefers a missed difference to a false
/// alarm, so it ignores:
///
/// - The order of any collection but a `Vec`, a `VecDeque`, a `LinkedList`, a slice, an array or a tuple. It also ignores
///   that of `serde_json::Value`s, and that of a list in a flattened enum, because either may have been a set.
/// - A struct's field that is `None`, zero, `false` or empty, or a struct or tuple of such values. A newer build may
///   therefore add one. Every key of a map counts, except one of a JSON object whose value is null.
/// - The sign of zero, and the differences between NaNs.
///
/// Any other change of an answer's type can be a divergence, such as one from a `Vec` to a set, or from a struct to a map.
pub trait TypedStateMachine: Clone + Serialize + DeserializeOwned + Send + 'static {
    /// A change to the state.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command. Use a `Result` if commands can be rejected.
    type Answer: Serialize + DeserializeOwned;
    /// A read-only request.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type QueryAnswer: Serialize + DeserializeOwned;

    /// Applies a committed command.
    ///
    /// Must not panic, and must not depend on a clock, on randomness or on the iteration order of a `HashMap`. For the
    /// first two, use a [stamp](Self::set_stamp).
    fn apply(&mut self, command: Self::Command) -> Self::Answer;

    /// Runs a read-only query.
    fn query(&self, query: Self::Query) -> Self::QueryAnswer;

    /// Returns the versions that this code implements. See [`StateMachine::supported_versions`].
    fn supported_versions(&self) -> RangeInclusive<u32> {
        1..=1
    }

    /// Returns the lowest version that knows this command. See [`StateMachine::command_version`].
    fn version_of(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// Migrates the state to the next version. See [`StateMachine::upgrade_to`].
    fn upgrade_to(&mut self, version: u32) {
        let _ = version;
    }

    /// Returns whether commands need a stamp. See [`StateMachine::uses_stamps`].
    fn uses_stamps(&self) -> bool {
        false
    }

    /// Gives the next command its time and seed. A `#[serde(skip)]` field can hold them. See [`StateMachine::set_stamp`].
    fn set_stamp(&mut self, stamp: Stamp) {
        let _ = stamp;
    }

    /// Returns a hash of the state for replicas to compare. See [`StateMachine::state_digest`].
    fn state_digest(&self, index: u64) -> Option<u64> {
        let _ = index;
        None
    }

    /// Returns whether the state machine needs group time. See [`StateMachine::uses_time`].
    fn uses_time(&self) -> bool {
        false
    }

    /// Sets the group time and handles every deadline at or before it. See [`StateMachine::advance_time`].
    fn advance_time(&mut self, now: Duration) {
        let _ = now;
    }

    /// Returns the earliest deadline, in group time. See [`StateMachine::next_deadline`].
    fn next_deadline(&self) -> Option<Duration> {
        None
    }

    /// Reports a restore from a backup that may lack writes. See [`StateMachine::writes_lost`].
    fn writes_lost(&mut self, index: u64) {
        let _ = index;
    }
}

/// Adapts a [`TypedStateMachine`] to [`StateMachine`].
///
/// Its associated functions convert values for the interfaces that use bytes, such as the test kit and backups.
/// Proposed bytes that are not an encoded command have no effect on any replica.
#[derive(Clone, Debug, Default)]
pub struct Typed<M>(M);

impl<M: TypedStateMachine> Typed<M> {
    /// Wraps the initial state.
    pub fn new(initial: M) -> Self {
        Self(initial)
    }

    /// Encodes a command. Propose it only to a group of `M`: the replicas of another type would stop at it.
    ///
    /// # Errors
    /// If the command would not [survive encoding](TypedStateMachine#encoding).
    pub fn encode_command(command: &M::Command) -> Result<Bytes, CodecError> {
        codec::encode_command(command)
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// If the bytes are not a command of `M`.
    pub fn decode_command(bytes: &[u8]) -> Result<M::Command, CodecError> {
        codec::decode(bytes)
    }

    /// Decodes the answer to a command.
    ///
    /// # Errors
    /// If the bytes are not an answer of `M`.
    pub fn decode_answer(bytes: &[u8]) -> Result<M::Answer, CodecError> {
        codec::decode(bytes)
    }

    /// Encodes a query.
    ///
    /// # Errors
    /// If the query would not [survive encoding](TypedStateMachine#encoding).
    pub fn encode_query(query: &M::Query) -> Result<Bytes, CodecError> {
        codec::encode(query)
    }

    /// Decodes the answer to a query.
    ///
    /// # Errors
    /// If the bytes are not a query answer of `M`.
    pub fn decode_query_answer(bytes: &[u8]) -> Result<M::QueryAnswer, CodecError> {
        codec::decode(bytes)
    }
}

impl<M: TypedStateMachine> StateMachine for Typed<M> {
    /// Panics if [`try_apply`](Self::try_apply) fails, so that a wrapper which calls this method also stops its replica.
    fn apply(&mut self, index: u64, command: &Bytes) -> Bytes {
        self.try_apply(index, command).unwrap_or_else(|error| panic!("{error}"))
    }

    fn try_apply(&mut self, index: u64, command: &Bytes) -> Result<Bytes, MachineError> {
        codec::apply(index, command, |command| Ok(self.0.apply(command)))
    }

    fn supported_versions(&self) -> RangeInclusive<u32> {
        self.0.supported_versions()
    }

    fn command_version(&self) -> Option<fn(&[u8]) -> u32> {
        Some(|command| codec::decode(command).map_or(1, |command| M::version_of(&command)))
    }

    fn upgrade_to(&mut self, version: u32) -> Result<(), MachineError> {
        self.0.upgrade_to(version);
        Ok(())
    }

    fn uses_stamps(&self) -> bool {
        self.0.uses_stamps()
    }

    fn set_stamp(&mut self, stamp: Stamp) {
        self.0.set_stamp(stamp);
    }

    fn state_digest(&self, index: u64) -> Option<u64> {
        self.0.state_digest(index)
    }

    fn uses_time(&self) -> bool {
        self.0.uses_time()
    }

    fn advance_time(&mut self, _index: u64, now: Duration) -> Result<(), MachineError> {
        self.0.advance_time(now);
        Ok(())
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.0.next_deadline()
    }

    fn writes_lost(&mut self, index: u64) -> Result<(), MachineError> {
        self.0.writes_lost(index);
        Ok(())
    }

    fn has_typed_commands(&self) -> bool {
        true
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, MachineError> {
        if query == TYPE_QUERY {
            return Ok(std::any::type_name::<M>().into());
        }
        codec::decode(query).and_then(|query| codec::encode(&self.0.query(query))).map_err(machine_error)
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        Ok(Box::new(TypedSnapshot(self.0.clone())))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        Ok(Box::new(TypedRestore { state: &mut self.0, bytes: Vec::new() }))
    }
}

fn machine_error(error: CodecError) -> MachineError {
    MachineError::new(error.to_string())
}

struct TypedSnapshot<M>(M);

impl<M: TypedStateMachine> Snapshot for TypedSnapshot<M> {
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        let bytes = codec::encode_state(&self.0).map_err(machine_error)?;
        drop(self);
        // The WAL is trimmed behind a snapshot, so an unreadable one would lose the state.
        codec::decode::<M>(&bytes).map_err(machine_error)?;
        bytes.chunks(CHUNK_BYTES_MAX).try_for_each(|part| chunk(bytes.slice_ref(part)))
    }

    fn content_hash(&self) -> Option<[u8; 32]> {
        // `write_to` reports why a state cannot be encoded.
        shape::check(&self.0, codec::STATE_DEPTH_MAX).and_then(|()| canonical::hash(&self.0)).ok()
    }
}

struct TypedRestore<'a, M> {
    state: &'a mut M,
    bytes: Vec<u8>,
}

impl<M: TypedStateMachine> Restore for TypedRestore<'_, M> {
    fn write(&mut self, chunk: Bytes) -> Result<(), MachineError> {
        self.bytes.extend_from_slice(&chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, _applied: u64, _rows: &[(Bytes, Bytes)]) -> Result<(), MachineError> {
        *self.state = codec::decode(&self.bytes).map_err(machine_error)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
