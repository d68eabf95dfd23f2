//! A difference between two replicas.

use crate::node_id::NodeId;

/// The first entry at which two replicas were seen to differ. It does not say which of them is wrong.
///
/// Only the state that led goes on serving, until an operator chooses one by a [rebuild](crate::Client::rebuild) or with
/// [`accept_state`](crate::Admin::accept_state). Every member reports the divergence until all of them, and the group's
/// snapshots, have the chosen state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Divergence {
    /// The entry's index.
    pub index: u64,
    /// One of the two nodes, other than this one. It may no longer be a member.
    pub peer: NodeId,
    /// Whether the [state digests](crate::StateMachine::state_digest) differ, rather than the answers.
    pub of_state: bool,
    /// Whether this replica serves. If not, it applies the log and answers stale reads, but refuses all other calls with
    /// [`BusyCause::Diverged`](crate::limits::BusyCause::Diverged), and does not take over.
    pub serves: bool,
}

impl std::fmt::Display for Divergence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { index, peer, of_state, .. } = self;
        let what = if *of_state { "state" } else { "answer" };
        write!(
            f,
            "replicas have diverged: the {what} differs from node {}'s at index={index}; rebuild the wrong \
             replica, and make the state machine deterministic",
            peer.0
        )
    }
}
