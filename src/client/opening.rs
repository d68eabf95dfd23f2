//! Opens a client session with a random ID, which no other group accepts.
//!
//! Release 0.1.8 would stop at such an entry. While a member runs it, a session's ID is the index of its entry.

use std::time::Instant;

use bytes::Buf;

use super::election::Election;
use super::forward::{self, Caller};
use super::group::Group;
use super::peer_wait::POLL_INTERVAL;
use crate::command::{Command, RANDOM_SESSION_IDS};
use crate::driver::runtime;
use crate::error::ProposeError;

/// Returns the ID of a new session.
pub(super) async fn open_session(group: &Group, caller: Caller) -> Result<u64, ProposeError> {
    let deadline = Instant::now() + caller.timeout;
    let Ok(command) = runtime::timeout_at(deadline, choose_command(group)).await else {
        let error = ProposeError::NotLeader { leader: None };
        group.write_failed(&error);
        return Err(error);
    };
    let caller = Caller { timeout: deadline.saturating_duration_since(Instant::now()), ..caller };
    Ok(forward::write(group, caller, command).await?.answer.get_u64())
}

/// Waits until this node knows the members, and has read their registrations.
async fn choose_command(group: &Group) -> Command {
    let election = Election { group: group.clone() };
    // If the replica has stopped, the write says why.
    while let Ok(members) = election.links().await {
        if members.iter().any(|member| member.may_run_0_1_8 == Some(true)) {
            break;
        }
        if !members.is_empty() && members.iter().all(|member| member.may_run_0_1_8.is_some()) {
            return Command::OpenSessionAs(rand::random_range(RANDOM_SESSION_IDS));
        }
        runtime::sleep(POLL_INTERVAL).await;
    }
    Command::OpenSession
}
