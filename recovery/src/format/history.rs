//! What keeps a group to one history: its retirement, the group that replaced it, and a node's memory of both.

use bytes::Bytes;
use prost::Message;

use super::configuration::Configuration;
use super::epoch::{EPOCH_MAX, epoch_of};
use super::path::valid_group_name;
use super::record::{Ballot, FORMAT, Record, Uuid};

/// Why no node may serve a group. Without a field that is set, an operator has retired it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Retirement {
    /// A restore has retired the group, in favour of its [`Successor`].
    #[prost(bool, tag = "1")]
    pub is_replaced: bool,
    /// A node has found that ZooKeeper lacks a part of the group's history.
    #[prost(message, optional, tag = "2")]
    pub rollback: Option<Rollback>,
    /// A move has retired the group, and has yet to name its successor.
    #[prost(bool, tag = "3")]
    pub is_moving: bool,
}

/// The occasion of a retirement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// An operator asks for it.
    Operator,
    /// A move begins.
    Move,
    /// A node has found ZooKeeper rolled back.
    Rollback(Rollback),
    /// A restore replaces the group.
    Replacement(Successor),
}

impl Cause {
    /// Returns whether the ballot needs no further change for this cause.
    pub fn is_recorded_in(&self, ballot: &Ballot) -> bool {
        match self {
            Self::Operator | Self::Move => ballot.retirement().is_some(),
            Self::Rollback(_) => ballot.is_rolled_back(),
            Self::Replacement(successor) => ballot.replacement() == Some(successor),
        }
    }

    /// Retires the group that has `config`. Earlier causes stay.
    pub fn record_in(&self, config: &mut Configuration) {
        let retirement = config.retirement.get_or_insert_default();
        match self {
            Self::Operator => {}
            Self::Move => retirement.is_moving = true,
            Self::Rollback(evidence) => retirement.rollback = Some(evidence.clone()),
            Self::Replacement(successor) => {
                retirement.is_replaced = true;
                config.successor = Some(Box::new(successor.clone()));
            }
        }
    }
}

/// A node's evidence that ZooKeeper went backwards.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Rollback {
    /// The node.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// What the node had seen in ZooKeeper.
    #[prost(string, tag = "2")]
    pub seen: String,
    /// What it found instead.
    #[prost(string, tag = "3")]
    pub found: String,
}

/// The group that the latest restore has put in a group's place.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Successor {
    /// The address of its cluster, without credentials.
    #[prost(string, tag = "1")]
    pub address: String,
    /// Its name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Its UUID.
    #[prost(bytes = "bytes", tag = "3")]
    pub uuid: Bytes,
    /// Its epoch.
    #[prost(uint64, tag = "4")]
    pub epoch: u64,
    /// No earlier successor can have served since the group was retired.
    #[prost(bool, tag = "5")]
    pub is_direct: bool,
}

impl Successor {
    pub(super) fn is_valid(&self) -> bool {
        valid_group_name(&self.name) && Uuid::from_slice(&self.uuid).is_some() && self.epoch <= EPOCH_MAX
    }
}

impl Ballot {
    /// Returns why no node may serve the group, if it is retired.
    pub fn retirement(&self) -> Option<&Retirement> {
        self.config.as_ref()?.retirement.as_deref()
    }

    /// Returns whether a node has retired the group because ZooKeeper lacks a part of its history.
    pub fn is_rolled_back(&self) -> bool {
        self.retirement().is_some_and(|retirement| retirement.rollback.is_some())
    }

    /// Describes the [retirement](Self::retirement).
    pub fn retirement_cause(&self) -> Option<String> {
        let retirement = self.retirement()?;
        Some(match (self.replacement(), &retirement.rollback) {
            (Some(Successor { address, name, epoch, .. }), _) => {
                format!("the group {name} at {address} has replaced it, in epoch {epoch}")
            }
            (None, Some(Rollback { node, seen, found })) => {
                format!("zookeeper went backwards: node {node} had seen {seen}, and found {found}")
            }
            (None, None) if retirement.is_moving => "its move is unfinished".to_owned(),
            (None, None) => "an operator has retired it".to_owned(),
        })
    }

    /// Returns the latest successor, even if the group has been reinstated or deleted since.
    pub fn successor(&self) -> Option<&Successor> {
        self.config.as_ref()?.successor.as_deref()
    }

    /// Returns the successor in whose favour the group is retired now.
    pub fn replacement(&self) -> Option<&Successor> {
        if !self.retirement()?.is_replaced {
            return None;
        }
        self.successor()
    }

