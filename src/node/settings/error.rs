//! The error for an invalid setting.

use bequest_recovery::address::AddressError;

/// An invalid setting of a [`NodeBuilder`](crate::NodeBuilder).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A field is malformed or out of range.
    #[error("bad configuration: {field}={value}; {what}")]
    Field {
        /// The setting's name. The two intervals are called `beat` and `poll`.
        field: &'static str,
        /// The rejected value.
        value: String,
        /// The values that are allowed.
        what: &'static str,
    },
    /// The ZooKeeper address is invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
}
