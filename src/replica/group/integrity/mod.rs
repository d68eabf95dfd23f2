//! Integrity: which states and stored copies can be trusted, and how the others are repaired (I6, I11, I15 to I18).
//!
//! These rules never decide what commits. They can postpone a restore or a snapshot, demand one, or have a leader yield.
//! `docs/internals/integrity.md` has the invariants and the crash arguments.
//!
//! | Topic | Files |
//! |---|---|
//! | The notes, which record what must outlive every process | `notes`, `notes_calls`, `upkeep` |
//! | An application's corruption reports | `corruption` has the rules, and `trust` connects them to the replica. |
//! | Replicas that apply an entry with different results | `comparison` finds them, and `divergence` tracks their sides. |
//! | Replacing this replica's state | `self_repair` decides, `rebuild` and the role `rebuilding` carry it out, and `snapshot_requests` is the leader's side. |
//! | Replacing unreadable snapshots | The role `awaiting_repair` with `repair_request` and `repair_wait`; on the leader, `repair` and `verifier` |
//! | Before a replica stops | The roles `checking_deletion` and `failing` |

pub(super) mod awaiting_repair;
pub(super) mod checking_deletion;
pub(super) mod comparison;
pub(super) mod corruption;
pub(super) mod divergence;
pub(super) mod failing;
pub(super) mod notes;
pub(super) mod notes_calls;
pub(super) mod rebuild;
pub(super) mod rebuilding;
pub(super) mod repair;
pub(super) mod repair_request;
pub(super) mod repair_wait;
pub(super) mod self_repair;
pub(super) mod snapshot_requests;
pub(super) mod trust;
pub(super) mod upkeep;
pub(super) mod verifier;
