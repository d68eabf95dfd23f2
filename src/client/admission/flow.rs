//! The callers between which a group's capacity is shared. The calls of one flow start in the order of their arrival.

use std::cell::OnceCell;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::load::is_small;
use crate::command::Command;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(not(feature = "etcd"), expect(dead_code, reason = "only servers have connections"))]
pub(crate) enum Flow {
    /// A [`Client`](crate::Client) and its clones.
    Handle(u64),
    Session(u64),
    LeaderOnly,
    /// A connection to the node's other routes.
    Http(u64, Lane),
    /// A session whose requests arrive on those routes.
    HttpSession(u64),
    /// A connection to etcd's API.
    Connection(u64, Lane),
}

/// The requests of a connection have no order, so those of one kind need not wait for those of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(not(feature = "etcd"), expect(dead_code, reason = "only etcd's server has leases and locks"))]
pub(crate) enum Lane {
    Large,
    Small,
    /// Other writes that the server must finish.
    Essential,
    Renewals,
}

impl Lane {
    pub(crate) fn of_size(bytes: usize) -> Self {
        if is_small(bytes) { Self::Small } else { Self::Large }
    }
}

tokio::task_local! {
    /// The connection whose request this task serves, and the lane of that request's first call.
    static REQUEST: (u64, OnceCell<Lane>);
}

impl Flow {
    pub(crate) fn unique_number() -> u64 {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        NEXT.fetch_add(1, Relaxed)
    }

    /// Makes the calls of `handler` count for a connection, whichever handle it uses.
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only servers have connections"))]
    pub(crate) fn serve_request<F: Future>(connection: u64, handler: F) -> impl Future<Output = F::Output> {
        REQUEST.scope((connection, OnceCell::new()), handler)
    }

    /// The requests of a session keep their order, whichever handle sends them.
    pub(crate) fn of_command(self, command: &Command) -> Self {
        match command {
            Command::InSession(request, _) => Self::Session(request.session),
            _ => self,
        }
    }

    /// The flow of a call that the current task makes. All calls of one request share a lane, and so keep their order.
    pub(super) fn of_task(self, bytes: usize) -> Self {
        match self {
            Self::Connection(..) => self,
            Self::Session(session) => REQUEST.try_with(|_| Self::HttpSession(session)).unwrap_or(self),
            _ => REQUEST
                .try_with(|(connection, lane)| Self::Http(*connection, *lane.get_or_init(|| Lane::of_size(bytes))))
                .unwrap_or(self),
        }
    }

    /// The most that may wait ahead of a call. The node pays for the memory of connections, and other callers for theirs.
    pub(super) fn queue_bytes_max(self) -> usize {
        match self {
            Self::Http(..) | Self::HttpSession(_) => 256 << 20,
            // Below the request memory of etcd's server, which would refuse quiet and busy connections alike.
            Self::Connection(_, Lane::Large | Lane::Small) => 112 << 20,
            _ => usize::MAX,
        }
    }
}