    /// Returns the highest epoch that this group, or a deleted one of its name, has had.
    pub fn own_epoch_max(&self) -> u64 {
        let earlier = self.config.as_ref().map_or(0, |config| config.earlier_epoch);
        epoch_of(self.term).max(earlier)
    }

    /// Like [`own_epoch_max`](Self::own_epoch_max), and counts the successor too.
    pub fn epoch_max(&self) -> u64 {
        self.own_epoch_max().max(self.successor().map_or(0, |successor| successor.epoch))
    }

    /// Returns the UUID of the first group of this history. A copy begins a history of its own.
    ///
    /// It is unknown in a group that was restored from a state, from etcd's snapshot, or by release 0.1.8.
    pub fn known_origin(&self) -> Option<&Bytes> {
        match &self.config {
            Some(config) if config.is_copy => Some(&self.uuid),
            Some(config) if !config.origin.is_empty() => Some(&config.origin),
            _ => (epoch_of(self.term) == 0).then_some(&self.uuid),
        }
    }

    /// Returns the UUID of the earliest known group of this history.
    pub fn origin(&self) -> &Bytes {
        self.known_origin().unwrap_or(&self.uuid)
    }

    /// Returns the origin of the group that this one is a copy of.
    pub fn copied_origin(&self) -> Option<&Bytes> {
        self.config.as_ref().filter(|config| config.is_copy).map(|config| &config.origin)
    }

    /// Returns whether any node has ever sealed the ballot.
    pub fn has_had_leader(&self) -> bool {
        self.node != 0
    }
}

/// The group with the highest epoch that a node has joined under one name. The record outlives the node's other data.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Served {
    /// Format version of this record.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// The group's UUID.
    #[prost(bytes = "bytes", tag = "2")]
    pub uuid: Bytes,
    /// The group's name.
    #[prost(string, tag = "3")]
    pub name: String,
    /// The group's [origin](Ballot::origin).
    #[prost(bytes = "bytes", tag = "4")]
    pub origin: Bytes,
    /// The group's epoch.
    #[prost(uint64, tag = "5")]
    pub epoch: u64,
}

impl Record for Served {
    const KIND: &'static str = "served group";

    fn head(&self) -> (u32, &Bytes) {
        (self.format, &self.uuid)
    }

    fn invalid_field(&self) -> Option<&'static str> {
        (self.epoch > EPOCH_MAX).then_some("epoch")
    }
}

/// Why a node that has served one group must not serve another of that name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// The other group is a copy, so the served one was not retired.
    Copy,
    /// The other group was restored with an epoch that is not higher.
    RepeatedEpoch,
    /// The served group has replaced the other one, which was not retired.
    Replaced,
}

impl Served {
    /// Returns the record of the group with this name and ballot.
    pub fn of(name: &str, ballot: &Ballot) -> Self {
        let origin = ballot.origin().clone();
        Self { format: FORMAT, uuid: ballot.uuid.clone(), name: name.to_owned(), origin, epoch: epoch_of(ballot.term) }
    }

    /// Returns the evidence of `node` against the group with this ballot, which is in the cluster where the node has served
    /// the recorded group. Only a rollback brings an earlier group of a history back there.
    pub fn rollback(&self, ballot: &Ballot, node: u64) -> Option<Rollback> {
        if *ballot.origin() != self.origin || ballot.epoch_max() >= self.epoch {
            return None;
        }
        Some(Rollback {
            node,
            seen: format!("epoch {}", self.epoch),
            found: format!("epoch {}", epoch_of(ballot.term)),
        })
    }

    /// Returns why the node must not join the group with this ballot, if it must not.
    pub fn conflict(&self, ballot: &Ballot) -> Option<Conflict> {
        if let Some(origin) = ballot.copied_origin() {
            return (*origin == self.origin).then_some(Conflict::Copy);
        }
        let epoch = epoch_of(ballot.term);
        // A group that names its successor and still admits nodes has been reinstated on purpose.
        let is_reinstated = ballot.successor().is_some_and(|successor| successor.epoch >= self.epoch);
        if ballot.uuid == self.uuid || epoch > self.epoch || is_reinstated {
            return None;
        }
        if epoch > 0 {
            return Some(Conflict::RepeatedEpoch);
        }
        (self.epoch > 0 && *ballot.origin() == self.origin).then_some(Conflict::Replaced)
    }
}

#[cfg(test)]
mod tests;
