//! Tells the leader which stored data this replica could not read.
//!
//! The report is part of the replica's pin znode, so it needs no link and survives failovers. It is only a hint: it can
//! make the leader read objects or take snapshots, and both are always safe.

use std::collections::BTreeSet;

use bequest_recovery::keeper::{Op, Outcome, Reply, Request};
use bequest_recovery::pack::ObjectName;
use bequest_recovery::record::{self, FORMAT, Record, SnapshotName};
use bytes::Bytes;

use crate::replica::NodeId;
use crate::replica::context::{Context, hint};
use crate::replica::group::protocol::stored::info::GroupInfo;

/// The most objects in a report. One confirmed object suffices for a new snapshot, which replaces all of them.
const OBJECTS_MAX: usize = 16;

/// The contents of a pin znode. Fields 1 to 4 are a [`record::Pin`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct RepairRequest {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(bytes = "bytes", tag = "2")]
    uuid: Bytes,
    #[prost(message, optional, tag = "3")]
    snapshot: Option<SnapshotName>,
    #[prost(uint64, tag = "4")]
    pub(crate) incarnation: u64,
    #[prost(string, repeated, tag = "5")]
    objects: Vec<String>,
    #[prost(message, optional, tag = "6")]
    pub(crate) znode: Option<BadZnode>,
    /// The replica cannot recover until the data is replaced.
    #[prost(bool, tag = "7")]
    pub(crate) is_waiting: bool,
}

/// A chunk, manifest or segment that is missing or corrupt.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct BadZnode {
    #[prost(string, tag = "1")]
    pub(crate) path: String,
    /// The index of the snapshot, or the first index of the segment.
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
}

impl Record for RepairRequest {
    const KIND: &'static str = "pin";

    fn head(&self) -> (u32, &Bytes) {
        (self.format, &self.uuid)
    }

    fn invalid_field(&self) -> Option<&'static str> {
        None
    }
}

impl RepairRequest {
    pub(crate) fn read_request(info: &GroupInfo, peer: NodeId) -> Request {
        Request::Get { path: info.paths().pin(peer.0), watch: false }
    }

    /// Decodes the outcome of a [`Self::read_request`]. Returns `None` if the read has failed, or found no valid pin.
    pub(crate) fn from_outcome(info: &GroupInfo, outcome: &Outcome) -> Option<Self> {
        let Outcome::Ok(Reply::Data(Some((bytes, _)))) = outcome else { return None };
        record::open(bytes, Some(info.uuid())).ok()
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = ObjectName> + '_ {
        self.objects.iter().take(OBJECTS_MAX).filter_map(|name| ObjectName::parse(name))
    }
}

/// What this replica has failed to read. The leader ignores the findings that newer snapshots have made obsolete.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    objects: BTreeSet<ObjectName>,
    znode: Option<BadZnode>,
}

impl Findings {
    /// Adds an object, and keeps those of the newest uploads.
    pub(crate) fn add_object(&mut self, name: ObjectName) {
        self.objects.insert(name);
        if self.objects.len() > OBJECTS_MAX {
            self.objects.pop_first();
        }
    }

    pub(crate) fn set_znode(&mut self, path: &str, index: u64) {
        self.znode = Some(BadZnode { path: path.to_owned(), index });
    }

    /// Builds the request that writes this node's pin znode, or deletes it if there is nothing to pin or report.
    /// `replace` says whether the znode exists.
    pub(crate) fn write_request(
        &self,
        info: &GroupInfo,
        cx: &Context<'_>,
        state: ReaderState,
        replace: bool,
    ) -> Request {
        let path = info.paths().pin(cx.config.node.0);
        if state == ReaderState::Done && self.objects.is_empty() && self.znode.is_none() {
            return Request::Multi(vec![Op::Delete { path, version: None }]);
        }
        let report = RepairRequest {
            format: FORMAT,
            uuid: info.uuid().to_bytes(),
            snapshot: if let ReaderState::Restoring(snapshot) = state { Some(snapshot) } else { None },
            incarnation: cx.facts.incarnation().map_or(0, |incarnation| incarnation.0),
            objects: self.objects.iter().map(ToString::to_string).collect(),
            znode: self.znode.clone(),
            is_waiting: state == ReaderState::Waiting,
        };
        hint::put(path, record::seal(&report), replace)
    }
}

/// What the writer of a pin znode is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReaderState {
    Restoring(SnapshotName),
    Waiting,
    Done,
}

#[cfg(test)]
mod tests {
    use bequest_recovery::pack::UploadId;
    use bequest_recovery::record::{Pin, Uuid};

    use super::*;
    use crate::replica::context::Random;

    const UUID: Uuid = Uuid([7; 16]);
    const FIXTURE: &[u8] = include_bytes!("fixtures/pin-report-1.bin");

    fn name(number: u64) -> ObjectName {
        ObjectName { group: UUID, upload: UploadId { term: 2, nonce: 9, number }, pack: 1 }
    }

    #[test]
    fn a_stored_report_opens_and_is_a_valid_pin() {
        let report: RepairRequest = record::open(&FIXTURE.into(), Some(UUID)).expect("a report");
        assert_eq!(report.objects().collect::<Vec<_>>(), [name(3)]);
        assert_eq!(report.znode, Some(BadZnode { path: "/groups/kv/chunks/ab".to_owned(), index: 40 }));
        assert!(report.is_waiting);
        assert_eq!(record::seal(&report), FIXTURE);
        let pin: Pin = record::open(&FIXTURE.into(), Some(UUID)).expect("a pin");
        assert_eq!((pin.snapshot, pin.incarnation), (Some(SnapshotName { index: 40, term: 2 }), 5));
    }

    #[test]
    fn a_corrupt_report_is_rejected() {
        let mut random = Random::new(1);
        for _ in 0..1_000 {
            let mut bytes = FIXTURE.to_vec();
            bytes[random.next() as usize % FIXTURE.len()] ^= 1 << (random.next() % 8);
            assert!(record::open::<RepairRequest>(&bytes.into(), Some(UUID)).is_err());
        }
    }

    #[test]
    fn findings_keep_the_newest_uploads() {
        let mut findings = Findings::default();
        for number in (0..100).rev() {
            findings.add_object(name(number));
        }
        assert_eq!((findings.objects.len(), findings.objects.last()), (OBJECTS_MAX, Some(&name(99))));
    }
}
