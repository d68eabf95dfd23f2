//! A group's name and identity, and the ZooKeeper requests made on its behalf.

use bequest_recovery::genesis::DEFAULT_LIMITS;
use bequest_recovery::keeper::{Request, Urgency};
use bequest_recovery::path::GroupPaths;
use bequest_recovery::record::{self, Ballot, Genesis, Limits, RecordError, Uuid};
use bytes::Bytes;

use crate::error::GroupError;
use crate::replica::context::anchor::Guard;
use crate::replica::context::{
    BallotCall, Context, GroupCall, NotesCall, Owner, Purpose, RoleCall, StoreOwner, StorePurpose,
};
use crate::replica::message::{Body, Forward, ForwardBody, GroupVersion};
use crate::replica::raft::engine::NODES_MAX;
use crate::replica::{GroupNumber, LocalGroup, NodeId};

/// The group's metadata in ZooKeeper. The voters and limits are those of the genesis until the ballot has been read.
#[derive(Clone, Debug)]
struct Identity {
    uuid: Uuid,
    czxid: i64,
    /// The voters and limits come from a ballot.
    is_configured: bool,
    voters: Vec<NodeId>,
    limits: Limits,
}

/// The accessors of the metadata panic before it has been read. A replica reads it before anything else.
#[derive(Debug)]
pub(crate) struct GroupInfo {
    number: GroupNumber,
    name: String,
    paths: GroupPaths,
    identity: Option<Identity>,
    expected_uuid: Uuid,
    /// The node has indexed the identity.
    announced: bool,
    /// Marks the role's requests, so that their outcomes can be dropped. It is unrelated to the epochs of restored
    /// backups.
    epoch: u64,
}

impl GroupInfo {
    pub(crate) fn new(number: GroupNumber, name: String, expected_uuid: Uuid) -> Self {
        Self { number, paths: GroupPaths::new(&name), name, identity: None, expected_uuid, announced: false, epoch: 0 }
    }

    /// The members, or none until the metadata has been read.
    pub(crate) fn known_voters(&self) -> &[NodeId] {
        self.identity.as_ref().map_or(&[], |identity| &identity.voters)
    }

    /// Decodes the metadata, and checks that it fits this node and its disk (I6).
    ///
    /// `is_original` says that the metadata has never been rewritten. If it has, members may have been added, and only
    /// the ballot can exclude this node.
    pub(crate) fn identify(
        &mut self,
        cx: &Context<'_>,
        bytes: &Bytes,
        czxid: i64,
        is_original: bool,
        local: Option<&LocalGroup>,
    ) -> Result<(), GroupError> {
        let path = || self.paths.genesis().to_owned();
        let genesis = record::open::<Genesis>(bytes, None).map_err(|error| bad_record(path(), error))?;
        let voters: Vec<_> = genesis.voters.iter().copied().map(NodeId).collect();
        let (Some(uuid), 1..=NODES_MAX) = (Uuid::from_slice(&genesis.uuid), voters.len()) else {
            return Err(GroupError::Damaged { path: path(), index: 0, what: format!("voters={voters:?}") });
        };
        let expected = local.map_or(self.expected_uuid, |local| local.uuid);
        if expected != uuid {
            return Err(GroupError::OtherGroup { name: self.name.clone(), local: expected, found: uuid });
        }
        if let Some(local) = local {
            check_czxid("genesis", local.genesis_czxid, czxid)?;
        }
        if is_original && !voters.contains(&cx.config.node) {
            return Err(GroupError::NotAVoter { node: cx.config.node.0, voters: genesis.voters });
        }
        // A repeated read must not undo what a ballot has configured.
        if !self.identity.as_ref().is_some_and(|identity| identity.is_configured) {
            let limits = genesis.limits.unwrap_or(DEFAULT_LIMITS);
            self.identity = Some(Identity { uuid, czxid, is_configured: false, voters, limits });
            self.announced = false;
        }
        Ok(())
    }

    /// Takes the members and limits from the newest ballot.
    pub(crate) fn configure(&mut self, ballot: &Ballot) {
        self.expected_uuid = self.uuid();
        let (Some(identity), Some(config)) = (&mut self.identity, &ballot.config) else { return };
        let voters: Vec<_> = config.members.iter().copied().map(NodeId).collect();
        if voters != identity.voters {
            self.announced = false;
        }
        *identity = Identity { is_configured: true, voters, limits: config.limits.clone(), ..*identity };
    }

    pub(crate) fn is_identified(&self) -> bool {
        self.identity.is_some()
    }

