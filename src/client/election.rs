//! Leader election for services: the leader of a group is the active instance.

use std::future::Future;
use std::time::{Duration, Instant};

use bequest_recovery::priority::PRIORITY_OF_COPY;
use bequest_recovery::record::Addresses;
use tokio::sync::oneshot;

use super::group::Group;
use super::peer_wait::{POLL_INTERVAL, READY_TIMEOUT, REPORT_TIMEOUT};
use crate::driver::event_loop::call::Call;
use crate::driver::monitor::health::{Observations, Tenure};
use crate::driver::monitor::standing::StandingWatch;
use crate::driver::runtime;
use crate::error::{GroupError, Leader};
use crate::replica::status::{Need, Unready};
use crate::replica::status::{ReplicaRole, Status};
use crate::replica::{GroupInput, MemberLink, NodeId};

const TIMEOUT: Duration = Duration::from_secs(10);
/// A member counts as alive for at least this long after its last message.
const SILENCE_MIN: Duration = Duration::from_secs(1);

/// An error from an [`Election`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ElectionError {
    /// Only the leader can transfer the leadership. Nothing was done.
    #[error("not leader: leader={}; request the transfer on the leader", crate::error::named(.leader.as_ref()))]
    NotLeader {
        /// The leader, if there is one.
        leader: Option<Leader>,
    },
    /// The transfer target is not a member of the group. Nothing was done.
    #[error("transfer target is not a member: node={node} members={members:?}; choose one of the members")]
    NotAMember {
        /// The target.
        node: u64,
        /// The group's members.
        members: Vec<u64>,
    },
    /// The transfer target is down, or has no connection to this node. Nothing was done.
    #[error("transfer target is unreachable: node={node}; check that it runs and that its peer port is reachable")]
    Unreachable {
        /// The target.
        node: u64,
    },
    /// This node stepped down, but the target did not take over. Another node, or this one, was elected instead.
    #[error(
        "transfer target did not take over: node={node} leader={leader}; check that it has joined the group, is a candidate and has caught up"
    )]
    NotElected {
        /// The target.
        node: u64,
        /// The new leader.
        leader: u64,
    },
    /// ZooKeeper is unavailable, or this node is stalled. The request may still take effect.
    #[error("election request timed out after {0:?}; check the group's health")]
    TimedOut(Duration),
    /// The group has stopped on this node, or the node has failed.
    #[error("group stopped: {0}")]
    Stopped(GroupError),
    /// The node was shut down.
    #[error("node is shut down")]
    ShutDown,
    /// The transfer target runs, but its replica has stopped. Nothing was done.
    #[error(
        "transfer target has stopped: node={node} cause={cause:?}; fix that and restart it, or choose another member"
    )]
    #[non_exhaustive]
    TargetStopped {
        /// The target.
        node: u64,
        /// Why its replica has stopped.
        cause: String,
    },
    /// The transfer target runs, but could not serve at once. Nothing was done.
    #[error("transfer target is not ready: node {node} {cause}")]
    #[non_exhaustive]
    TargetNotReady {
        /// The target.
        node: u64,
        /// What it lacks.
        cause: String,
    },
}

/// A member of a group, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The member's id.
    pub node: NodeId,
    /// Its [priority](crate::admin::GroupBuilder::priority), which is 0 if it never leads.
    pub priority: u32,
    /// Its last known addresses, or `None` if it has never started.
    pub addresses: Option<Addresses>,
    /// Whether its replica has not stopped, and its node is connected to this one and was heard within a second (or two
    /// election timeouts, if longer).
    pub is_alive: bool,
    /// Whether it is the [leader](Election::leader).
    pub is_leader: bool,
    /// Why its replica has stopped, although the node runs. It cannot take over.
    pub stopped: Option<String>,
    /// The highest [version](crate::StateMachine::supported_versions) that it supports, if this node knows it.
    pub version_max: Option<u32>,
    /// How long it would need to apply what is committed, if this node knows it. It is zero while the member keeps up.
    pub takeover_time: Option<Duration>,
}

