//! A group's *API label* names the state machine that its nodes must run, such as `etcd`.
//!
//! The label is field 5 of the group's metadata, so it is read together with the UUID and never changes. Only groups of
//! level 2 have one: a release that would ignore the field refuses their ballot.

use bytes::Bytes;
use prost::Message;

use super::path::valid_group_name;
use super::record::{self, Genesis, Record, RecordError};

#[derive(Clone, PartialEq, Message)]
struct GenesisExtension {
    #[prost(string, optional, tag = "5")]
    api: Option<String>,
}

/// Returns whether `api` can be a label. The rules are those of a group's name.
pub fn is_valid_api(api: &str) -> bool {
    valid_group_name(api)
}

/// Encodes a group's metadata with its label. Without one, this equals [`record::seal`].
pub fn encode_genesis(genesis: &Genesis, api: Option<&str>) -> Bytes {
    record::seal_extended(genesis, &GenesisExtension { api: api.map(str::to_owned) })
}

/// Decodes a group's metadata and its label.
///
/// # Errors
/// As for [`record::open`], and if the label is invalid.
pub fn decode_genesis(bytes: &Bytes) -> Result<(Genesis, Option<String>), RecordError> {
    let genesis = record::open(bytes, None)?;
    match GenesisExtension::decode(bytes.clone()) {
        Ok(GenesisExtension { api }) if api.as_deref().is_none_or(is_valid_api) => Ok((genesis, api)),
        _ => Err(RecordError::Field { kind: Genesis::KIND, field: "api" }),
    }
}
