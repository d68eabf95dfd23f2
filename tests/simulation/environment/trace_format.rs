//! Formats inputs and effects for the trace, one line each.

use bequest::unstable::replica::{
    DiskEffect, DiskEvent, Effect, GroupInput, Input, KeeperEffect, LinkEvent, MachineEffect, MachineEvent, PeerEffect,
};
use bequest_recovery::keeper::{KeeperEvent, Op, Request};
use bequest_recovery::pack::ObjectName;
use bequest_recovery::store;

const WIDTH: usize = 260;

fn short(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(WIDTH) {
        text.truncate(end);
        text.push_str(" ...");
    }
    text
}

fn request(request: &Request) -> String {
    match request {
        Request::Multi(ops) => {
            let words: Vec<String> = ops
                .iter()
                .map(|op| match op {
                    Op::Check { path, version } => format!("check {path}@{version}"),
                    Op::Create { path, data, .. } => format!("create {path} ({} bytes)", data.len()),
                    Op::Set { path, version, .. } => format!("set {path}@{version}"),
                    Op::Overwrite { path, .. } => format!("set {path}"),
                    Op::Delete { path, .. } => format!("delete {path}"),
                })
                .collect();
            format!("multi [{}]", words.join(", "))
        }
        other => format!("{other:?}"),
    }
}

fn objects(names: &[ObjectName]) -> String {
    let name = |ObjectName { upload, pack, .. }: &ObjectName| format!("t{}/{}/{pack}", upload.term, upload.number);
    short(names.iter().map(name).collect::<Vec<_>>().join(" "))
}

/// Describes a request to the snapshot store.
pub fn store_request(request: &store::Request) -> String {
    match request {
        store::Request::Put(name, pack) => format!("put {} {pack:?}", objects(&[*name])),
        store::Request::Get(name) => format!("get {}", objects(&[*name])),
        store::Request::Delete(names) => format!("delete {}", objects(names)),
        other => format!("{other:?}"),
    }
}

/// Describes an input of a core.
pub fn input(input: &Input) -> String {
    match input {
        Input::Store { id, reply: store::Reply::Names(names) } => format!("store call {id} lists {}", objects(names)),
        Input::Keeper(KeeperEvent::Outcome { id, session, outcome }) => {
            short(format!("{id:?} on {session:?}: {outcome:?}"))
        }
        Input::Link(peer, LinkEvent::Message(bytes)) => format!("message from {peer:?}, {} bytes", bytes.len()),
        Input::Join(join) => format!("join, applied={}, with a log: {}", join.applied, join.local.is_some()),
        Input::Machine(_, MachineEvent::SnapshotChunk { upload, chunk }) => {
            format!("chunk of upload {upload}, {} bytes", chunk.plain.len())
        }
        Input::Group(_, GroupInput::Propose { token, data, .. }) => format!("propose {token:?}, {} bytes", data.len()),
        Input::Disk(_, DiskEvent::Fetched(entries)) => {
            format!("log fetched, {} entries from {:?}", entries.len(), entries.first().map(|entry| entry.index))
        }
        other => short(format!("{other:?}")),
    }
}

/// Describes an effect of a core.
pub fn effect(effect: &Effect) -> String {
    match effect {
        Effect::Keeper(KeeperEffect::Submit { id, urgency, request: asked }) => {
            short(format!("{id:?} {urgency:?} {}", request(asked)))
        }
        Effect::Peer(PeerEffect::Send { peer, message }) => format!("send to {peer:?}, {} bytes", message.len()),
        Effect::Disk(DiskEffect::Persist(_, persist)) => {
            let entries: Vec<(u64, u64)> = persist.entries.iter().map(|(entry, _)| (entry.index, entry.term)).collect();
            short(format!(
                "persist #{} reset={:?} truncate={:?} entries={entries:?} hard_state={:?} compact={:?} known={:?}",
                persist.number,
                persist.reset.map(|at| at.index),
                persist.truncate_from,
                persist.hard_state,
                persist.compact.map(|at| at.index),
                persist.known.map(|known| (known.term, known.position.index)),
            ))
        }
        Effect::Machine(_, MachineEffect::Apply(entries)) => {
            let entries: Vec<_> =
                entries.iter().map(|apply| (apply.entry.index, apply.token.map(|token| token.0))).collect();
            short(format!("apply {entries:?}"))
        }
        Effect::Machine(_, MachineEffect::RestoreChunk { restore, chunk, .. }) => {
            format!("restore {restore} chunk, {} bytes", chunk.len())
        }
        other => short(format!("{other:?}")),
    }
}
