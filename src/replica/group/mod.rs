//! One group's replica on this node.
//!
//! A [`Replica`] is a role plus the state that outlives roles ([`shared`]). The protocol drives it, and asks the other
//! folders [ten questions](protocol#what-the-protocol-asks-of-the-other-folders).
//!
//! | Folder | What it decides |
//! |---|---|
//! | [`protocol`] | Who leads, what commits, and how a replica recovers. Read it first. |
//! | [`integrity`] | Which states and stored copies can be trusted, and how the others are repaired |
//! | [`health`] | Whether this replica and its peers can serve, and what the node says about that |
//! | [`pacing`] | When background work runs, and how fast writers may go |

mod health;
mod integrity;
mod pacing;
mod protocol;
mod shared;

#[cfg(any(test, fuzzing))]
pub(crate) use integrity::RepairRequest;
pub use integrity::{CorruptionReports, Leadership, LocalState, NotesRequest, NotesView, SideTracker};
pub use protocol::catch_up::Verdict as RestoreVerdict;
pub(crate) use protocol::replica::Replica;
pub(crate) use protocol::role::HolderNews;
pub use protocol::writes::batch::proposal_bytes_max;
