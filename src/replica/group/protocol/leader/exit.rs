//! The ways in which a component of the leader can end the leadership.

use crate::error::GroupError;
use crate::replica::group::health::condition::Condition;
use crate::replica::notice::StepDownCause;
use crate::replica::NodeId;

#[derive(Debug)]
pub(super) enum Exit {
    /// Another node has taken the ballot.
    Fenced,
    /// Transfer the leadership to a follower that can do what this node cannot.
    Yield(NodeId, StepDownCause),
    Resign(Condition),
    Fail(GroupError),
}
