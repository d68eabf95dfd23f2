//! The replicated state: the user's state machine ([`traits`]) and the library's client [`sessions`].
//!
//! The [`applier`] advances both from committed entries. Nothing here does I/O, so the simulator runs the same code.

pub mod applier;
pub(crate) mod preamble;
pub mod sessions;
pub(crate) mod traits;
