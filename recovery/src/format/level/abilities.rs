//! What a node's registration says about the formats that its process supports.

use bytes::Bytes;
use prost::Message;

use super::LEVEL_MAX;
use crate::format::record::{self, Registration};

/// Further fields of a registration. That stays at format 1, which every peer must read. An older release ignores the
/// fields that it does not know, and drops them when it registers.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Abilities {
    #[prost(uint32, tag = "6")]
    pub(super) level: u32,
    #[prost(bool, tag = "7")]
    pub(crate) has_store_client: bool,
    #[prost(bool, tag = "8")]
    pub(crate) reads_compressed: bool,
}

impl Abilities {
    /// Reads them from a registration whose checksum has been verified.
    pub(crate) fn of(registration: &Bytes) -> Self {
        Self::decode(registration.clone()).unwrap_or_default()
    }
}

/// Encodes the registration of a node of this release.
pub fn encode_own_registration(registration: &Registration, has_store_client: bool) -> Bytes {
    record::seal_extended(registration, &Abilities { level: LEVEL_MAX, has_store_client, reads_compressed: true })
}
