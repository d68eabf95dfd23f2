//! The rows of the database. Snapshots hold the same rows, except for the library's.
//!
//! | Key | Value |
//! |---|---|
//! | `h`, revision (8), ordinal (4) | creation revision (8), version (8), lease (8), key length (4), key, value |
//! | `l`, lease ID (8) | TTL in seconds (8), deadline in nanoseconds of group time (8), [`Standing`] (1) unless it is live |
//! | `m` | [`Meta`] |
//! | `r`, a key of the library | the library's value |
//!
//! Integers are big-endian. A history row with version 0 is a deletion.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use prost::Message;

use super::error::Fault;
use super::limits::{TTL_SECONDS_MAX, TTL_SECONDS_MIN, VERSION_OVERHEAD_BYTES};
use crate::proto::{AlarmMember, AlarmType, KeyValue, ResponseHeader};

pub(super) const HISTORY: u8 = b'h';
pub(super) const LEASE: u8 = b'l';
pub(super) const META: u8 = b'm';
pub(super) const LIBRARY: u8 = b'r';

/// Counters above this are corrupt. The margin lets them grow without overflow.
const COUNTER_MAX: i64 = 1 << 62;

/// The place of a change in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) revision: i64,
    /// Counts the changes within the revision.
    pub(super) ordinal: u32,
}

impl Position {
    pub(super) fn first_of(revision: i64) -> Self {
        Self { revision, ordinal: 0 }
    }

    pub(super) fn row_key(self) -> [u8; 13] {
        let mut key = [HISTORY; 13];
        key[1..9].copy_from_slice(&self.revision.to_be_bytes());
        key[9..].copy_from_slice(&self.ordinal.to_be_bytes());
        key
    }
}

/// One version of a key, without the key and the value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) revision: i64,
    pub(super) ordinal: u32,
    pub(super) value_bytes: u32,
    pub(super) create_revision: i64,
    /// Counts the puts since the key was created. It is 0 for a deletion.
    pub(super) number: i64,
    pub(super) lease: i64,
}

impl Version {
    pub(super) fn position(&self) -> Position {
        Position { revision: self.revision, ordinal: self.ordinal }
    }

    pub(super) fn is_deletion(&self) -> bool {
        self.number == 0
    }

    /// What this version of `key` adds to the size of the state.
    pub(super) fn size(&self, key: &[u8]) -> u64 {
        key.len() as u64 + u64::from(self.value_bytes) + VERSION_OVERHEAD_BYTES
    }

    pub(super) fn key_value(&self, key: Bytes, value: Bytes) -> KeyValue {
        let Self { revision: mod_revision, create_revision, number: version, lease, .. } = *self;
        KeyValue { key, create_revision, mod_revision, version, value, lease }
    }
}

/// A row of the history.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    pub(super) key: &'a [u8],
    pub(super) version: Version,
    pub(super) value: &'a [u8],
}

impl<'a> Record<'a> {
    /// Replaces the content of `row` with this row's value.
    pub(super) fn encode(&self, row: &mut Vec<u8>) {
        row.clear();
        row.put_i64(self.version.create_revision);
        row.put_i64(self.version.number);
        row.put_i64(self.version.lease);
        row.put_u32(self.key.len() as u32);
        row.put_slice(self.key);
        row.put_slice(self.value);
    }

    pub(super) fn decode(row_key: &[u8], row: &'a [u8]) -> Result<Self, Fault> {
        Self::parse(row_key, row).ok_or_else(|| Fault::corrupt("malformed history row"))
    }

    fn parse(row_key: &[u8], mut row: &'a [u8]) -> Option<Self> {
        let mut position = row_key.strip_prefix(&[HISTORY]).filter(|position| position.len() == 12)?;
        let revision = position.get_i64();
        let ordinal = position.get_u32();
        let mut next = || row.try_get_i64().ok();
        let create_revision = next()?;
        let number = next()?;
        let lease = next()?;
        let key_bytes = row.try_get_u32().ok()?;
        let (key, value) = row.split_at_checked(key_bytes as usize)?;
        let value_bytes = u32::try_from(value.len()).ok()?;
        let version = Version { revision, ordinal, value_bytes, create_revision, number, lease };
        let valid = !key.is_empty() && (1..COUNTER_MAX).contains(&revision) && (0..COUNTER_MAX).contains(&number);
        valid.then_some(Self { key, version, value })
    }
}

/// Whether a lease can still be used. A lease is *stale* if it is from a backup that may lack writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Live,
    /// It only keeps its keys until it ends.
    Stale,
    /// It is stale, and its holder may have taken a lock that the backup lacks.
    StaleContender,
}

impl Standing {
    fn encode(self) -> &'static [u8] {
        match self {
            Self::Live => &[],
            Self::Stale => &[1],
            Self::StaleContender => &[2],
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        [Self::Live, Self::Stale, Self::StaleContender].into_iter().find(|standing| standing.encode() == bytes)
    }
}

