//! Metrics, the status page and diagnostics. [`crate::monitor`] is their public face.

pub(crate) mod advice;
#[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only the status route measures it"))]
pub(crate) mod data_disk;
pub(crate) mod doctor;
pub(crate) mod drill;
pub(crate) mod handle;
pub(crate) mod inspect;
pub(crate) mod metrics;
pub(crate) mod overview;
pub(crate) mod page;
pub(crate) mod printable;
mod replica_report;
pub(crate) mod reports;
pub(crate) mod status_fields;
