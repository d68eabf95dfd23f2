//! The data of a node's `live` znode: what an operator must know about its replicas.
//!
//! The record is advisory, and no decision of the protocol depends on it. It lists only the replicas whose report
//! differs from the default, so it is usually empty, as it always is for releases that do not write it.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::record::{self, FORMAT, Record, RecordError, Uuid};

/// The name under which a report applies to every group that is not listed.
pub const OTHER_GROUPS: &str = "";
/// The limit on an encoded record.
pub const RECORD_BYTES_MAX: usize = 64 << 10;
const CAUSE_BYTES_MIN: usize = 64;
const CAUSE_BYTES_MAX: usize = 1024;
/// Upper bounds on the bytes of a record without reports, and on the tags and lengths around one report.
const RECORD_OVERHEAD: usize = 64;
const REPORT_OVERHEAD: usize = 8;

/// What a running node reports about one of its replicas. It can be a second out of date.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct ReplicaReport {
    /// Why the replica has stopped. A long cause is shortened, and control characters are replaced by spaces.
    #[prost(string, optional, tag = "1")]
    pub stopped: Option<String>,
    /// The first index at which it is known to differ from another replica.
    #[prost(uint64, optional, tag = "2")]
    pub diverged_index: Option<u64>,
    /// The node of that other replica.
    #[prost(uint64, optional, tag = "3")]
    pub diverged_peer: Option<u64>,
    /// The group's version, as far as the replica has applied the log.
    #[prost(uint32, tag = "4", default = "1")]
    pub version: u32,
    /// The highest version that its state machine supports.
    #[prost(uint32, tag = "5", default = "1")]
    pub version_max: u32,
    /// The peers that it is connected to, and that have no working replica.
    #[prost(uint64, repeated, tag = "6")]
    pub stopped_peers: Vec<u64>,
    /// The lowest version that its state machine supports.
    #[prost(uint32, tag = "7", default = "1")]
    pub version_min: u32,
    /// Why it could not serve now, although it has not stopped. This continues a sentence that begins with the node.
    #[prost(string, optional, tag = "8")]
    pub unready: Option<String>,
    /// Why its snapshots fail, or why it cannot use the snapshot store.
    #[prost(string, optional, tag = "9")]
    pub snapshot_problem: Option<String>,
    /// The approximate size of its state, if that exceeds the limit.
    #[prost(uint64, optional, tag = "10")]
    pub oversize_bytes: Option<u64>,
}

impl ReplicaReport {
    fn causes(&mut self) -> impl Iterator<Item = &mut String> {
        [&mut self.stopped, &mut self.unready, &mut self.snapshot_problem].into_iter().flatten()
    }
}

#[derive(Clone, PartialEq, Message)]
struct Reports {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(bytes = "bytes", tag = "2")]
    uuid: Bytes,
    #[prost(uint64, tag = "3")]
    incarnation: u64,
    #[prost(btree_map = "string, message", tag = "4")]
    by_group: BTreeMap<String, ReplicaReport>,
    /// Some reports did not fit, so nothing is known about a group that is not listed.
    #[prost(bool, tag = "5")]
    is_incomplete: bool,
}

impl Record for Reports {
    const KIND: &'static str = "replica reports";

    fn head(&self) -> (u32, &Bytes) {
        (self.format, &self.uuid)
    }

    fn invalid_field(&self) -> Option<&'static str> {
        None
    }
}

/// Encodes the reports of a node's incarnation, by group name. If not all fit, stopped and diverged replicas go first.
pub fn encode(cluster: Uuid, incarnation: u64, mut reports: Vec<(String, ReplicaReport)>) -> Bytes {
    reports.retain(|(_, report)| *report != ReplicaReport::default());
    if reports.is_empty() {
        return Bytes::new();
    }
    reports.sort_by_key(|(_, report)| report.stopped.is_none() && report.diverged_index.is_none());
    let causes = reports.iter_mut().flat_map(|(_, report)| report.causes()).count();
    let cause_bytes = (RECORD_BYTES_MAX / 2 / causes.max(1)).clamp(CAUSE_BYTES_MIN, CAUSE_BYTES_MAX);
    let mut record = Reports { format: FORMAT, uuid: cluster.to_bytes(), incarnation, ..Reports::default() };
    let mut bytes = RECORD_OVERHEAD;
    for (group, mut report) in reports {
        for cause in report.causes() {
            shorten(cause, cause_bytes);
        }
        bytes += REPORT_OVERHEAD + group.len() + report.encoded_len();
        if bytes > RECORD_BYTES_MAX {
            record.is_incomplete = true;
            break;
        }
        record.by_group.insert(group, report);
    }
    record::seal(&record)
}

fn shorten(text: &mut String, bytes_max: usize) {
    if text.len() > bytes_max {
        let end = (0..=bytes_max - 3).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
        text.replace_range(end.., "...");
    }
}

/// Returns the report on `group`, or `None` if it may have been left out or another incarnation wrote the record.
///
/// # Errors
/// As for [`record::open`].
pub fn decode(data: &Bytes, incarnation: u64, group: &str) -> Result<Option<ReplicaReport>, RecordError> {
    if data.is_empty() {
        return Ok(Some(ReplicaReport::default()));
    }
    let mut record: Reports = record::open(data, None)?;
    if record.incarnation != incarnation {
        return Ok(None);
    }
    let listed = record.by_group.remove(group).or_else(|| record.by_group.remove(OTHER_GROUPS));
    let mut report = match listed {
        Some(report) => report,
        None if record.is_incomplete => return Ok(None),
        None => ReplicaReport::default(),
    };
    for cause in report.causes() {
        *cause = cause.replace(char::is_control, " ");
    }
    Ok(Some(report))
}