/// How long a lease lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lifetime {
    pub(super) ttl_seconds: i64,
    pub(super) deadline: Duration,
    pub(super) standing: Standing,
}

impl Lifetime {
    pub(super) fn starting(now: Duration, ttl_seconds: i64) -> Self {
        let deadline = now + Duration::from_secs(ttl_seconds.unsigned_abs());
        // Rounded as it is stored, so that a replica that restarts has the same deadline.
        Self { ttl_seconds, deadline: Duration::from_nanos(nanoseconds(deadline)), standing: Standing::Live }
    }

    pub(super) fn is_stale(&self) -> bool {
        self.standing != Standing::Live
    }

    pub(super) fn row_key(lease: i64) -> [u8; 9] {
        let mut key = [LEASE; 9];
        key[1..].copy_from_slice(&lease.to_be_bytes());
        key
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        [&self.ttl_seconds.to_be_bytes(), &nanoseconds(self.deadline).to_be_bytes(), self.standing.encode()].concat()
    }

    /// Returns the lease's ID and lifetime.
    pub(super) fn decode(row_key: &[u8], mut row: &[u8]) -> Result<(i64, Self), Fault> {
        if row_key.len() == 9
            && let Some(standing) = row.get(16..).and_then(Standing::decode)
        {
            let lease = (&row_key[1..]).get_i64();
            let ttl_seconds = row.get_i64();
            if lease != 0 && (TTL_SECONDS_MIN..=TTL_SECONDS_MAX).contains(&ttl_seconds) {
                return Ok((lease, Self { ttl_seconds, deadline: Duration::from_nanos(row.get_u64()), standing }));
            }
        }
        Err(Fault::corrupt("malformed lease row"))
    }
}

/// The store's counters and alarms.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Meta {
    /// The last log index whose effect is stored. It is 0 in a snapshot, whose index the library keeps.
    #[prost(uint64, tag = "1")]
    pub(super) applied: u64,
    #[prost(int64, tag = "2")]
    pub(super) revision: i64,
    /// The oldest readable revision. It is -1 before the first compaction, as in etcd.
    #[prost(sint64, tag = "3")]
    pub(super) compacted: i64,
    /// The highest restore epoch seen in a log index.
    #[prost(uint64, tag = "4")]
    pub(super) epoch: u64,
    #[prost(uint64, tag = "5")]
    pub(super) now_nanoseconds: u64,
    /// The longest TTL that was ever granted.
    #[prost(uint64, tag = "6")]
    pub(super) longest_ttl_seconds: u64,
    /// The group time before which no lease is granted.
    #[prost(uint64, tag = "7")]
    pub(super) grants_resume_nanoseconds: u64,
    /// The alarms that clients raised, in the order of raising.
    #[prost(message, repeated, tag = "8")]
    pub(super) alarms: Vec<AlarmMember>,
    /// Whether the state limit has refused a write since the last revision.
    #[prost(bool, tag = "9")]
    pub(super) full: bool,
    /// Whether the placer wrote in its last turn, and so may have more to write.
    #[prost(bool, tag = "10")]
    pub(super) placing: bool,
}

impl Meta {
    /// The alarm that reports [`full`](Self::full). Its member is 0 because all members have the same state.
    pub(super) const FULL: AlarmMember = AlarmMember { member_id: 0, alarm: AlarmType::Nospace as i32 };

    pub(super) fn empty() -> Self {
        Self { revision: 1, compacted: -1, ..Self::default() }
    }

    pub(super) fn from_row(row: &[u8]) -> Result<Self, Fault> {
        let valid =
            |meta: &Self| (1..COUNTER_MAX).contains(&meta.revision) && (-1..=meta.revision).contains(&meta.compacted);
        Self::decode(row).ok().filter(valid).ok_or_else(|| Fault::corrupt("malformed metadata row"))
    }

    pub(super) fn now(&self) -> Duration {
        Duration::from_nanos(self.now_nanoseconds)
    }

    /// The time that remains until leases are granted again, if grants are paused.
    pub(super) fn grant_pause(&self) -> Option<Duration> {
        let remaining = self.grants_resume_nanoseconds.saturating_sub(self.now_nanoseconds);
        (remaining > 0).then(|| Duration::from_nanos(remaining))
    }

    /// Whether a client has raised this alarm for any member.
    pub(super) fn has_alarm(&self, kind: AlarmType) -> bool {
        self.alarms.iter().any(|alarm| alarm.alarm == kind as i32)
    }

    pub(super) fn active_alarms(&self) -> Vec<AlarmMember> {
        let full = (self.full && !self.alarms.contains(&Self::FULL)).then_some(Self::FULL);
        self.alarms.iter().cloned().chain(full).collect()
    }
}

pub(super) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

/// Saturates after 584 years.
pub(super) fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
