//! The ways in which a component of the leader can end the leadership.

use crate::error::GroupError;
use crate::replica::group::protocol::condition::Condition;

#[derive(Debug)]
pub(super) enum Exit {
    /// Another node has taken the ballot.
    Fenced,
    Resign(Condition),
    Fail(GroupError),
}
