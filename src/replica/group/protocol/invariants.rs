//! When the roles check their invariants, and the rules that several roles share.
//!
//! Each role has one function, [`check_invariants`](super::role::RoleState::check_invariants), which runs at the end of
//! a step. A broken invariant is a bug in this crate, so it panics.
//!
//! A release build checks only rules that are cheap, and that no data of a peer or of ZooKeeper can break. Bad data must
//! stop one group with an error, and never the whole node. The other rules are checked under [`CHECKS_ALL`].

use super::state::Protocol;

/// Whether this is a debug build or the simulator's build, which is optimized and has no debug assertions.
pub(crate) const CHECKS_ALL: bool = cfg!(any(debug_assertions, planted));

/// Whether the roles check their invariants. They always do, except while a test injects a bug. The simulator must then
/// find the bug by its outcome, and a panic here would hide that its own checkers had missed it.
pub(crate) fn are_enabled() -> bool {
    #[cfg(planted)]
    {
        !bequest_recovery::planted::is_any_chosen()
    }
    #[cfg(not(planted))]
    {
        true
    }
}

/// W2: raft-rs leads only in the leader's role. Peers cannot change that, because validation drops their votes.
pub(crate) fn check_not_leading(protocol: &Protocol) {
    assert!(
        !protocol.log.is_running() || !protocol.log.engine().is_leader(),
        "raft-rs leads outside the leader's role"
    );
}

/// The rules of every role that neither leads nor campaigns.
pub(crate) fn check_passive(protocol: &Protocol) {
    check_not_leading(protocol);
    if CHECKS_ALL {
        // Nothing in such a role would log these proposals or answer their callers.
        assert!(protocol.batch.is_empty() && protocol.backlog.is_empty(), "proposals wait in a role that accepts none");
    }
}

/// I4: only committed entries reach the state machine, and nothing beyond the log is committed.
///
/// # Panics
/// Also if raft-rs is not running.
pub(crate) fn check_log_order(protocol: &Protocol) {
    let engine = protocol.log.engine();
    let delivered = engine.delivered();
    let commit = engine.commit();
    let last = engine.last();
    assert!(
        delivered <= commit && commit <= last,
        "indexes out of order: handed={delivered} commit={commit} last={last}"
    );
}