    /// Returns the group's UUID and voters if they are new or have changed since the last call.
    pub(crate) fn take_new_identity(&mut self) -> Option<(Uuid, &[NodeId])> {
        let identity = self.identity.as_ref()?;
        if self.announced {
            return None;
        }
        self.announced = true;
        Some((identity.uuid, &identity.voters))
    }

    pub(crate) fn number(&self) -> GroupNumber {
        self.number
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn paths(&self) -> &GroupPaths {
        &self.paths
    }

    pub(crate) fn uuid(&self) -> Uuid {
        self.identity().uuid
    }

    /// The ZooKeeper transaction that created the group.
    pub(crate) fn czxid(&self) -> i64 {
        self.identity().czxid
    }

    pub(crate) fn is_member(&self, cx: &Context<'_>) -> bool {
        self.voters().contains(&cx.config.node)
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.identity().limits
    }

    pub(crate) fn voters(&self) -> &[NodeId] {
        &self.identity().voters
    }

    pub(crate) fn peers(&self, own: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        self.voters().iter().copied().filter(move |voter| *voter != own)
    }

    pub(crate) fn linked_peers<'a>(&'a self, cx: &'a Context<'_>) -> impl Iterator<Item = NodeId> + 'a {
        self.peers(cx.config.node).filter(|peer| cx.facts.is_linked(*peer))
    }

    /// Names a version of this group's ballot in a peer message.
    pub(crate) fn ballot_name(&self, version: i32) -> GroupVersion {
        GroupVersion { group: self.uuid().to_bytes(), version }
    }

    pub(crate) fn forward(&self, cx: &mut Context<'_>, peer: NodeId, body: ForwardBody) {
        cx.send(peer, Body::Forward(Forward { group: self.uuid().to_bytes(), body: Some(body) }));
    }

    /// The error for a ballot that a transaction has proved missing. Without it, nothing can be fenced.
    pub(crate) fn ballot_missing(&self) -> GroupError {
        GroupError::Damaged { path: self.paths.ballot(), index: 0, what: "the ballot is missing".to_owned() }
    }

    /// Sends a request for the current role.
    pub(crate) fn call(&self, cx: &mut Context<'_>, urgency: Urgency, call: RoleCall, request: Request) {
        self.send(cx, urgency, Purpose::Role { epoch: self.epoch, call }, request);
    }

    pub(crate) fn store_owner(&self, purpose: StorePurpose) -> StoreOwner {
        StoreOwner { group: self.number, epoch: self.epoch, purpose }
    }

    pub(crate) fn call_ballot(&self, cx: &mut Context<'_>, call: BallotCall, request: Request) {
        self.send(cx, Urgency::Normal, Purpose::Ballot(call), request);
    }

    pub(crate) fn call_notes(&self, cx: &mut Context<'_>, call: NotesCall, request: Request) {
        self.send(cx, Urgency::Normal, Purpose::Notes(call), request);
    }

    /// I2: every transaction checks the group's anchor, so it cannot reach another group at the same path.
    fn send(&self, cx: &mut Context<'_>, urgency: Urgency, purpose: Purpose, mut request: Request) {
        let sets_up_anchor = matches!(purpose, Purpose::Role { call: RoleCall::GroupExists | RoleCall::Anchor(_), .. });
        let guard = match &self.identity {
            Some(identity) if !sets_up_anchor => Guard::add(&mut request, &self.paths, identity.uuid),
            _ => None,
        };
        cx.call(Owner::Group(self.number, GroupCall { purpose, guard }), urgency, request);
    }

    /// Makes the replica drop the outcomes of all requests that [`Self::call`] has sent so far.
    pub(crate) fn ignore_pending_calls(&mut self) {
        self.epoch += 1;
    }

    /// Whether the outcome of a request that was sent in `epoch` still counts.
    pub(crate) fn is_current(&self, epoch: u64) -> bool {
        epoch == self.epoch
    }

    fn identity(&self) -> &Identity {
        self.identity.as_ref().expect("the group's metadata has been read")
    }
}

pub(crate) fn bad_record(path: String, error: RecordError) -> GroupError {
    match error {
        RecordError::UnsupportedFormat { found, max, .. } => GroupError::UnsupportedFormat { path, found, max },
        error => GroupError::Damaged { path, index: 0, what: error.to_string() },
    }
}

/// Detects a znode that was deleted and created again.
pub(crate) fn check_czxid(what: &'static str, expected: i64, found: i64) -> Result<(), GroupError> {
    if expected == found {
        return Ok(());
    }
    Err(GroupError::recreated(what, format!("czxid {expected:#x}"), &format!("czxid {found:#x}")))
}
