//! The protocol: who leads, what commits, and how a replica recovers (I1 to I10).

pub(super) mod calls;
mod candidate;
pub(super) mod catch_up;
pub(super) mod detector;
mod failover;
mod follower;
pub(super) mod invariants;
pub(super) mod leader;
pub(super) mod leader_watch;
pub(super) mod log;
pub(super) mod peers;
mod resigning;
pub(super) mod role;
mod starting;
mod stopped;
pub(super) mod stored;
pub(super) mod transitions;
pub(super) mod writes;
