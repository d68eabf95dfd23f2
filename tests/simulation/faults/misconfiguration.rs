//! Lasting mistakes in the setup of the snapshot store: in one node's settings, or in the store's size.

use std::collections::BTreeMap;

use bequest_recovery::pack::ObjectName;
use bequest_recovery::store::{Reply, Request};

use crate::environment::store::{Damage, Store, is_probe};

/// What is wrong with one node's access to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// The URL leads to a store that no other node uses.
    OwnStore,
    /// The store rejects its credentials.
    Denied,
    /// It may not read the objects of other nodes, as with another user ID or encryption key.
    ForeignObjectsDenied,
}

impl Mistake {
    pub const ALL: [Self; 3] = [Self::OwnStore, Self::Denied, Self::ForeignObjectsDenied];
}

#[derive(Debug, Default)]
pub struct Misconfiguration {
    pub mistakes: BTreeMap<u64, Mistake>,
    /// The bytes that the store holds at most.
    pub quota: Option<u64>,
    /// The node that has written each object.
    writers: BTreeMap<ObjectName, u64>,
    /// The objects that are in a node's own store. The bucket has them too, so that I10 can be checked.
    private: BTreeMap<ObjectName, u64>,
}

impl Misconfiguration {
    fn has(&self, node: u64, mistake: Mistake) -> bool {
        self.mistakes.get(&node) == Some(&mistake)
    }

    /// Whether the object belongs to the store that the node reaches.
    fn reaches(&self, node: u64, name: &ObjectName) -> bool {
        self.private.get(name).copied() == self.has(node, Mistake::OwnStore).then_some(node)
    }

    fn is_denied(&self, node: u64, name: &ObjectName) -> bool {
        let is_foreign = self.writers.get(name).is_some_and(|writer| *writer != node);
        self.has(node, Mistake::Denied) || (is_foreign && self.has(node, Mistake::ForeignObjectsDenied))
    }

    pub fn may_read(&self, node: u64, name: &ObjectName) -> bool {
        self.reaches(node, name) && !self.is_denied(node, name)
    }
}

impl Store {
    /// How the setup makes this request of a node fail, if it does.
    pub fn setup_refusal(&self, node: u64, request: &Request) -> Option<Reply> {
        let denied = || Some(Reply::Failed("access denied".to_owned()));
        match request {
            _ if self.setup.has(node, Mistake::Denied) => denied(),
            Request::Get(name) | Request::Peek(name) if self.setup.is_denied(node, name) => denied(),
            Request::Put(name, pack) if !self.bucket.contains(*name) => {
                let exceeds = self.setup.quota.is_some_and(|quota| self.bucket.bytes() + pack.bytes() > quota);
                exceeds.then(|| Reply::Full("quota exceeded".to_owned()))
            }
            _ => None,
        }
    }

    /// Forgets the stores that single nodes have used. For the group, their objects are missing.
    pub fn drop_private_objects(&mut self) {
        for name in std::mem::take(&mut self.setup.private).into_keys() {
            if self.bucket.contains(name) {
                self.bucket.damage(name, Damage::Missing);
            }
        }
    }

    /// Carries out a request in the store that the node reaches.
    pub fn execute_for(&mut self, node: u64, request: &Request) -> Reply {
        let setup = &mut self.setup;
        match request {
            Request::Get(name) | Request::Peek(name) if !setup.reaches(node, name) => Reply::Missing,
            Request::Put(name, _) if !is_probe(request) => {
                setup.writers.insert(*name, node);
                if setup.has(node, Mistake::OwnStore) {
                    setup.private.insert(*name, node);
                }
                self.bucket.execute(request)
            }
            Request::Delete(names) => {
                let names = names.iter().filter(|name| setup.reaches(node, name));
                self.bucket.execute(&Request::Delete(names.copied().collect()))
            }
            _ => match self.bucket.execute(request) {
                Reply::Names(names) => {
                    Reply::Names(names.into_iter().filter(|name| setup.reaches(node, name)).collect())
                }
                reply => reply,
            },
        }
    }
}
