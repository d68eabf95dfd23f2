//! Makes the leader's [claims](bequest_recovery::claims), and decides whether it may delete objects (I25).
//!
//! A round reads the record, adds a claim in a fenced transaction, and then stores that claim's object. The leader
//! believes only a record that it has written, so neither a stale read nor a successor's objects can mislead it.

use std::collections::BTreeSet;
use std::time::Duration;

use bequest_recovery::backoff::Backoff;
use bequest_recovery::claims::{Claim, Claims};
use bequest_recovery::keeper::{self, Op, Outcome, Reason, Refusal, Urgency};
use bequest_recovery::pack::{ObjectName, Pack};
use bequest_recovery::planted;
use bequest_recovery::store::{Reply, Request};
use bytes::Bytes;

use crate::replica::Now;
use crate::replica::context::{Context, RoleCall, StorePurpose};
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::stored::ballot::VersionedBallot;

/// The time between the claims of a leader that publishes nothing.
const INTERVAL: Duration = Duration::from_secs(600);
/// The time between the claims of a leader that keeps publishing, and between its reads of a record that names a clone.
const SPACING: Duration = Duration::from_secs(2);
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));

#[derive(Debug)]
enum State {
    Waiting,
    Reading,
    Recording(Claims),
    Storing,
}

#[derive(Debug)]
pub(super) struct Claimant {
    state: State,
    ballot_version: i32,
    /// The last claim that this leader has tried to record.
    last: Claim,
    /// The record as this leader has last written it.
    record: Option<Claims>,
    /// A foreign object that is not recorded yet.
    suspect: Option<ObjectName>,
    /// The store has this leader's objection.
    has_objected: bool,
    began_at: Now,
    due_at: Now,
    failures: u32,
    /// Why the record cannot be written.
    problem: Option<String>,
    /// The status text while the record names a foreign object.
    warning: Option<String>,
}

impl Claimant {
    pub(super) fn new(ballot: &VersionedBallot) -> Self {
        Self {
            state: State::Waiting,
            ballot_version: ballot.version,
            last: Claim::start(ballot),
            record: None,
            suspect: None,
            has_objected: false,
            began_at: Now::default(),
            due_at: Now::default(),
            failures: 0,
            problem: None,
            warning: None,
        }
    }

    /// Whether this leader knows the record, and can thus judge a listing.
    pub(super) fn is_ready(&self) -> bool {
        self.record.is_some()
    }

    pub(super) fn allows_deletion(&self) -> bool {
        self.suspect.is_none() && self.record.as_ref().is_some_and(|record| record.foreign.is_none())
    }

    /// Looks for a foreign object in a listing.
    pub(super) fn examine(&mut self, now: Now, names: &BTreeSet<ObjectName>) {
        let Some(record) = &self.record else { return };
        let foreign = names.iter().find(|name| record.is_foreign(self.last, name));
        if foreign.is_some() && !planted!(ForeignObjectsIgnored) {
            self.suspect = foreign.copied();
            self.due_at = now;
        }
    }

    /// A manifest has been published. A clone would take its objects for a deposed leader's, so a claim must follow.
    pub(super) fn published(&mut self) {
        if !planted!(ClaimsOncePerTerm) {
            self.due_at = self.due_at.min(self.began_at + SPACING);
        }
    }

    pub(super) fn advance(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        if self.wake_at().is_some_and(|at| at <= cx.now) {
            self.state = State::Reading;
            self.began_at = cx.now;
            self.due_at = cx.now + INTERVAL;
            let read = keeper::Request::Get { path: protocol.info.paths().claims(), watch: false };
            protocol.info.call(cx, Urgency::Normal, RoleCall::Claim, read);
        }
    }

    pub(super) fn wake_at(&self) -> Option<Now> {
        matches!(self.state, State::Waiting).then_some(self.due_at)
    }

    pub(super) fn outcome(&mut self, protocol: &Protocol, cx: &mut Context<'_>, outcome: Outcome) {
        match (std::mem::replace(&mut self.state, State::Waiting), outcome) {
            (State::Reading, Outcome::Ok(keeper::Reply::Data(Some((bytes, stat))))) => {
                match Claims::decode_for(&bytes, protocol.info.uuid()) {
                    Ok(found) => self.write(protocol, cx, found, stat.version),
                    Err(error) => self.refused(protocol, cx.now, &error.to_string()),
                }
            }
            (State::Recording(record), Outcome::Ok(_)) => self.recorded(protocol, cx, record),
            (_, Outcome::Refused(Refusal { reason, .. })) if reason != Reason::BadVersion => {
                self.refused(protocol, cx.now, &format!("refused by zookeeper: reason={reason:?}"));
            }
            _ => self.retry(cx.now),
        }
    }

    fn write(&mut self, protocol: &Protocol, cx: &mut Context<'_>, mut record: Claims, version: i32) {
        // No claim is deleted while the record names a clone, so one objection is enough.
        if self.has_objected && record.foreign.is_some() {
            self.due_at = cx.now + SPACING;
            return;
        }
        record.foreign = record.foreign.or(self.suspect);
        self.last = self.last.next(record.foreign.is_some());
        record.record(self.last);
        let paths = protocol.info.paths();
        let ops = vec![
            Op::Check { path: paths.ballot(), version: self.ballot_version },
            Op::Set { path: paths.claims(), data: record.encode_for(protocol.info.uuid()), version },
        ];
        self.state = State::Recording(record);
        protocol.info.call(cx, Urgency::Normal, RoleCall::Claim, keeper::Request::Multi(ops));
    }

    fn recorded(&mut self, protocol: &Protocol, cx: &mut Context<'_>, record: Claims) {
        if record.foreign.is_some() {
            self.suspect = None;
        }
        self.warning = record.foreign.map(|name| warning(protocol.store_url(), name));
        self.record = Some(record);
        self.has_objected = false;
        self.problem = None;
        self.state = State::Storing;
        let pack = Pack::Chunks(vec![Bytes::from_static(b"claim")]);
        protocol.call_store(cx, StorePurpose::Claim, Request::Put(self.last.object(protocol.info.uuid()), pack));
    }

    /// Takes the reply for a claim's object. Deletions do not wait for it, because a full store refuses it.
    pub(super) fn reply(&mut self, now: Now, reply: &Reply) {
        self.state = State::Waiting;
        if *reply != Reply::Done {
            self.retry(now);
            return;
        }
        self.failures = 0;
        self.has_objected = self.last.is_objection();
        if self.has_objected {
            self.due_at = now + SPACING;
        }
    }

    fn refused(&mut self, protocol: &Protocol, now: Now, cause: &str) {
        self.problem = Some(format!("cannot record a claim of it: path={} {cause}", protocol.info.paths().claims()));
        self.retry(now);
    }

    fn retry(&mut self, now: Now) {
        self.due_at = self.due_at.min(now + RETRY.delay(self.failures));
        self.failures = self.failures.saturating_add(1);
    }

    pub(super) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    pub(super) fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }
}

fn warning(url: &str, name: ObjectName) -> String {
    format!(
        "no objects are deleted from the snapshot store, because a clone of this group has written to it: \
         object={url}/{name} is unknown to this zookeeper; stop one of the two for good, then run \
         `bequest group store --reclaim` on the other"
    )
}
