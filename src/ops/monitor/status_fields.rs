//! The serialized form of [`Status`]. Its names are those of `GET /status`, and cannot change.
#![allow(non_camel_case_types, reason = "`object!` names each type parameter after its field")]

use std::time::Duration;

use serde::{Serialize, Serializer};

use super::advice::DIVERGED_REMEDY;
use crate::replica::status::{FailoverReport, Mode, StoreStatus};
use crate::replica::status::{ReplicaRole, Status};

/// Builds an anonymous struct. Unlike `json!`, it suits every format and needs no further dependency.
macro_rules! object {
    ($($name:ident: $value:expr),+ $(,)?) => {{
        #[derive(Serialize)]
        struct Object<$($name),+> { $($name: $name),+ }
        Object { $($name: $value),+ }
    }};
}

/// Uses the names and values of `GET /status`, such as `applied` for `applied_index`. Later releases may add fields.
impl Serialize for Status {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let fields = object! {
            group_uuid: self.group_uuid.to_string(),
            role: role(self.role),
            term: self.term,
            leader: self.leader.as_ref().map(|leader| object! {
                node: leader.node.0,
                http: &leader.addresses.client,
                peer: &leader.addresses.peer,
            }),
            healthy: self.is_healthy(),
            mode: mode(&self.mode),
            reason: &self.reason,
            reason_code: self.reason_code.as_str(),
            last: self.last_index,
            commit: self.commit_index,
            applied: self.applied_index,
            snapshot: self.snapshot_index,
            // After a restore these can exceed 2^53, where many JSON parsers round numbers.
            exact: object! {
                term: self.term.to_string(),
                last: self.last_index.to_string(),
                commit: self.commit_index.to_string(),
                applied: self.applied_index.to_string(),
                snapshot: self.snapshot_index.to_string(),
            },
            wal: object! { bytes: self.wal_bytes, segments: self.wal_segments },
            state: object! {
                bytes: self.state_bytes,
                limit: self.state_bytes_limit,
                nearly_full: self.is_state_nearly_full(),
            },
            level: self.level,
            limits: object! {
                wal_bytes: self.limits.wal_bytes,
                wal_segments: self.limits.wal_segments,
                state_bytes: self.limits.state_bytes,
            },
            store: &self.store,
            busy: self.proposals_busy,
            overload: self.overload.map(|cause| cause.as_str()),
            rate_caps: object! {
                bytes_per_second: self.zk_bytes_per_second,
                transactions_per_second: self.zk_transactions_per_second,
            },
            proposals: self.proposals,
            successions: self.failovers,
            succession: failover(self.last_failover),
            recovered: object! {
                wal: self.recovered.wal,
                snapshot: self.recovered.snapshot,
                store: self.recovered.store,
            },
            stopped: self.stopped.as_ref().map(ToString::to_string),
            version: self.version,
            version_hold: self.version_hold,
            divergence: self.divergence.map(|found| object! {
                index: found.index.to_string(),
                peer: found.peer.0,
                of_state: found.of_state,
                serves: found.serves,
                remedy: DIVERGED_REMEDY,
            }),
        };
        fields.serialize(serializer)
    }
}

impl Serialize for StoreStatus {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let fields = object! {
            url: &self.url,
            available: self.problem.is_none(),
            problem: &self.problem,
            restore: self.restore.map(|restore| object! {
                done_bytes: restore.done_bytes,
                total_bytes: restore.total_bytes,
                percent: restore.percent(),
                phase: restore.phase.as_str(),
            }),
            contents: self.contents.map(|contents| object! {
                snapshot_index: contents.snapshot_index.to_string(),
                snapshot_bytes: contents.snapshot_bytes,
                log_bytes: contents.log_bytes,
                held_log_bytes: contents.held_log_bytes,
            }),
        };
        fields.serialize(serializer)
    }
}

fn failover(report: FailoverReport) -> impl Serialize {
    object! {
        entries: report.entries,
        bytes: report.bytes,
        detect_us: micros(report.detect),
        seal_us: micros(report.seal),
        read_us: micros(report.read),
        replay_us: micros(report.replay),
        stand_us: micros(report.stand),
    }
}

pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// The role's name in `GET /status`, which differs from that in the metrics for two roles.
pub(crate) fn role(role: ReplicaRole) -> &'static str {
    match role {
        ReplicaRole::Starting => "birth",
        ReplicaRole::Candidate => "successor",
        other => other.as_str(),
    }
}

pub(crate) fn mode(mode: &Mode) -> &'static str {
    match mode {
        Mode::Full => "full",
        Mode::Solo => "solo",
        Mode::Recovering => "recovering",
        Mode::NoKeeper => "no-keeper",
        Mode::Fenced => "fenced",
    }
}
