//! The error for an invalid setting.

use bequest_recovery::address::AddressError;

/// An invalid value in a [`NodeConfig`](crate::NodeConfig).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A field is malformed or out of range.
    #[error("bad configuration: {field}={value}; {what}")]
    Field {
        /// The field's name.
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
