//! Collects the stored data that this replica cannot read, and on a leader the reports of its peers.

use bequest_recovery::keeper::Request;
use bequest_recovery::pack::ObjectName;
use bequest_recovery::record::SnapshotName;

use super::Integrity;
use super::repair::ReportReader;
use super::repair_request::ReaderState;
use crate::error::GroupError;
use crate::replica::NodeId;
use crate::replica::context::Context;
use crate::replica::group::protocol::state::Protocol;

impl Integrity {
    /// Whether another node's snapshots could repair the error of a catch-up. If so, a znode that it names is reported.
    pub(crate) fn can_be_repaired(&mut self, protocol: &Protocol, error: &GroupError) -> bool {
        let is_replaceable = match error {
            GroupError::ObjectUnreadable { .. } => true,
            GroupError::SnapshotInDoubt { .. } => {
                protocol.info().peers(self.notes.own()).any(|peer| self.could_replace_state(peer))
            }
            GroupError::Damaged { path, index, .. } => self.report_znode(protocol, path, *index),
            _ => false,
        };
        is_replaceable && protocol.info().voters().len() > 1
    }

    /// Whether `peer` may lead, and could then publish a snapshot that may replace this replica's state.
    pub(super) fn could_replace_state(&self, peer: NodeId) -> bool {
        self.distrust(peer).is_none() && self.state_doubt(peer) <= self.state_doubt(self.notes.own())
    }

    /// Adds an unreadable znode to this node's report, if new snapshots would replace it. Returns whether they would.
    pub(crate) fn report_znode(&mut self, protocol: &Protocol, path: &str, index: u64) -> bool {
        let paths = protocol.info().paths();
        let is_data = [paths.chunks(), paths.manifests(), paths.wals()].iter().any(|parent| path.starts_with(parent));
        // Index 0 stands for a directory of the WAL. A refusal is caused by this node's credentials.
        let is_replaceable = is_data && index > 0 && self.refused_chunk.as_deref() != Some(path);
        if is_replaceable {
            self.findings.set_znode(path, index);
        }
        is_replaceable
    }

    pub(crate) fn chunk_unreadable(&mut self, path: &str, is_refused: bool) {
        self.refused_chunk = is_refused.then(|| path.to_owned());
    }

    pub(crate) fn object_unreadable(&mut self, name: ObjectName) {
        self.findings.add_object(name);
    }

    pub(crate) fn recovery_succeeded(&mut self) {
        self.repair_wait = None;
    }

    /// The request that pins a snapshot, or ends the pin. The same znode carries this node's report.
    pub(crate) fn pin_request(
        &self,
        protocol: &Protocol,
        cx: &Context<'_>,
        snapshot: Option<SnapshotName>,
        replace: bool,
    ) -> Request {
        let state = snapshot.map_or(ReaderState::Done, ReaderState::Restoring);
        self.findings.write_request(protocol.info(), cx, state, replace)
    }

    /// Makes the next poll read every peer's report, as a new leader must. A peer that starts to follow may have found
    /// unreadable data in a restore that was too short to be seen as lag.
    pub(crate) fn forget_peer_findings(&mut self) {
        self.peer_findings = ReportReader::default();
    }

    /// A leader reads the reports of the peers that may be waiting for a repair.
    pub(crate) fn poll_peer_findings(&mut self, protocol: &Protocol, cx: &mut Context<'_>, acknowledged: u64) {
        self.peer_findings.poll(protocol, cx, acknowledged);
    }
}