/// This node's part in the election of a group's leader. Created by [`Client::election`](crate::Client::election).
///
/// A node is a candidate from the start, unless it was opened with [`candidate(false)`](crate::NodeBuilder::candidate).
/// A candidate displaces a working leader only if it has a higher [priority](crate::admin::GroupBuilder::priority), or
/// the nodes place their leaders.
///
/// ```no_run
/// # async fn serve(fencing_token: u64) {}
/// # async fn example(client: bequest::Client) -> Result<(), bequest::election::ElectionError> {
/// loop {
///     let leadership = client.election().leadership().await?;
///     tokio::select! {
///         () = serve(leadership.token()) => return Ok(()),
///         () = leadership.lost() => println!("standing by"),
///     }
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    pub(super) group: Group,
}

impl Election {
    /// Waits, without a timeout, until this node leads and its state machine has applied every earlier leader's writes.
    ///
    /// Cancel safe. It does not [`enter`](Self::enter) the election.
    ///
    /// # Errors
    /// `Stopped` or `ShutDown`.
    pub async fn leadership(&self) -> Result<Leadership, ElectionError> {
        let standing = self.group.shared.standing.clone();
        let last = standing.wait_for(|now| now.tenure.is_some() || now.role == ReplicaRole::Stopped).await;
        let tenure = last.and_then(|last| last.tenure).ok_or_else(|| self.why_stopped())?;
        Ok(Leadership { tenure, standing })
    }

    /// Returns the serving leader, or `None` during a failover or without ZooKeeper. This is a routing hint, not a lock.
    pub fn leader(&self) -> Option<Leader> {
        self.status().serving_leader().cloned()
    }

    /// Makes this node a candidate, if it is not one already.
    ///
    /// # Errors
    /// `TimedOut` after 10 s, `Stopped` or `ShutDown`.
    pub async fn enter(&self) -> Result<(), ElectionError> {
        with_timeout(self.send(GroupInput::SetCandidate(true))).await
    }

    /// Withdraws this node's candidacy until it enters or joins again. Returns once it does not lead.
    ///
    /// The node remains a replica, and its [`Client`](crate::Client) keeps working. A group without a candidate has no
    /// leader and accepts no writes.
    ///
    /// # Errors
    /// `TimedOut` after 10 s, `Stopped` or `ShutDown`.
    pub async fn leave(&self) -> Result<(), ElectionError> {
        with_timeout(async {
            self.send(GroupInput::SetCandidate(false)).await?;
            self.wait_for(|seen| (!matches!(seen.role(), ReplicaRole::Leader | ReplicaRole::Candidate)).then_some(()))
                .await
        })
        .await
    }

    /// Lists the group's members, including this node, in order of their ids.
    ///
    /// # Errors
    /// `TimedOut` after 10 s, `Stopped` or `ShutDown`.
    pub async fn members(&self) -> Result<Vec<Member>, ElectionError> {
        let mut links = with_timeout(self.links()).await?;
        links.sort_by_key(|link| link.node);
        let leader = self.leader().map(|leader| leader.node);
        let silence_max = SILENCE_MIN.max(self.group.shared.election_timeout * 2);
        let member =
            |MemberLink { node, priority, addresses, silent_for, stopped, version_max, takeover_time, .. }| {
                let is_alive = stopped.is_none() && silent_for.is_some_and(|silence| silence < silence_max);
                let is_leader = leader == Some(node);
                Member { node, priority, addresses, is_alive, is_leader, stopped, version_max, takeover_time }
            };
        Ok(links.into_iter().map(member).collect())
    }

