//! The effect of each command and of time. It depends only on the log and the state limit.

use std::collections::BTreeSet;
use std::time::Duration;

use bequest_storage::unstable::EPOCH_SHIFT;
use bytes::Bytes;
use prost::Message;
use tonic::Code;
use twox_hash::XxHash3_128;

use super::command::{Answer, Command, LeaseRenewResponse};
use super::error::{Failure, Fault, StoreError};
use super::index::Change;
use super::keyspace::Keyspace;
use super::limits::{ALARMS_MAX, GRANT_PAUSE_MAX, LEASES_MAX, TTL_SECONDS_MIN};
use super::rows::{LIBRARY, Lifetime, META, Meta, Record, header, nanoseconds};
use crate::placement::keys::{Key, Subject};
use crate::proto::alarm_request::AlarmAction;
use crate::proto::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType, CompactionResponse};
use crate::proto::{LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeResponse};

/// Keeps revisions below 2^53, so that JavaScript's numbers hold them.
const REVISION_EPOCH_SHIFT: u32 = 40;

pub(super) struct Machine {
    pub(super) keys: Keyspace,
    /// The leases that were granted, renewed or ended since the last commit.
    changed_leases: BTreeSet<i64>,
}

impl Machine {
    pub(super) fn new(keys: Keyspace) -> Self {
        Self { keys, changed_leases: BTreeSet::new() }
    }

    pub(super) fn apply(&mut self, index: u64, command: &Command) -> Result<Result<Answer, StoreError>, Fault> {
        self.enter_epoch(index);
        let result = match self.run(index, command) {
            Ok(answer) => Ok(answer),
            Err(Failure::Refused(error)) => Err(error),
            Err(Failure::Fault(fault)) => return Err(fault),
        };
        self.keys.place();
        Ok(result)
    }

    /// Ends each lease whose deadline has come, in a revision of its own.
    pub(super) fn advance_time(&mut self, index: u64, now: Duration) {
        self.enter_epoch(index);
        self.keys.meta.now_nanoseconds = self.keys.meta.now_nanoseconds.max(nanoseconds(now));
        while let Some((_, id)) = self.first_expiry().filter(|(deadline, _)| *deadline <= self.keys.meta.now()) {
            self.revoke(id);
        }
        self.keys.place();
    }

