//! The copy that the driver makes of a replica's state before a snapshot replaces it. `group/integrity/corruption.rs` chooses it.

/// Why a state is saved. Each index names one file, which is never overwritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Safeguard {
    /// The state may be the right one of a divergence, so the restore fails without the copy.
    Required(u64),
    /// The snapshot has no more doubt than the state, but may stem from a reported state that was accepted.
    Precaution(u64),
    /// The state is in doubt. Its replacement may be corrupt in another place.
    Discarded,
}
