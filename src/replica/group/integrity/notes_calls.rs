//! Sends the requests of a [`NotesView`] to ZooKeeper, and passes it their outcomes.

use bequest_recovery::keeper::{Op, Outcome, Reason, Refusal, Reply, Request};
use bequest_recovery::notes::Notes;

use super::notes::{NotesRequest, NotesView};
use crate::replica::context::Refresh;
use crate::replica::context::{Context, NotesCall};
use crate::replica::group::protocol::stored::info::GroupInfo;

/// Reads or writes the znode, if that is due.
pub(crate) fn advance(notes: &mut NotesView, cx: &mut Context<'_>, info: &GroupInfo) {
    if !cx.facts.sends_reports || !cx.facts.usable() || !info.is_identified() {
        return;
    }
    let Some(request) = notes.next_request() else { return };
    let path = info.paths().notes();
    match request {
        // Like every transaction, this one gets a check of the group's anchor.
        NotesRequest::Sync => info.call_notes(cx, NotesCall::Sync, Request::Multi(Vec::new())),
        NotesRequest::Read => info.call_notes(cx, NotesCall::Read, Request::Get { path, watch: false }),
        NotesRequest::Write => {
            let data = notes.get().encode_for(info.uuid());
            let write = match notes.version() {
                Some(version) => Op::Set { path, data, version },
                None => Op::Create { path, data, ephemeral: false },
            };
            info.call_notes(cx, NotesCall::Write, Request::Multi(vec![write]));
        }
    }
}

pub(crate) fn outcome(
    notes: &mut NotesView,
    cx: &mut Context<'_>,
    info: &GroupInfo,
    call: NotesCall,
    outcome: Outcome,
) {
    match (call, outcome) {
        (NotesCall::Read, Outcome::Ok(Reply::Data(found))) => {
            let version = found.as_ref().map(|(_, stat)| stat.version);
            let stored = match found {
                Some((bytes, _)) => Notes::decode_for(&bytes, info.uuid()).ok(),
                None => Some(Notes::default()),
            };
            if notes.read_ended(version, stored) {
                cx.refresh(info.number(), Refresh::Status);
            }
        }
        (
            NotesCall::Write,
            Outcome::Ok(_) | Outcome::Refused(Refusal { reason: Reason::BadVersion | Reason::NodeExists, .. }),
        ) => notes.write_ended(),
        (NotesCall::Sync, Outcome::Ok(_)) => notes.sync_ended(),
        (NotesCall::Sync, _) => notes.sync_failed(),
        _ => notes.request_failed(),
    }
}
