//! The stored form of a typed value: a marker, a format byte, and MessagePack with field names.
//!
//! JSON would let a restored replica differ from the others: it turns NaN into `null`, and serde_json parses floats
//! inexactly by default. It also cannot encode a map whose keys are tuples or structs.

use std::any::type_name;
use std::fmt::Display;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{fingerprint, shape};
use crate::MachineError;
use crate::ops::monitor::printable::Printable;

/// No UTF-8 text and no MessagePack value starts with 0xc1.
const MARKER: &[u8] = b"\xc1bq";
const FORMAT: u8 = 1;
const MESSAGE_DEPTH_MAX: usize = 64;
/// The state needs room to nest the values of any accepted command.
pub(super) const STATE_DEPTH_MAX: usize = 2 * MESSAGE_DEPTH_MAX;
/// An enum variant with fields is two levels in MessagePack.
const DECODE_DEPTH_MAX: usize = 2 * STATE_DEPTH_MAX + 2;
const EXCERPT_BYTES: usize = 48;

/// A value of a [`TypedStateMachine`](crate::TypedStateMachine) cannot be encoded or decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot {action} {type_name}: {cause}")]
pub struct CodecError {
    action: &'static str,
    type_name: &'static str,
    cause: String,
}

fn error<T>(action: &'static str, cause: impl Display) -> CodecError {
    CodecError { action, type_name: type_name::<T>(), cause: cause.to_string() }
}

pub(crate) fn encode_command<T: Serialize + DeserializeOwned>(command: &T) -> Result<Bytes, CodecError> {
    // A command that cannot be decoded would stop every replica.
    let bytes = encode(command)?;
    decode::<T>(&bytes).map(|_| bytes)
}

/// Decodes the committed command at `index`, passes it to `apply`, and encodes and fingerprints the answer.
pub(crate) fn apply<C: DeserializeOwned, A: Serialize>(
    index: u64,
    command: &[u8],
    apply: impl FnOnce(C) -> Result<A, MachineError>,
) -> Result<Bytes, MachineError> {
    // Every version of a service rejects unmarked bytes. Marked ones were decoded by their sender, which will apply them.
    if !is_marked(command) {
        return Ok(Bytes::from_static(b"not applied: not a typed command"));
    }
    let command = decode(command)
        .map_err(|error| MachineError::new(format!("{error}; run a version of the service that knows this command")))?;
    let answer = apply(command)?;
    let encoded = encode(&answer).inspect(|encoded| fingerprint::record(&answer, encoded));
    Ok(encoded.unwrap_or_else(|error| {
        tracing::warn!(index, error = %Printable(&error), "command was applied, but its answer cannot be encoded");
        // Sessions store answers, so this text must not vary between replicas.
        Bytes::from_static(b"answer cannot be encoded; see the log")
    }))
}

pub(crate) fn is_marked(bytes: &[u8]) -> bool {
    bytes.starts_with(MARKER)
}

pub(crate) fn encode<T: Serialize>(message: &T) -> Result<Bytes, CodecError> {
    encode_within(message, MESSAGE_DEPTH_MAX)
}

pub(super) fn encode_state<T: Serialize>(state: &T) -> Result<Bytes, CodecError> {
    encode_within(state, STATE_DEPTH_MAX)
}

fn encode_within<T: Serialize>(value: &T, depth_max: usize) -> Result<Bytes, CodecError> {
    shape::check(value, depth_max).map_err(|cause| error::<T>("encode", cause))?;
    let mut bytes = [MARKER, &[FORMAT]].concat();
    // Inside tagged enums and flattened structs, serde decodes only the human-readable form of types such as `IpAddr`.
    let mut serializer = rmp_serde::Serializer::new(&mut bytes).with_struct_map().with_human_readable();
    value.serialize(&mut serializer).map_err(|cause| error::<T>("encode", cause))?;
    Ok(bytes.into())
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let failed = |cause: String| error::<T>("decode", cause);
    let mut body = match bytes.strip_prefix(MARKER) {
        Some([FORMAT, body @ ..]) => body,
        Some([format, ..]) => return Err(failed(format!("unknown format={format}, expected {FORMAT}"))),
        _ => return Err(failed(format!("found \"{}\"", bytes[..bytes.len().min(EXCERPT_BYTES)].escape_ascii()))),
    };
    let mut deserializer = rmp_serde::Deserializer::new(&mut body).with_human_readable();
    deserializer.set_max_depth(DECODE_DEPTH_MAX);
    let value = T::deserialize(&mut deserializer).map_err(|cause| failed(cause.to_string()))?;
    match body.len() {
        0 => Ok(value),
        trailing => Err(failed(format!("trailing bytes={trailing}"))),
    }
}
