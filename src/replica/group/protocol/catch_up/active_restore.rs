//! A restore under way, from ZooKeeper or from the snapshot store.

use bequest_recovery::reader::Tail;

use super::restore::Restore;
use super::store_restore::StoreRestore;
use crate::replica::Now;
use crate::replica::context::Context;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::shared::Shared;

#[derive(Debug)]
pub(super) enum ActiveRestore {
    ZooKeeper(Restore),
    Store(Box<StoreRestore>),
}

impl ActiveRestore {
    /// Sends the requests that are due.
    pub(super) fn tick(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        match self {
            Self::ZooKeeper(restore) => restore.request_chunks(&shared.protocol, cx),
            Self::Store(restore) => restore.poll(shared, cx),
        }
    }

    /// Whether the state machine has consumed a whole snapshot, and has not been told to install it.
    pub(super) fn is_loaded(&self) -> bool {
        match self {
            Self::ZooKeeper(restore) => restore.is_loaded(),
            Self::Store(restore) => restore.is_loaded(),
        }
    }

    pub(super) fn install(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        match self {
            Self::ZooKeeper(restore) => restore.install(protocol, cx),
            Self::Store(restore) => restore.install(protocol, cx),
        }
    }

    /// Returns the tail to replay, if it has been kept.
    pub(super) fn complete(self, shared: &mut Shared, cx: &mut Context<'_>) -> Option<Box<Tail>> {
        // The local log may not lead to this state, so neither a restart nor a rescue could repeat the restore from it.
        shared.protocol.log.request_flush(cx);
        match self {
            Self::ZooKeeper(restore) => Some(restore.complete(shared, cx)),
            Self::Store(restore) => restore.complete(shared, cx),
        }
    }

    pub(super) fn cancel(self, protocol: &Protocol, cx: &mut Context<'_>) {
        match self {
            Self::ZooKeeper(restore) => restore.cancel(protocol, cx),
            Self::Store(restore) => restore.cancel(protocol, cx),
        }
    }

    /// Whether the state machine has been told to install a snapshot, and has not answered.
    pub(super) fn is_finishing(&self) -> bool {
        match self {
            Self::ZooKeeper(restore) => restore.is_finishing(),
            Self::Store(restore) => restore.is_finishing(),
        }
    }

    /// Whether the state machine has work from this restore that it has not finished.
    pub(super) fn awaits_state_machine(&self) -> bool {
        match self {
            Self::ZooKeeper(restore) => restore.awaits_state_machine(),
            Self::Store(restore) => restore.awaits_state_machine(),
        }
    }

    /// Whether so little has been restored that a cold start may throw it away.
    pub(super) fn has_just_started(&self) -> bool {
        match self {
            Self::ZooKeeper(restore) => restore.has_just_started(),
            Self::Store(restore) => restore.has_just_started(),
        }
    }

    /// A counter that changes with progress.
    pub(super) fn progress(&self) -> u64 {
        match self {
            Self::ZooKeeper(restore) => restore.progress(),
            Self::Store(restore) => restore.progress_counter(),
        }
    }

    pub(super) fn retry_at(&self, cx: &Context<'_>) -> Option<Now> {
        match self {
            Self::ZooKeeper(restore) => restore.retry_at(),
            Self::Store(restore) => Some(restore.poll_at(cx)),
        }
    }
}
