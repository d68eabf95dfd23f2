//! The stream of commands that this node has applied. [`Client::changes`](crate::Client::changes) opens one.

use std::marker::PhantomData;

use bytes::Bytes;
use tokio::sync::watch;

use super::group::Group;
use super::messages::Messages;
use crate::driver::apply::{ChangeLog, Page};
use crate::error::GroupError;
use crate::replica::status::ReplicaRole;
use crate::state_machine::typed::codec::{self, CodecError};

/// A command that the state machine has applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change<C = Bytes, A = Bytes> {
    /// Its log index, which is the same on every node. Indexes have gaps, because not every entry is a command.
    pub index: u64,
    /// The command, as it was proposed.
    pub command: C,
    /// The state machine's response. It may say that the command was rejected and changed nothing.
    pub answer: A,
}

/// An error from a stream of changes. All but `Undecodable` end it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangesError {
    /// The changes are not in this node's [history](crate::NodeBuilder::change_history).
    ///
    /// Read the state with [`read_stale`](crate::Client::read_stale), and open a new stream at the returned index plus one.
    #[error(
        "changes compacted: requested={requested} oldest={oldest}; read the state and resume after its index, or raise change_history"
    )]
    Compacted {
        /// The index that the stream has reached.
        requested: u64,
        /// The lowest index at which a stream can start now.
        oldest: u64,
    },
    /// The group has stopped on this node, or the node has failed. Resume on another node.
    #[error("group stopped: {0}")]
    Stopped(GroupError),
    /// The node was shut down. Resume on another node.
    #[error("node is shut down")]
    ShutDown,
    /// This replica has [diverged](crate::monitor::Divergence) from the one that serves, so its latest answers may be
    /// wrong. Read the state on another node, and resume there.
    #[error("this replica has diverged from the one that serves; read the state on another node, and resume there")]
    Diverged,
    /// A command took effect, but [`TypedChanges`] cannot decode it or its answer. The stream continues after it.
    #[error("change cannot be decoded: index={index} cause={cause}; read the state and resume after its index")]
    #[non_exhaustive]
    Undecodable {
        /// The index of the command.
        index: u64,
        /// What is wrong.
        cause: CodecError,
    },
}

/// A stream of applied commands, each once and in log order. Created by [`Client::changes`](crate::Client::changes).
///
/// It continues through failovers. Retries that a [`Session`](crate::session::Session) has deduplicated do not appear. A slow
/// reader delays nothing; if it falls too far behind, it gets [`ChangesError::Compacted`].
pub struct Changes {
    group: Group,
    log: watch::Receiver<ChangeLog>,
    page: Page,
    next_index: u64,
}

impl Changes {
    pub(super) fn new(group: Group, from: u64) -> Self {
        Self { log: group.shared.machine.changes(), group, page: Page::default(), next_index: from.max(1) }
    }

    /// Waits for the next change. Cancel safe.
    ///
    /// # Errors
    /// See [`ChangesError`]. No change is ever skipped silently.
    pub async fn next(&mut self) -> Result<Change, ChangesError> {
        loop {
            if let Some((index, command, answer)) = self.page.find(|(index, ..)| *index >= self.next_index) {
                self.next_index = index + 1;
                return Ok(Change { index, command, answer });
            }
            match self.retained_page()? {
                Some(page) => self.page = page,
                None => self.wait().await?,
            }
        }
    }

    fn retained_page(&mut self) -> Result<Option<Page>, ChangesError> {
        if self.group.shared.status.borrow().has_diverged() {
            return Err(ChangesError::Diverged);
        }
        let log = self.log.borrow_and_update();
        if self.next_index < log.oldest() {
            return Err(ChangesError::Compacted { requested: self.next_index, oldest: log.oldest() });
        }
        Ok(log.page_from(self.next_index))
    }

    async fn wait(&mut self) -> Result<(), ChangesError> {
        let ended = self.group.shared.standing.wait_for(|now| now.role == ReplicaRole::Stopped || now.has_diverged);
        tokio::select! {
            biased;
            Ok(()) = self.log.changed() => Ok(()),
            last = ended => Err(match self.group.stopped() {
                _ if last.is_some_and(|last| last.role != ReplicaRole::Stopped) => ChangesError::Diverged,
                Some(error) => ChangesError::Stopped(error),
                None => ChangesError::ShutDown,
            }),
        }
    }
}

impl std::fmt::Debug for Changes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Changes")
            .field("group", &self.group)
            .field("next_index", &self.next_index)
            .finish_non_exhaustive()
    }
}

/// The [`Changes`] of a [`TypedClient`](crate::TypedClient). It omits proposed bytes that were no typed command, because
/// they had no effect.
pub struct TypedChanges<M> {
    changes: Changes,
    machine: PhantomData<fn() -> M>,
}

impl<M: Messages> TypedChanges<M> {
    pub(super) fn new(changes: Changes) -> Self {
        Self { changes, machine: PhantomData }
    }

    /// Waits for the next change. Cancel safe.
    ///
    /// # Errors
    /// See [`ChangesError`].
    pub async fn next(&mut self) -> Result<Change<M::Command, M::Answer>, ChangesError> {
        loop {
            let Change { index, command, answer } = self.changes.next().await?;
            if codec::is_marked(&command) {
                let undecodable = |cause| ChangesError::Undecodable { index, cause };
                let command = codec::decode(&command).map_err(undecodable)?;
                return Ok(Change { index, command, answer: codec::decode(&answer).map_err(undecodable)? });
            }
        }
    }
}

impl<M> std::fmt::Debug for TypedChanges<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TypedChanges").field(&self.changes).finish()
    }
}
