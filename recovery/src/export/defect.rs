//! Missing and corrupt data.

use crate::format::catalog::Extent;
use crate::format::pack::ObjectName;

/// A znode or an object that is missing or corrupt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}={path} index={index} {what}", if *.is_object { "object" } else { "path" })]
#[non_exhaustive]
pub struct Defect {
    /// The znode, relative to the cluster, or the object's URL.
    pub path: String,
    /// The first index concerned.
    pub index: u64,
    /// What is wrong.
    pub what: String,
    /// Whether it is an object in the group's snapshot store.
    pub is_object: bool,
}

impl Defect {
    pub(super) fn znode(path: String, index: u64, what: impl Into<String>) -> Self {
        Self { path, index, what: what.into(), is_object: false }
    }

    #[doc(hidden)]
    pub fn object(url: &str, extent: &Extent, name: ObjectName, what: impl Into<String>) -> Self {
        Self { path: format!("{url}/{name}"), index: extent.after + 1, what: what.into(), is_object: true }
    }
}