    /// Transfers the leadership from this node to `node`, and waits until it serves. Does nothing if it leads already.
    ///
    /// It first waits for up to 5 s until the target is less than a second behind, and refuses otherwise.
    ///
    /// # Errors
    /// See [`ElectionError`]. A copy gives `TargetNotReady`, and a target that is no candidate gives `NotElected`.
    pub async fn transfer_to(&self, node: u64) -> Result<(), ElectionError> {
        let members = self.members_once_running(node).await?;
        let Some(target) = members.iter().find(|member| member.node.0 == node) else {
            return Err(ElectionError::NotAMember {
                node,
                members: members.iter().map(|member| member.node.0).collect(),
            });
        };
        let before = self.status();
        if target.is_leader {
            return Ok(());
        } else if before.role != ReplicaRole::Leader {
            return Err(ElectionError::NotLeader { leader: before.serving_leader().cloned() });
        } else if target.priority == PRIORITY_OF_COPY {
            let cause = "is a copy, which never leads; raise its priority first".to_owned();
            return Err(ElectionError::TargetNotReady { node, cause });
        } else if let Some(cause) = target.stopped.clone() {
            return Err(ElectionError::TargetStopped { node, cause });
        } else if !target.is_alive {
            return Err(ElectionError::Unreachable { node });
        }
        if let Err(error) = self.await_standby(|link| link.node == target.node).await {
            // If the target has a more specific problem, report that instead.
            self.check_target(target.node, before.term).await?;
            return Err(error);
        }
        let next_leader = |seen: &Observations| {
            let status = seen.status();
            if status.term <= before.term {
                return None;
            }
            status.serving_leader().cloned()
        };
        let transfer = async {
            self.send(GroupInput::TransferTo(target.node)).await?;
            // The target's condition may have changed since the wait.
            self.check_target(target.node, before.term).await?;
            self.wait_for(next_leader).await
        };
        match with_timeout(transfer).await?.node.0 {
            leader if leader == node => Ok(()),
            leader => Err(ElectionError::NotElected { node, leader }),
        }
    }

    /// Transfers the leadership to an up-to-date follower, or steps down if there is none. The node stays a candidate.
    ///
    /// Returns once this node no longer leads, without waiting for the next leader.
    ///
    /// It first waits up to 5 s for a running follower to be less than a second behind. If no other candidate runs, the
    /// call succeeds, and this node is elected again.
    ///
    /// # Errors
    /// `NotLeader`, `TargetNotReady` if every running follower lags, `TimedOut` after 10 s, `Stopped` or `ShutDown`.
    pub async fn resign(&self) -> Result<(), ElectionError> {
        let before = self.status();
        if before.role != ReplicaRole::Leader {
            return Err(ElectionError::NotLeader { leader: before.serving_leader().cloned() });
        }
        self.await_standby(|link| {
            !is_withdrawn(link) && before.leader.as_ref().is_none_or(|own| own.node != link.node)
        })
        .await?;
        if !self.group.shared.calls.send(Call::Control { group: self.group.shared.number, input: GroupInput::HandOver })
        {
            return Err(self.why_stopped());
        }
        with_timeout(self.wait_for(|seen| (seen.role() != ReplicaRole::Leader).then_some(()))).await
    }

