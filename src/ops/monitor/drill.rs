//! A rehearsed failover: checks that a transfer of leadership is safe, makes it, and measures the downtime.

use std::pin::pin;
use std::time::{Duration, Instant};

use crate::client::election::ElectionError;
use crate::client::forward;
use crate::client::group::Group;
use crate::client::peer_wait::REPORT_TIMEOUT;
use crate::command::Command;
use crate::driver::runtime;
use crate::error::ProposeError;
use crate::replica::status::ReplicaRole;
use crate::replica::status::{Need, Readiness, ReasonCode};

/// The time in which a follower must acknowledge a new entry to count as healthy.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// A report on the new leader's state machine can take this long without any delay for its callers.
const REPORT_DELAY: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A completed transfer of leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transfer {
    /// The old leader.
    pub from: u64,
    /// The new leader.
    pub to: u64,
    /// The longest time that a write on the old leader waited, including forwarding, plus any wait for the new
    /// leader's state machine.
    pub downtime: Duration,
    /// The time of a write before the transfer, for comparison.
    pub baseline: Duration,
}

/// An error from [`drill`]. No write is lost in any case.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DrillError {
    /// This node is not a working leader. Nothing was done.
    #[error("not a working leader: role={role:?} reason_code={reason_code}; run the drill on a healthy leader")]
    NotLeader {
        /// This node's role.
        role: ReplicaRole,
        /// Its condition.
        reason_code: ReasonCode,
    },
    /// A write failed before the transfer. Nothing was done.
    #[error("the group does not accept writes: {0}")]
    NotWritable(ProposeError),
    /// No follower, or not the requested one, is running, connected and up to date. Nothing was done.
    #[error("no healthy follower: {found}; start another member, and wait until it has caught up")]
    NoHealthyFollower {
        /// Why each follower does not qualify.
        found: String,
    },
    /// The transfer failed. The error says whether the leader has changed.
    #[error(transparent)]
    Transfer(#[from] ElectionError),
    /// A write failed during the transfer, so the leader may have changed.
    #[error("writes did not resume: {0}; check the group's health")]
    NotResumed(ProposeError),
    /// The leadership has moved, but the new leader's own callers get no answers.
    #[error(
        "node {node} took over, but has not answered within {ANSWER_TIMEOUT:?}; check its state machine and its disk"
    )]
    #[non_exhaustive]
    NoAnswer {
        /// The new leader.
        node: u64,
    },
}

/// Transfers leadership from this node to `to`, or to any healthy follower, and measures how long writes wait.
///
/// The writes are empty entries, which never reach the state machine. To return the leadership, call this on the new
/// leader with [`Transfer::from`].
///
/// # Errors
/// See [`DrillError`].
pub async fn drill(group: &Group, to: Option<u64>) -> Result<Transfer, DrillError> {
    let status = group.client().status();
    let from = match &status.leader {
        Some(own) if status.is_serving_leader() => own.node.0,
        _ => return Err(DrillError::NotLeader { role: status.role, reason_code: status.reason_code }),
    };
    let (index, baseline) = write(group).await.map_err(DrillError::NotWritable)?;
    let to = healthy_follower(group, from, to, index).await?;

    let election = group.client().election();
    let mut transfer = pin!(election.transfer_to(to));
    let mut transferred = false;
    let mut downtime = Duration::ZERO;
    loop {
        // Only a write that starts after the transfer proves that the new leader commits.
        let is_last = transferred;
        let mut probe = pin!(write(group));
        let written = loop {
            tokio::select! {
                biased;
                result = &mut transfer, if !transferred => {
                    result?;
                    transferred = true;
                }
                written = &mut probe => break written,
            }
        };
        let (_, write_time) = written.map_err(DrillError::NotResumed)?;
        downtime = downtime.max(write_time);
        if is_last {
            downtime += await_answer(group, to).await?.saturating_sub(REPORT_DELAY);
            return Ok(Transfer { from, to, downtime, baseline });
        }
    }
}

/// Returns why a follower that needs this long to apply the log is too far behind for a planned change of leader.
pub fn transfer_obstacle(takeover_time: Duration) -> Option<String> {
    Readiness { unready: None, takeover_time }.obstacle(Need::Transfer)
}

/// Waits until the state machine of the new leader `node` answers, and returns how long that took.
///
/// A forwarded write is answered by its own node's state machine, so it shows nothing about the new leader's.
async fn await_answer(group: &Group, node: u64) -> Result<Duration, DrillError> {
    let election = group.client().election();
    let began = Instant::now();
    while election.links().await?.iter().any(|link| link.node.0 == node && link.is_answering == Some(false)) {
        if began.elapsed() >= ANSWER_TIMEOUT {
            return Err(DrillError::NoAnswer { node });
        }
        runtime::sleep(POLL_INTERVAL).await;
    }
    Ok(began.elapsed())
}

/// Commits an empty entry. Returns its index and the time that this took.
async fn write(group: &Group) -> Result<(u64, Duration), ProposeError> {
    let started = Instant::now();
    Ok((
        forward::write_encoded(group, forward::Caller::new(), Command::Internal.encode()).await?.index,
        started.elapsed(),
    ))
}

/// Waits for a connected follower that has acknowledged `index`, and could serve at once.
async fn healthy_follower(group: &Group, own: u64, wanted: Option<u64>, index: u64) -> Result<u64, DrillError> {
    let election = group.client().election();
    let began = Instant::now();
    loop {
        // The commit index is read before the lags, so that their difference can only understate what a follower has.
        let commit = group.client().status().commit_index;
        let mut followers = election.links().await?;
        followers.retain(|link| link.node.0 != own && wanted.is_none_or(|wanted| wanted == link.node.0));
        followers.sort_by_key(|link| std::cmp::Reverse(link.priority));
        let mut found = Vec::new();
        for link in &followers {
            let obstacle = link.readiness().and_then(|readiness| readiness.obstacle(Need::Drill));
            if let Some(cause) = link.stopped.as_ref().map(|cause| format!("has stopped: {cause}")).or(obstacle) {
                found.push(format!("node {} {cause}", link.node.0));
                continue;
            }
            found.push(match (link.silent_for, link.lag) {
                (Some(_), Some(lag)) if commit.saturating_sub(lag) >= index => return Ok(link.node.0),
                (Some(_), _) => format!("node {} does not acknowledge new entries", link.node.0),
                (None, _) => format!("node {} is not connected", link.node.0),
            });
        }
        if followers.is_empty() {
            found.push(
                wanted.map_or("the group has one member".to_owned(), |node| format!("node {node} is no follower")),
            );
        }
        let has_running = followers.iter().any(|link| link.readiness().is_some());
        let timeout = if has_running { CATCH_UP_TIMEOUT } else { REPORT_TIMEOUT };
        if followers.is_empty() || began.elapsed() >= timeout {
            return Err(DrillError::NoHealthyFollower { found: found.join(", ") });
        }
        runtime::sleep(POLL_INTERVAL).await;
    }
}
