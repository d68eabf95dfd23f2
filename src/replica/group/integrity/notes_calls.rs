//! Sends the requests of a [`NotesView`](super::NotesView) to ZooKeeper, and passes it their outcomes.

use bequest_recovery::keeper::{Op, Outcome, Reason, Refusal, Reply, Request};
use bequest_recovery::notes::Notes;

use super::Integrity;
use super::notes::NotesRequest;
use crate::replica::context::{Context, NotesCall};
use crate::replica::group::health::Health;
use crate::replica::group::protocol::state::Protocol;

impl Integrity {
    /// Whether the notes have been read.
    pub(crate) fn knows_notes(&self) -> bool {
        self.notes.are_known()
    }

    pub(crate) fn notes_version(&self) -> Option<i32> {
        self.notes.version()
    }

    pub(crate) fn are_notes_stored(&self) -> bool {
        self.notes.are_stored()
    }

    /// Has the notes read again at the end of the step.
    pub(crate) fn refresh_notes(&mut self) {
        self.notes.refresh();
    }

    /// Reads the notes now.
    pub(crate) fn read_notes(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        self.notes.refresh();
        self.advance_notes(protocol, cx);
    }

    /// A peer has seen this version of the notes.
    pub(crate) fn notes_seen(&mut self, version: Option<i32>) {
        if version > self.notes.version() {
            self.notes.mark_outdated();
        }
    }

    /// Reads or writes the znode, if that is due.
    pub(super) fn advance_notes(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        let notes = &mut self.notes;
        let info = protocol.info();
        if !cx.facts.usable() || !info.is_identified() {
            return;
        }
        let Some(request) = notes.next_request() else { return };
        let path = info.paths().notes();
        match request {
            NotesRequest::Read => info.call_notes(cx, NotesCall::Read, Request::Get { path, watch: false }),
            NotesRequest::Sync => info.call_notes(cx, NotesCall::Sync, Request::Multi(Vec::new())),
            NotesRequest::Write => {
                let data = notes.get().encode_for(info.uuid());
                let write = match notes.version() {
                    Some(version) => Op::Set { path, data, version },
                    None => Op::Create { path, data, ephemeral: false },
                };
                let fence = notes.fence().map(|version| Op::Check { path: info.paths().ballot(), version });
                info.call_notes(cx, NotesCall::Write, Request::Multi(fence.into_iter().chain([write]).collect()));
            }
        }
    }

    pub(crate) fn notes_outcome(&mut self, protocol: &Protocol, health: &Health, call: NotesCall, outcome: Outcome) {
        let notes = &mut self.notes;
        let info = protocol.info();
        match (call, outcome) {
            (NotesCall::Read, Outcome::Ok(Reply::Data(found))) => {
                let version = found.as_ref().map(|(_, stat)| stat.version);
                let stored = match found {
                    Some((bytes, _)) => Notes::decode_for(&bytes, info.uuid()).ok(),
                    None => Some(Notes::default()),
                };
                notes.read_ended(version, stored);
            }
            (
                NotesCall::Write,
                Outcome::Ok(_) | Outcome::Refused(Refusal { reason: Reason::BadVersion | Reason::NodeExists, .. }),
            ) => notes.write_ended(),
            (NotesCall::Sync, Outcome::Ok(_)) => notes.sync_ended(),
            _ => notes.request_failed(),
        }
        self.note_report(protocol, health);
        self.track_side(protocol);
    }
}