    /// Lists the members. If this node leads, it first gives `node` a moment to show that it runs.
    async fn members_once_running(&self, node: u64) -> Result<Vec<Member>, ElectionError> {
        let deadline = Instant::now() + REPORT_TIMEOUT;
        loop {
            let members = self.members().await?;
            let is_missing = members.iter().any(|member| member.node.0 == node && !member.is_alive);
            if !is_missing || self.status().role != ReplicaRole::Leader || Instant::now() >= deadline {
                return Ok(members);
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if this node still leads in `term` and would ignore a request to transfer to `target`.
    async fn check_target(&self, target: NodeId, term: u64) -> Result<(), ElectionError> {
        let link = with_timeout(self.links()).await?.into_iter().find(|link| link.node == target);
        let node = target.0;
        let status = self.status();
        if status.role != ReplicaRole::Leader || status.term != term {
            return Ok(());
        }
        let Some(own) = status.leader else { return Ok(()) };
        if link.as_ref().is_some_and(is_withdrawn) {
            return Err(ElectionError::NotElected { node, leader: own.node.0 });
        }
        let readiness = link.and_then(|link| link.readiness()).ok_or(ElectionError::Unreachable { node })?;
        match readiness.obstacle(Need::LastResort) {
            Some(cause) => Err(ElectionError::TargetNotReady { node, cause }),
            None => Ok(()),
        }
    }

    /// Waits until one of the chosen members could serve at once, or none of them runs.
    async fn await_standby(&self, is_chosen: impl Fn(&MemberLink) -> bool) -> Result<(), ElectionError> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let links = with_timeout(self.links()).await?.into_iter().filter(&is_chosen);
            let obstacle = |link: MemberLink| Some((link.readiness()?.obstacle(Need::Transfer), link.node.0));
            // `None` sorts first, so the minimum has a cause only if every running member has one.
            let Some((Some(cause), node)) = links.filter_map(obstacle).min() else {
                return Ok(());
            };
            if Instant::now() >= deadline {
                return Err(ElectionError::TargetNotReady { node, cause });
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }

    fn status(&self) -> Status {
        self.group.shared.status.borrow().status()
    }

    /// Passes an input to the core, and waits until the status reflects it.
    async fn send(&self, input: GroupInput) -> Result<(), ElectionError> {
        self.group.shared.calls.send(Call::Control { group: self.group.shared.number, input });
        self.links().await.map(drop)
    }

    pub(crate) async fn links(&self) -> Result<Vec<MemberLink>, ElectionError> {
        let (answer, answered) = oneshot::channel();
        // A failed send drops `answer`.
        self.group.shared.calls.send(Call::Members { group: self.group.shared.number, answer });
        match answered.await {
            Ok(links) if self.group.stopped().is_none() => Ok(links),
            _ => Err(self.why_stopped()),
        }
    }

    /// Waits until `find` returns a value for the status. Fails if the replica stops first.
    async fn wait_for<T>(&self, find: impl Fn(&Observations) -> Option<T>) -> Result<T, ElectionError> {
        let mut status = self.group.shared.status.clone();
        let mut found = None;
        let is_over = |seen: &Observations| {
            found = find(seen);
            found.is_some() || seen.role() == ReplicaRole::Stopped
        };
        drop(status.wait_for(is_over).await);
        found.ok_or_else(|| self.why_stopped())
    }

    fn why_stopped(&self) -> ElectionError {
        self.group.stopped().map_or(ElectionError::ShutDown, ElectionError::Stopped)
    }
}

/// One period in which this node leads. Dropping it does not end the leadership.
///
/// A paused or partitioned node learns late that it was replaced: without ZooKeeper, only after its session timeout.
/// Protect external resources with the [`token`](Self::token).
#[derive(Clone, Debug)]
pub struct Leadership {
    tenure: Tenure,
    standing: StandingWatch,
}

impl Leadership {
    /// The fencing token: the log index of the first entry of this leader's term. Every later leader has a higher one.
    ///
    /// An external resource should reject a request whose token is below the highest that it has seen.
    ///
    /// The token keeps rising after a restore, and starts again only if the group is deleted and created anew.
    pub fn token(&self) -> u64 {
        self.tenure.token
    }

    /// Returns whether [`lost`](Self::lost) would return now. Once true, it stays true.
    pub fn is_lost(&self) -> bool {
        self.standing.current().tenure != Some(self.tenure)
    }

    /// Waits until this node steps down, learns that it was replaced, or stops. Cancel safe.
    ///
    /// Also returns if the Raft thread is stalled for two seconds. If no other node has taken over when it resumes,
    /// [`Election::leadership`] returns the same token again.
    pub async fn lost(&self) {
        self.standing.wait_for(|now| now.tenure != Some(self.tenure)).await;
    }
}

fn is_withdrawn(link: &MemberLink) -> bool {
    link.is_copy() || matches!(link.unready, Some(Unready::Withdrawn | Unready::NoCandidate))
}

async fn with_timeout<T>(request: impl Future<Output = Result<T, ElectionError>>) -> Result<T, ElectionError> {
    runtime::timeout(TIMEOUT, request).await.unwrap_or(Err(ElectionError::TimedOut(TIMEOUT)))
}