    /// Makes every lease stale, and ends the work that was placed on them.
    ///
    /// A restored assignment may have been replaced by one with a higher token, so no worker may ever see it as `run`.
    pub(super) fn writes_lost(&mut self, index: u64) {
        self.enter_epoch(index);
        let mut leases = self.keys.state.leases_mut();
        leases.make_stale();
        self.changed_leases.extend(leases.by_deadline().map(|(_, id)| id));
        let is_worker = |key: &&Bytes| matches!(Key::parse(key), Some(Key { subject: Subject::Worker(_), .. }));
        let workers: Vec<_> = leases.keys().filter(is_worker).cloned().collect();
        drop(leases);
        self.keys.change(|draft| workers.iter().for_each(|key| draft.delete(key)));
        self.keys.place();
        while self.keys.meta.placing {
            self.keys.place();
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        let now = self.keys.meta.now();
        let expiry = self.first_expiry().map(|(deadline, _)| deadline);
        let resumption = self.keys.meta.grant_pause().map(|pause| now + pause);
        [expiry, resumption, self.keys.meta.placing.then_some(now)].into_iter().flatten().min()
    }

    /// Writes all effects since the last commit, the applied index and the library's rows in one batch.
    pub(super) fn commit(&mut self, applied: u64, rows: &[(Bytes, Option<Bytes>)]) -> Result<(), Fault> {
        self.enter_epoch(applied);
        self.keys.meta.applied = applied;
        let keys = &self.keys;
        let mut row = Vec::new();
        keys.state.database.write(|batch| {
            for Change { key, version, value, .. } in &keys.pending {
                Record { key, version: *version, value }.encode(&mut row);
                batch.put(version.position().row_key(), &row);
            }
            for id in &self.changed_leases {
                match keys.state.leases().get(*id) {
                    Some(lease) => batch.put(Lifetime::row_key(*id), lease.lifetime.encode()),
                    None => batch.delete(Lifetime::row_key(*id)),
                }
            }
            batch.put([META], keys.meta.encode_to_vec());
            for (key, value) in rows {
                let key = [&[LIBRARY], &key[..]].concat();
                match value {
                    Some(value) => batch.put(key, value),
                    None => batch.delete(key),
                }
            }
        })?;
        self.keys.pending.clear();
        self.keys.pending.shrink_to(4096);
        self.changed_leases.clear();
        Ok(())
    }

    fn run(&mut self, index: u64, command: &Command) -> Result<Answer, Failure> {
        command.check()?;
        if self.keys.meta.has_alarm(AlarmType::Corrupt)
            && !matches!(command, Command::Alarm(_) | Command::LeaseRenew(_))
        {
            return Err(StoreError::Corrupt.into());
        }
        Ok(match command {
            Command::Put(request) => Answer::Put(self.keys.request(|draft| draft.put(request))?),
            Command::DeleteRange(request) => {
                Answer::DeleteRange(self.keys.request(|draft| draft.delete_range(request))?)
            }
            Command::Txn(request) => Answer::Txn(self.keys.request(|draft| draft.txn(request))?),
            Command::Compact(request) => {
                self.keys.compact(request.revision)?;
                Answer::Compact(CompactionResponse { header: header(self.keys.meta.revision) })
            }
            Command::LeaseGrant(request) => Answer::LeaseGrant(self.grant(index, request)?),
            Command::LeaseRevoke(request) => {
                if !self.revoke(request.id) {
                    return Err(StoreError::LeaseNotFound.into());
                }
                Answer::LeaseRevoke(LeaseRevokeResponse { header: header(self.keys.meta.revision) })
            }
            Command::LeaseRenew(request) => {
                let ttls = request.ids.iter().map(|id| self.renew(*id).unwrap_or(0)).collect();
                Answer::LeaseRenew(LeaseRenewResponse { header: header(self.keys.meta.revision), ttls })
            }
            Command::Alarm(request) => Answer::Alarm(alarm(&mut self.keys.meta, request)?),
        })
    }

    fn grant(&mut self, index: u64, request: &LeaseGrantRequest) -> Result<LeaseGrantResponse, StoreError> {
        let meta = &mut self.keys.meta;
        let mut leases = self.keys.state.leases_mut();
        if meta.has_alarm(AlarmType::Nospace) {
            return Err(StoreError::NoSpace);
        }
        if let Some(pause) = meta.grant_pause() {
            let seconds = pause.as_secs() + 1;
            let message = format!("leases lost in a restore may still have holders; try again in {seconds} s");
            return Err(StoreError::other(Code::Unavailable, message));
        }
        if leases.get(request.id).is_some() {
            return Err(StoreError::LeaseExists);
        }
        if leases.len() >= LEASES_MAX {
            let message = format!("too many leases: limit={LEASES_MAX}; revoke some, or attach more keys to each");
            return Err(StoreError::other(Code::ResourceExhausted, message));
        }
        let mut id = request.id;
        let mut attempt = 0;
        while id == 0 || leases.get(id).is_some() {
            // Hashed, so that it does not take a small ID that a client is about to choose.
            id = XxHash3_128::oneshot_with_seed(attempt, &index.to_be_bytes()) as i64 & i64::MAX;
            attempt += 1;
        }
        let ttl = request.ttl.max(TTL_SECONDS_MIN);
        leases.set(id, Lifetime::starting(meta.now(), ttl));
        self.changed_leases.insert(id);
        meta.longest_ttl_seconds = meta.longest_ttl_seconds.max(ttl.unsigned_abs());
        Ok(LeaseGrantResponse { header: header(meta.revision), id, ttl, error: String::new() })
    }

    fn renew(&mut self, id: i64) -> Option<i64> {
        let ttl = self.keys.state.leases_mut().renew(id, self.keys.meta.now())?;
        self.changed_leases.insert(id);
        Some(ttl)
    }

    /// Returns whether the lease existed.
    fn revoke(&mut self, id: i64) -> bool {
        let Some(lease) = self.keys.state.leases_mut().remove(id) else { return false };
        self.changed_leases.insert(id);
        self.keys.change(|draft| lease.keys.iter().for_each(|key| draft.delete(key)));
        true
    }

    fn first_expiry(&self) -> Option<(Duration, i64)> {
        self.keys.state.leases().by_deadline().next()
    }

    /// Continues after a restored backup, which lacks whatever the original group did later.
    ///
    /// Clients may have seen later revisions, so the revision jumps above them and older ones count as compacted.
    /// Renewals may be lost, so all TTLs restart. Whole leases may be lost too, so grants pause until those have ended.
    fn enter_epoch(&mut self, index: u64) {
        let epoch = index >> EPOCH_SHIFT;
        let meta = &mut self.keys.meta;
        if epoch <= meta.epoch {
            return;
        }
        meta.epoch = epoch;
        meta.revision = (meta.revision + 1).max((epoch << REVISION_EPOCH_SHIFT) as i64);
        meta.compacted = meta.revision;
        self.keys.retention.release(meta.revision);
        let pause = Duration::from_secs(meta.longest_ttl_seconds).min(GRANT_PAUSE_MAX);
        meta.grants_resume_nanoseconds = nanoseconds(meta.now() + pause);
        let leases: Vec<_> = self.keys.state.leases().by_deadline().collect();
        for (_, id) in leases {
            self.renew(id);
        }
    }
}

fn alarm(meta: &mut Meta, request: &AlarmRequest) -> Result<AlarmResponse, StoreError> {
    let named = AlarmMember { member_id: request.member_id, alarm: request.alarm };
    let mut alarms = meta.active_alarms();
    match request.action() {
        AlarmAction::Get => alarms.retain(|alarm| request.alarm() == AlarmType::None || alarm.alarm == request.alarm),
        AlarmAction::Activate if request.alarm() == AlarmType::None => alarms.clear(),
        AlarmAction::Activate => {
            if !meta.alarms.contains(&named) {
                if meta.alarms.len() >= ALARMS_MAX {
                    let message = format!("too many alarms: limit={ALARMS_MAX}; disarm some");
                    return Err(StoreError::other(Code::ResourceExhausted, message));
                }
                meta.alarms.push(named.clone());
            }
            alarms = vec![named];
        }
        AlarmAction::Deactivate => {
            meta.alarms.retain(|alarm| *alarm != named);
            meta.full &= named != Meta::FULL;
            alarms.retain(|alarm| *alarm == named);
        }
    }
    Ok(AlarmResponse { header: header(meta.revision), alarms })
}
