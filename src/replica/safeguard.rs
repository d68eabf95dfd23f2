//! The copy that the driver makes of a replica's state before a snapshot replaces it. `group/integrity/corruption.rs` chooses it.

/// Why a state is saved. Each index names one file, which is never overwritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Safeguard {
    /// The state may be the last right one, so the restore fails without the copy.
    Required(u64),
    /// Nothing speaks against the snapshot, but its author may have a reported fault without knowing it.
    Precaution(u64),
    /// The state is in doubt. Its replacement may be corrupt in another place.
    Discarded,
}
