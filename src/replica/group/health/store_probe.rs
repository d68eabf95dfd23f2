//! Tests whether this node can write to the group's snapshot store, in every role.
//!
//! A probe writes a scratch object and deletes it. The object is below the group's prefix, because permissions can
//! differ between groups. Its term is above every leader's, so no collection deletes it before it has been read back.

use std::time::Duration;

use bequest_recovery::backoff::Backoff;
use bequest_recovery::pack::{ObjectName, PACK_BYTES, Pack, UploadId};
use bequest_recovery::planted;
use bequest_recovery::store::{Reply, Request};
use bytes::Bytes;

use crate::replica::context::{Context, StorePurpose};
use crate::replica::group::protocol::stored::info::GroupInfo;
use crate::replica::message::{Body, StoreCheck, StoreChecked};
use crate::replica::{NodeId, Now};

/// The mean time between two probes of a node, whatever the number of its groups.
const INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time between two probes of a group.
const SPACING: Duration = Duration::from_millis(500);
const RETRY: Backoff = Backoff::new(SPACING, Duration::from_secs(8));
/// The delay after a failure is multiplied by the number of groups divided by this.
const GROUPS_PER_RETRY: u32 = 50;
static FILLER: [u8; 4096] = [0; 4096];

/// A leader's request to test a write of this size.
#[derive(Clone, Copy, Debug)]
struct Question {
    leader: NodeId,
    version: i32,
    bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct StoreProbe {
    due_at: Now,
    /// When the probe in flight was sent.
    sent_at: Option<Now>,
    ended_at: Now,
    /// When the last successful probe was sent.
    proved_at: Option<Now>,
    /// The size of the current probe. A failed one is repeated at its size, because a full store takes small objects.
    bytes: u64,
    /// Why the last probe failed, and the delay after it.
    failure: Option<(String, Duration)>,
    question: Option<Question>,
}

impl StoreProbe {
    /// Sends a probe if one is due.
    pub(crate) fn advance(&mut self, cx: &mut Context<'_>, info: &GroupInfo, url: &str) {
        if self.sent_at.is_none() && cx.now >= self.due_at {
            self.sent_at = Some(cx.now);
            let request = Request::Put(scratch_name(cx, info), scratch_pack(self.bytes));
            cx.call_store(info.store_owner(StorePurpose::Probe), url, request);
        }
    }

    pub(crate) fn reply(&mut self, cx: &mut Context<'_>, info: &GroupInfo, url: &str, reply: Reply) {
        let sent_at = self.sent_at.take();
        self.ended_at = cx.now;
        if let Reply::Failed(cause) | Reply::Full(cause) = reply {
            let delay = self.failure.take().map_or(RETRY.min, |(_, delay)| RETRY.after(delay));
            self.due_at = cx.now + retry_delay(cx, delay);
            self.failure = Some((format!("this node cannot write to it: {cause}"), delay));
            self.answer(cx, info, false);
            return;
        }
        self.failure = None;
        self.proved_at = sent_at;
        match self.question {
            // The leader has asked about a larger object, so probe again at that size before answering.
            Some(question) if question.bytes > self.bytes && !planted!(SmallProbeProvesRoom) => {
                self.bytes = question.bytes;
                self.due_at = cx.now;
            }
            _ => {
                let cleanup = Request::Delete(vec![scratch_name(cx, info)]);
                cx.call_store(info.store_owner(StorePurpose::ProbeCleanup), url, cleanup);
                self.bytes = 0;
                self.due_at = cx.now + SPACING + cx.random.up_to(INTERVAL * 2 * cx.facts.groups);
                self.answer(cx, info, true);
            }
        }
    }

    /// Takes a leader's question, which the next probe answers.
    pub(crate) fn ask(&mut self, leader: NodeId, check: &StoreCheck) {
        self.question = Some(Question { leader, version: check.version, bytes: check.bytes.min(2 * PACK_BYTES) });
        if self.failure.is_none() {
            self.expedite();
        }
    }

    fn answer(&mut self, cx: &mut Context<'_>, info: &GroupInfo, is_writable: bool) {
        if let Some(Question { leader, version, .. }) = self.question.take() {
            cx.send(leader, Body::StoreChecked(StoreChecked { group: info.uuid().to_bytes(), version, is_writable }));
        }
    }

    /// Makes the next probe due as soon as the spacing allows.
    pub(crate) fn expedite(&mut self) {
        self.due_at = self.due_at.min(self.ended_at + SPACING);
    }

    /// Whether the store has accepted a probe that was sent at `moment` or later, and has failed none since.
    pub(crate) fn has_succeeded_since(&self, moment: Now) -> bool {
        self.failure.is_none() && self.proved_at >= Some(moment)
    }

    /// Like [`Self::has_succeeded_since`], but a probe that was sent at `moment` does not count.
    pub(crate) fn has_succeeded_after(&self, moment: Now) -> bool {
        self.failure.is_none() && self.proved_at > Some(moment)
    }

    /// When the last probe ended, if it failed.
    pub(crate) fn failed_at(&self) -> Option<Now> {
        self.failure.is_some().then_some(self.ended_at)
    }

    /// How long the probe in flight has been waiting.
    pub(crate) fn pending_for(&self, now: Now) -> Duration {
        self.sent_at.map_or(Duration::ZERO, |at| now.since(at))
    }

    /// A name under which nothing is ever written.
    pub(crate) fn unused_name(&self, cx: &Context<'_>, info: &GroupInfo) -> ObjectName {
        ObjectName { pack: 1, ..scratch_name(cx, info) }
    }

    pub(crate) fn problem(&self) -> Option<&str> {
        self.failure.as_ref().map(|(cause, _)| cause.as_str())
    }
}

/// The name of the scratch object. Each node always uses the same name, so the next probe removes what a crash has
/// left.
fn scratch_name(cx: &Context<'_>, info: &GroupInfo) -> ObjectName {
    ObjectName { group: info.uuid(), upload: UploadId { term: u64::MAX, nonce: cx.config.node.0, number: 0 }, pack: 0 }
}

/// Lengthens the delay before a failed test is repeated, on a node with many groups.
pub(super) fn retry_delay(cx: &Context<'_>, delay: Duration) -> Duration {
    delay * (1 + cx.facts.groups / GROUPS_PER_RETRY)
}

/// A pack of `bytes`, or of one byte if that is zero.
fn scratch_pack(bytes: u64) -> Pack {
    let size = bytes.max(1) as usize;
    let chunk = |start: usize| Bytes::from_static(&FILLER[..FILLER.len().min(size - start)]);
    Pack::Chunks((0..size).step_by(FILLER.len()).map(chunk).collect())
}
