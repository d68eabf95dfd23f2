//! The members of an ensemble, as far as they differ from its configured address.

use super::transport::Target;
use crate::zk::address::{Members, Server};

/// What the sessions of one client have learned about the ensemble.
#[derive(Default)]
pub(super) struct Learned {
    pub(super) members: Members,
    pub(super) has_changed: bool,
    /// Whether a server may have left, without which no address is out of date.
    is_suspect: bool,
    pub(super) needs_review: bool,
    /// Configured servers that no longer lead to a member.
    pub(super) outdated: Vec<Server>,
}

impl Learned {
    /// The servers to try once all configured ones have failed.
    pub(super) fn fallback(&self) -> Vec<Target> {
        self.members.addresses().filter(|_| self.has_changed).map(Target::from).collect()
    }

    pub(super) fn is_outdated(&self, target: &Target) -> bool {
        self.outdated.iter().any(|server| target.belongs_to(server))
    }

    /// Takes the list that was read from the server with the ID `source`.
    pub(super) fn update(&mut self, members: Members, source: u8, configured: &[Server]) {
        if members.servers.is_empty() {
            return;
        }
        if self.members.servers.is_empty() {
            // The process may have started halfway through a replacement. A removed server serves until it is stopped.
            let listed = configured.iter().filter_map(|server| members.id_of(server)).count();
            let is_partly_listed = (1..configured.len()).contains(&listed);
            self.has_changed = members.is_reconfigured && !members.servers.contains_key(&source);
            self.is_suspect = self.has_changed || (members.is_reconfigured && is_partly_listed);
            self.needs_review = self.is_suspect;
        } else if members.has_server_not_in(&self.members) || self.members.has_server_not_in(&members) {
            self.has_changed = true;
            self.is_suspect |= self.members.has_server_not_in(&members);
            self.needs_review = self.is_suspect;
        }
        self.members = members;
    }
}
