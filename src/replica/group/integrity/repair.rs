//! Reads the peers' reports of unreadable data, and has the znodes among it replaced.
//!
//! Two snapshots replace any chunk, manifest or segment: the second ends the use of the older ones and trims the WAL.
//! Objects are left to the offloader, which verifies a report first, because a peer may see another store.
//!
//! At each poll of the ballot, the leader reads the pins of the members that have no link or are behind. After a
//! failover or a peer's restore, it reads the pins of all members.

use bequest_recovery::archive::Archive;
use bequest_recovery::keeper::Urgency;
use bequest_recovery::planted;

use super::repair_request::{BadZnode, RepairRequest};
use crate::replica::context::{Context, RoleCall};
use crate::replica::group::protocol::state::Protocol;

/// Decides whose reports to read. A group whose followers are up to date reads none.
#[derive(Debug, Default)]
pub(crate) struct ReportReader {
    /// Every report has been requested since the term began, and since a peer last started to follow.
    is_current: bool,
}

impl ReportReader {
    pub(crate) fn poll(&mut self, protocol: &Protocol, cx: &mut Context<'_>, acknowledged: u64) {
        let was_current = std::mem::replace(&mut self.is_current, true);
        for peer in protocol.info().peers(cx.config.node) {
            let follows = was_current && protocol.log().engine().is_up_to_date(peer, acknowledged);
            let may_wait = if cx.facts.is_linked(peer) { !follows } else { !planted!(ReportsOnlyOfLinkedPeers) };
            if may_wait {
                let read = RepairRequest::read_request(protocol.info(), peer);
                protocol.info().call(cx, Urgency::Normal, RoleCall::RepairRequest(peer), read);
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ZnodeRepair {
    /// The last reports that were acted on.
    handled: Vec<BadZnode>,
    running: Option<Replacement>,
}

/// A replacement of znodes by new snapshots.
#[derive(Debug)]
struct Replacement {
    /// The text for the status.
    cause: String,
    /// The index that the previous snapshot must reach.
    floor: u64,
}

impl ZnodeRepair {
    /// Handles a peer's report of an unreadable znode, and starts to replace the znode if it is still in use.
    ///
    /// `is_taking` says that a snapshot is under way. That snapshot does not count as a replacement, because it may
    /// have reused the bad chunk.
    pub(crate) fn reported(&mut self, protocol: &Protocol, archive: &mut Archive, znode: BadZnode, is_taking: bool) {
        if self.handled.contains(&znode) {
            return;
        }
        // Even if its snapshot is obsolete, the chunk may be part of every later one.
        if !planted!(ReportedChunkIsReused) {
            archive.verify_chunks_again();
        }
        if znode.index >= protocol.snapshots().previous_index() {
            let cause =
                format!("another node cannot read a znode: path={}; replacing it with new snapshots", znode.path);
            let suspect = if is_taking { protocol.log().last_index() } else { protocol.snapshots().newest().index };
            let floor = self.floor().unwrap_or(0).max(suspect + 1);
            self.running = Some(Replacement { cause, floor });
        }
        // Each peer has one report at a time.
        if self.handled.len() == protocol.info().voters().len() {
            self.handled.remove(0);
        }
        self.handled.push(znode);
    }

    /// Starts to replace the whole WAL, because the leader's append has found the segment at `path` deleted.
    pub(crate) fn segment_lost(&mut self, protocol: &Protocol, path: &str) {
        let cause = format!("a segment was deleted from ZooKeeper: path={path}; replacing it with new snapshots");
        self.running = Some(Replacement { cause, floor: protocol.log().last_index() });
    }

    /// The index that both stored snapshots must reach, while a znode is being replaced.
    pub(crate) fn floor(&self) -> Option<u64> {
        self.running.as_ref().map(|running| running.floor)
    }

    pub(crate) fn published(&mut self, protocol: &Protocol) {
        if self.floor().is_some_and(|floor| floor <= protocol.snapshots().previous_index()) {
            self.running = None;
        }
    }

    /// The text for the status, while a znode is being replaced.
    pub(crate) fn cause(&self) -> Option<&str> {
        self.running.as_ref().map(|running| running.cause.as_str())
    }
}
