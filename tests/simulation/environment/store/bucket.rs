//! The contents of the snapshot store, as encoded objects.

use std::collections::{BTreeMap, BTreeSet};

use bequest_recovery::claims::Claim;
use bequest_recovery::pack::{self, ObjectName, Pack};
use bequest_recovery::store::{Reply, Request};
use bytes::Bytes;

/// What can happen to a stored object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    Missing,
    BitFlip,
    Truncated,
    /// It has the contents of another object.
    Misplaced,
    Empty,
    /// Every read of it fails, as with a bad sector.
    Inaccessible,
}

impl Damage {
    pub const ALL: [Self; 6] =
        [Self::Missing, Self::BitFlip, Self::Truncated, Self::Misplaced, Self::Empty, Self::Inaccessible];
}

#[derive(Debug, Default)]
pub struct Bucket {
    objects: BTreeMap<ObjectName, Bytes>,
    /// What each name was first sent with.
    originals: BTreeMap<ObjectName, Pack>,
    /// Objects that a fault has ever hit. A late `Put` or the operator may have repaired them since.
    damaged: BTreeSet<ObjectName>,
    inaccessible: BTreeSet<ObjectName>,
}

impl Bucket {
    /// Records a `Put` that is in flight.
    pub fn expect(&mut self, name: ObjectName, pack: &Pack) {
        let first = self.originals.entry(name).or_insert_with(|| pack.clone());
        assert!(first == pack, "I10: a name is written with two contents: {name} has {first:?} and {pack:?}");
    }

    pub fn execute(&mut self, request: &Request) -> Reply {
        match request {
            Request::Get(name) | Request::Peek(name) if self.inaccessible.contains(name) => {
                Reply::Failed("input/output error".to_owned())
            }
            Request::Peek(name) if self.contains(*name) => Reply::Done,
            Request::Peek(_) => Reply::Missing,
            Request::Put(name, pack) => {
                let bytes = pack::encode(*name, pack);
                assert_eq!(pack::decode(*name, bytes.clone()).as_ref(), Ok(pack), "{name} cannot be read back");
                self.objects.insert(*name, bytes);
                Reply::Done
            }
            Request::Get(name) => match self.objects.get(name) {
                Some(bytes) => pack::decode(*name, bytes.clone())
                    .map_or_else(|error| Reply::Corrupt(error.to_string()), Reply::Pack),
                None => Reply::Missing,
            },
            Request::List(group) => {
                Reply::Names(self.objects.keys().filter(|name| name.group == *group).copied().collect())
            }
            Request::Delete(names) => {
                for name in names {
                    self.objects.remove(name);
                }
                Reply::Done
            }
        }
    }

    /// The packs of snapshots and of the log.
    pub fn names(&self) -> impl Iterator<Item = ObjectName> + '_ {
        self.objects.keys().copied().filter(|name| Claim::of_object(name).is_none())
    }

    pub fn claims(&self) -> impl Iterator<Item = Claim> + '_ {
        self.objects.keys().filter_map(Claim::of_object)
    }

    /// The size of the stored objects.
    pub fn bytes(&self) -> u64 {
        self.names().map(|name| self.originals[&name].bytes()).sum()
    }

    /// The size of all objects that were ever sent.
    pub fn sent_bytes(&self) -> u64 {
        self.originals.values().map(Pack::bytes).sum()
    }

    pub fn contains(&self, name: ObjectName) -> bool {
        self.objects.contains_key(&name)
    }

    /// What an object holds, or would hold without damage. `None` if it was never stored or has been deleted.
    pub fn contents(&self, name: ObjectName) -> Option<&Pack> {
        self.originals.get(&name).filter(|_| self.contains(name) || self.damaged.contains(&name))
    }

    pub fn is_intact(&self, name: ObjectName) -> bool {
        let decodes = |bytes: &Bytes| pack::decode(name, bytes.clone()).is_ok();
        let is_sound = |bytes| !self.damaged.contains(&name) || (decodes(bytes) && !self.inaccessible.contains(&name));
        self.objects.get(&name).is_some_and(is_sound)
    }

    pub fn damaged(&self) -> impl Iterator<Item = ObjectName> + '_ {
        self.damaged.iter().copied()
    }

    pub fn damage(&mut self, name: ObjectName, damage: Damage) {
        let pack = &self.originals[&name];
        let mut bytes = pack::encode(name, pack).to_vec();
        let middle = bytes.len() / 2;
        self.damaged.insert(name);
        match damage {
            Damage::Missing => return drop(self.objects.remove(&name)),
            Damage::BitFlip => bytes[middle] ^= 1,
            Damage::Empty => bytes.clear(),
            Damage::Inaccessible => return self.inaccessible.extend([name]),
            Damage::Truncated => bytes.truncate(middle),
            Damage::Misplaced => bytes = pack::encode(ObjectName { pack: name.pack + 1, ..name }, pack).to_vec(),
        }
        self.objects.insert(name, bytes.into());
    }

    /// Restores a damaged object, as from an older version in the bucket.
    pub fn repair(&mut self, name: ObjectName) {
        self.inaccessible.remove(&name);
        self.objects.insert(name, pack::encode(name, &self.originals[&name]));
    }
}
