//! The calls of [`Group`] that those of [`Client`](crate::Client) have superseded.

use std::time::Duration;

use bequest_recovery::record::Limits;
use bytes::Bytes;

use super::status_watch::StatusWatch;
use crate::client::changes::Changes;
use crate::client::election::{Election, ElectionError};
use crate::client::group::Group;
use crate::client::health::Health;
use crate::client::session::Session;
use crate::client::typed_client::TypedClient;
use crate::command::{Command, SessionRequest};
use crate::error::{ProposeError, ReadError};
use crate::replica::status::{GroupStatus, StoreStatus};
use crate::state_machine::applier::Answer;
use crate::state_machine::typed::TypedStateMachine;

#[doc(hidden)]
impl Group {
    /// Superseded by [`Client::election`](crate::Client::election).
    pub fn election(&self) -> Election {
        self.client().election()
    }

    /// Superseded by [`Client::changes`](crate::Client::changes).
    pub fn changes(&self, from: u64) -> Changes {
        self.client().changes(from)
    }

    /// Superseded by [`Client::proposal_bytes_max`](crate::Client::proposal_bytes_max).
    pub fn proposal_bytes_max(&self) -> usize {
        self.client().proposal_bytes_max()
    }

    /// Superseded by [`Client::read_stale`](crate::Client::read_stale).
    pub async fn read_stale(&self, query: impl Into<Bytes>) -> Result<(u64, Bytes), ReadError> {
        self.client().read_stale(query).await
    }

    /// Superseded by [`Client::open_session`](crate::Client::open_session). This session works only on the leader.
    pub async fn open_session(&self) -> Result<Session, ProposeError> {
        match self.propose_as_leader(Command::OpenSession).await? {
            Answer::Opened { session } => Ok(self.resume_session(session, 1)),
            // The applier has no other response to `OpenSession`.
            _ => Err(ProposeError::Unknown),
        }
    }

    /// Superseded by [`Client::resume_session`](crate::Client::resume_session). This session works only on the leader.
    pub fn resume_session(&self, session: u64, next_sequence: u64) -> Session {
        Session::new(self.clone(), session, next_sequence, None)
    }

    /// Superseded by [`Client::propose_in_session`](crate::Client::propose_in_session). This works only on the leader.
    pub async fn propose_in_session(
        &self,
        request: SessionRequest,
        command: impl Into<Bytes>,
    ) -> Result<Bytes, ProposeError> {
        self.propose_in_session_as_leader(request, command.into()).await
    }

    /// Superseded by [`Client::status`](crate::Client::status).
    pub fn status(&self) -> GroupStatus {
        self.health().status
    }

    /// Superseded by [`Client::status`](crate::Client::status).
    pub fn health(&self) -> Health {
        Health::new(self.client().status())
    }

    /// Superseded by [`Status::level`](crate::Status::level).
    pub fn level(&self) -> u32 {
        self.shared.status.borrow().level()
    }

    /// Superseded by [`Status::limits`](crate::Status::limits).
    pub fn limits(&self) -> Limits {
        self.client().status().limits
    }

    /// Superseded by [`Status::store`](crate::Status::store).
    pub fn store_status(&self) -> Option<StoreStatus> {
        self.client().status().store
    }

    /// Superseded by [`Client::wait_for_status`](crate::Client::wait_for_status).
    pub fn watch_status(&self) -> StatusWatch {
        StatusWatch { status: self.shared.status.clone() }
    }

    /// Superseded by [`Election::resign`].
    pub async fn hand_over(&self) -> Result<(), HandOverError> {
        self.client().election().resign().await.map_err(|error| match error {
            ElectionError::NotLeader { .. } => HandOverError::NotLeader,
            ElectionError::TimedOut(limit) => HandOverError::StillLeading(limit),
            ElectionError::TargetNotReady { .. } => HandOverError::NotReady(error.to_string()),
            _ => HandOverError::ShutDown,
        })
    }
}

#[doc(hidden)]
impl<M: TypedStateMachine> TypedClient<M> {
    /// Superseded by [`client`](Self::client).
    pub fn group(&self) -> &Group {
        self.client().group()
    }
}

/// An error from [`Group::hand_over`]. Superseded by [`ElectionError`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandOverError {
    /// This node does not lead.
    #[error("not leader: nothing to hand over")]
    NotLeader,
    /// The transfer timed out because the node is stalled. The node steps down when it resumes.
    #[error("still leading after {0:?}")]
    StillLeading(Duration),
    /// The node has ended.
    #[error("node is shut down")]
    ShutDown,
    /// No follower could serve at once, for this reason. Nothing was done.
    #[error("{0}")]
    NotReady(String),
}
