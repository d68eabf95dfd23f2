//! What a node's registration says about its process: its release, and the formats that it supports.

use bytes::Bytes;
use prost::Message;

use super::LEVEL_MAX;
use crate::format::record::{self, Registration};

const RELEASE_BYTES_MAX: usize = 64;

/// Further fields of a registration. The registration stays at format 1, which every peer must read. An older release
/// ignores the fields that it does not know, and drops them when it registers.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Abilities {
    #[prost(uint32, tag = "6")]
    pub(super) level: u32,
    #[prost(bool, tag = "7")]
    pub(crate) has_store_client: bool,
    #[prost(bool, tag = "8")]
    pub(crate) reads_compressed: bool,
    /// The node's release, which only operators use. The field holds bytes rather than a string, so that no value can
    /// make the registration unreadable.
    #[prost(bytes = "bytes", tag = "9")]
    pub(super) release: Bytes,
}

impl Abilities {
    /// Reads the abilities from a registration whose checksum has been verified.
    pub(crate) fn of(registration: &Bytes) -> Self {
        Self::decode(registration.clone()).unwrap_or_default()
    }

    /// Returns the release, or `None` if the registration has none, or its text cannot be a version.
    pub(crate) fn release(&self) -> Option<String> {
        let is_version = self.release.iter().all(|byte| byte.is_ascii_alphanumeric() || b".+-".contains(byte));
        if !is_version || !(1..=RELEASE_BYTES_MAX).contains(&self.release.len()) {
            return None;
        }
        String::from_utf8(self.release.to_vec()).ok()
    }
}

/// Encodes the registration of a node of this release.
pub fn encode_own_registration(registration: &Registration, has_store_client: bool) -> Bytes {
    encode_registration_of(registration, has_store_client, env!("CARGO_PKG_VERSION"))
}

/// Like [`encode_own_registration`], but names another release, or none if `release` is empty.
pub fn encode_registration_of(registration: &Registration, has_store_client: bool, release: &str) -> Bytes {
    let release = Bytes::copy_from_slice(release.as_bytes());
    let abilities = Abilities { level: LEVEL_MAX, has_store_client, reads_compressed: true, release };
    record::seal_extended(registration, &abilities)
}
