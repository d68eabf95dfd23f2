//! Derives the leader from the ballot, its holder's `live` znode and its holder's registration.

use bequest_recovery::path::{self, GroupPaths, valid_group_name};
use bequest_recovery::record::{self, Addresses, Ballot, RecordError, Registration};
use bequest_recovery::replicas;

use super::error::DetectError;
use super::session::{Failure, Session};
use crate::error::GroupError;
use crate::node_id::NodeId;

/// A leader, as a [`LeaderDetector`](crate::election::LeaderDetector) reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DetectedLeader {
    /// The node.
    pub node: NodeId,
    /// The Raft term. It increases with each election, even if the same node wins.
    pub term: u64,
    /// The addresses that the node advertises.
    pub addresses: Addresses,
}

pub(super) struct Lookup {
    name: String,
    newest: Option<Ballot>,
    is_rolled_back: bool,
}

impl Lookup {
    pub(super) fn new(name: &str) -> Result<Self, DetectError> {
        if !valid_group_name(name) {
            return Err(DetectError::Name { name: name.to_owned() });
        }
        Ok(Self { name: name.to_owned(), newest: None, is_rolled_back: false })
    }

    /// Returns the leader, and watches every znode on which the result depends.
    pub(super) async fn leader(&mut self, session: &Session) -> Result<Option<DetectedLeader>, Failure> {
        let path = GroupPaths::new(&self.name).ballot();
        let data = session.get(&path).await?.ok_or_else(|| DetectError::NoSuchGroup { name: self.name.clone() })?;
        let ballot = record::open::<Ballot>(&data, None).map_err(|error| unreadable(path, &error))?;
        // Another UUID means that the name was reused before this detector saw the tombstone.
        let is_name_reused = self.newest.as_ref().is_some_and(|newest| newest.uuid != ballot.uuid);
        if ballot.is_deleted() || is_name_reused {
            return Err(DetectError::Deleted { name: self.name.clone() }.into());
        }
        // A group that was rolled back has no leader until ZooKeeper's newer data is restored.
        if let Some(GroupError::Retired { name, cause }) = GroupError::retired(&self.name, &ballot) {
            return Err(DetectError::Retired { name, cause }.into());
        }
        let is_newest = self.advance(&ballot);
        if !is_newest || ballot.vacant || !holder_is_running(session, &ballot, &self.name).await? {
            return Ok(None);
        }
        let addresses = ballot.addresses.unwrap_or_default();
        Ok(Some(DetectedLeader { node: NodeId(ballot.node), term: ballot.term, addresses }))
    }

    /// Records `ballot` as the newest. Returns false if it cannot have followed the newest one so far.
    fn advance(&mut self, ballot: &Ballot) -> bool {
        match &self.newest {
            Some(newest) if !may_follow(newest, ballot) => {
                if !self.is_rolled_back {
                    self.is_rolled_back = true;
                    tracing::warn!(
                        group = self.name,
                        seen_term = newest.term,
                        found_term = ballot.term,
                        "ZooKeeper went backwards, reporting no leader; restore its data, or restart the detector"
                    );
                }
                false
            }
            _ => {
                self.newest = Some(ballot.clone());
                self.is_rolled_back = false;
                true
            }
        }
    }
}

/// Returns whether `new` can follow `old` without a rollback. A term has one holder, and a vacant ballot stays vacant
/// for the rest of its term.
fn may_follow(old: &Ballot, new: &Ballot) -> bool {
    new.term > old.term || (new.term == old.term && (new.vacant || new == old))
}

async fn holder_is_running(session: &Session, ballot: &Ballot, group: &str) -> Result<bool, Failure> {
    let live = path::live(ballot.node);
    let reports = loop {
        match session.get(&live).await? {
            Some(reports) => break reports,
            // Unlike `get`, `exists` watches a znode that is missing.
            None if !session.exists(&live).await? => return Ok(false),
            None => {}
        }
    };
    // A replica can stop without vacating the ballot.
    if matches!(replicas::decode(&reports, ballot.incarnation, group), Ok(Some(report)) if report.stopped.is_some()) {
        return Ok(false);
    }
    // A restarted node registers before it creates `live`, so this second read shows whose znode that was.
    let path = path::node(ballot.node);
    let Some(data) = session.get(&path).await? else { return Ok(false) };
    let registration: Registration = record::open(&data, None).map_err(|error| unreadable(path, &error))?;
    Ok(registration.incarnation == ballot.incarnation)
}

fn unreadable(path: String, error: &RecordError) -> DetectError {
    DetectError::Record { path, what: error.to_string() }
}
