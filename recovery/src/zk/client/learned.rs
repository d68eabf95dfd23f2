//! The members of an ensemble, as far as they differ from its configured address.

use std::collections::HashSet;

use super::transport::Target;
use crate::zk::address::{Members, Server};

/// A cluster's UUID, and the zxid that created its root.
pub(super) type ClusterId = (bytes::Bytes, i64);

/// What the sessions of one client have learned about the ensemble.
#[derive(Default)]
pub(super) struct Learned {
    pub(super) members: Members,
    /// The cluster that a server must show if it was not configured.
    pub(super) cluster: Option<ClusterId>,
    /// Configured servers that a member list has named. Any other one may be a proxy.
    once_listed: HashSet<Server>,
    /// Whether a server may have left the ensemble. Until one has, the configured address cannot be out of date.
    may_have_lost_server: bool,
    /// Whether the configured servers must be compared with the members again.
    pub(super) needs_review: bool,
    /// Configured servers that no longer lead to a member.
    pub(super) outdated: Vec<Server>,
}

impl Learned {
    /// The members that may be dialled: none, unless every configured server was a member and has been removed.
    pub(super) fn fallback(&self, configured: &[Server]) -> Vec<Target> {
        let was_removed = |server| self.once_listed.contains(server) && self.members.id_of(server).is_none();
        let is_allowed = self.cluster.is_some() && self.members.is_reconfigured && configured.iter().all(was_removed);
        if !is_allowed {
            return Vec::new();
        }
        self.members.addresses().map(Target::from).collect()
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
            self.may_have_lost_server =
                members.is_reconfigured && (is_partly_listed || !members.servers.contains_key(&source));
            self.needs_review = self.may_have_lost_server;
        } else if members.has_server_not_in(&self.members) || self.members.has_server_not_in(&members) {
            if self.members.has_server_not_in(&members) {
                self.may_have_lost_server = true;
            }
            self.needs_review = self.may_have_lost_server;
        }
        self.once_listed.extend(configured.iter().filter(|server| members.id_of(server).is_some()).cloned());
        self.members = members;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_dialled_only_after_every_configured_server_was_removed() {
        // Each letter is a host, and each word a member list.
        for (configured, lists, expected) in [
            ("abc", "abc bcd cde def", "def"),
            ("a", "abc bc", "bc"),
            ("abc", "abc abcd", ""),
            ("abc", "abc cde", ""),
            ("a", "abc bc abc", ""),
            ("p", "abc abcd def", ""),
            ("ap", "abc def", ""),
        ] {
            let servers = Vec::from_iter(configured.chars().map(|host| Server { host: host.into(), port: 7 }));
            let mut learned = Learned { cluster: Some(ClusterId::default()), ..Learned::default() };
            for list in lists.split(' ') {
                let lines = Vec::from_iter(list.chars().map(|host| format!("server.{}={host}:1:2\n", host as u8)));
                learned.update(Members::parse(&(lines.concat() + "version=1"), &servers[0], false), b'a', &servers);
            }
            let hosts: String = learned.fallback(&servers).into_iter().map(|target| target.host).collect();
            assert_eq!(hosts, expected, "{configured}: {lists}");
        }
    }
}
