//! What a node's registration says about its process: its release, and the formats that it supports.

use bytes::Bytes;

use super::configuration::LEVEL;
use super::record::{FORMAT, Registration, Uuid};

const RELEASE_BYTES_MAX: usize = 64;

impl Registration {
    /// Returns the registration of a process of this release. The caller adds its incarnation, nonce and addresses.
    pub fn new(cluster: Uuid, has_store_client: bool) -> Self {
        Self {
            format: FORMAT,
            uuid: cluster.to_bytes(),
            level: LEVEL,
            has_store_client,
            reads_compressed: true,
            release: Bytes::from_static(env!("CARGO_PKG_VERSION").as_bytes()),
            ..Self::default()
        }
    }

    /// Returns the registration that an administrator creates for a node that has never been started.
    pub(crate) fn placeholder(cluster: Bytes) -> Self {
        Self { format: FORMAT, uuid: cluster, level: LEVEL, has_store_client: true, ..Self::default() }
    }

    /// Whether the node has ever been started. Until then, its registration is a placeholder.
    pub fn has_started(&self) -> bool {
        self.incarnation > 0
    }

    /// Whether the node was last started with a release before 0.1.8, which this one does not work with. Those releases
    /// did not record their number.
    pub fn is_outdated(&self) -> bool {
        self.has_started() && self.release.is_empty()
    }

    /// Whether the node was last started with release 0.1.8 or an earlier one. Those have no peer key.
    pub fn is_at_most_0_1_8(&self) -> bool {
        self.has_started() && self.peer_key.is_empty()
    }

    /// The highest level that the process supports.
    pub fn level_max(&self) -> u32 {
        self.level.max(1)
    }

    /// Returns the release, or `None` if the registration has none, or its text cannot be a version.
    pub fn release_name(&self) -> Option<String> {
        let is_version = self.release.iter().all(|byte| byte.is_ascii_alphanumeric() || b".+-".contains(byte));
        if !is_version || !(1..=RELEASE_BYTES_MAX).contains(&self.release.len()) {
            return None;
        }
        String::from_utf8(self.release.to_vec()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::record;

    #[test]
    fn a_stored_registration_has_its_host_locks() {
        let stored = Bytes::from_static(include_bytes!("fixtures/registration-1-locks.bin"));
        let found: Registration = record::open(&stored, Some(Uuid([7; 16]))).expect("it is valid");
        assert_eq!((found.incarnation, found.host_locks), (2, vec![5, 6]));
    }

    #[test]
    fn a_stored_registration_has_its_peer_key_and_exposure() {
        let stored = Bytes::from_static(include_bytes!("fixtures/registration-1-key.bin"));
        let found: Registration = record::open(&stored, Some(Uuid([7; 16]))).expect("it is valid");
        assert_eq!((&found.peer_key[..], found.is_exposed), (&b"key"[..], true));
    }
}
