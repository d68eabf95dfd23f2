//! Keeps a command out of the log until the group has the version that it needs.
//!
//! A group's version never falls, so a command that passes here follows the rise in the log.

use std::time::{Duration, Instant};

use super::group::Group;
use super::peer_wait::POLL_INTERVAL;
use crate::driver::runtime;
use crate::error::ProposeError;

/// Returns the version that a command needs, or 0 if the group is at the highest one that this code knows.
pub(super) fn needed(group: &Group, command: &[u8]) -> u32 {
    let declared = group.shared.machine.declared();
    let highest = *declared.versions.end();
    match declared.command_version {
        Some(version_of) if highest > 1 && version(group) < highest => version_of(command),
        _ => 0,
    }
}

fn version(group: &Group) -> u32 {
    group.shared.status.borrow().version()
}

/// Fails unless this replica has seen the group reach the version `needed`.
pub(super) fn check(group: &Group, needed: u32) -> Result<(), ProposeError> {
    if needed <= 1 {
        return Ok(());
    }
    let version = version(group);
    if version < needed {
        return Err(ProposeError::VersionTooLow { needed, version });
    }
    Ok(())
}

/// Like [`check`], but waits up to `timeout` unless a hold or a member is known to prevent the rise. That spares a group that
/// is new, and a replica that is behind. Returns how long it has waited.
pub(super) async fn wait(group: &Group, needed: u32, timeout: Duration) -> Result<Duration, ProposeError> {
    if check(group, needed).is_ok() {
        return Ok(Duration::ZERO);
    }
    let began = Instant::now();
    while check(group, needed).is_err() && began.elapsed() < timeout && may_rise(group, needed) {
        runtime::sleep(POLL_INTERVAL).await;
    }
    if let Err(error) = check(group, needed) {
        let seen = group.shared.status.borrow();
        return Err(match seen.status().stopped {
            Some(cause) => ProposeError::Stopped(cause),
            // Without a leader, this replica cannot know the group's version.
            None if !seen.is_served() => ProposeError::NotLeader { leader: None },
            None => error,
        });
    }
    Ok(began.elapsed())
}

/// Whether nothing is known to prevent a rise to the version `needed`.
pub(super) fn may_rise(group: &Group, needed: u32) -> bool {
    if group.has_stopped() {
        return false;
    }
    let seen = group.shared.status.borrow();
    let of_members = seen.statistics.members.iter().filter_map(|member| member.version_max);
    !seen.is_served() || of_members.chain(seen.status().version_hold).all(|limit| limit >= needed)
}
