//! Fuzz targets that pass peer messages, as bytes or field by field, to engines in any state.

use bequest_recovery::entry::{Entry, EntryHash, Position};
use bytes::Bytes;
use prost::Message as _;
use raft::eraftpb::{Entry as RaftEntry, EntryType, Message, MessageType};

use super::group::RepairRequest;
use super::message::{Body, Envelope};
use super::raft::engine::{Engine, conf_state};
use super::raft::log::Log;
use super::raft::validate::{Holder, Judgement, decode_raft, encode_raft, is_of_another_history, judge};
use crate::fuzzing::source::Source;
use crate::replica::{Entries, NodeId};

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const OWN: NodeId = NODES[0];

/// Decodes `data` as a link's envelope, down to the Raft message in it, and as a peer's report in ZooKeeper.
pub fn envelopes(data: &[u8]) -> bool {
    if let Ok(report) = RepairRequest::decode(data) {
        assert!(report.objects().count() <= data.len(), "a report names more objects than it has bytes");
    }
    let Ok(envelope) = Envelope::decode(data) else { return false };
    assert_eq!(
        Envelope::decode(envelope.encoded()).as_ref(),
        Ok(&envelope),
        "an envelope does not survive re-encoding"
    );
    let Some(Body::Raft(raft)) = envelope.body else { return true };
    let Some(message) = decode_raft(&raft.message) else { return false };
    let (mut engine, holder) = engine(&mut Source::new(&[]));
    step(&mut engine, holder, message, NodeId(2));
    true
}

/// Builds an engine and a series of messages from `data`. No message that passes validation may make raft-rs panic.
pub fn messages(data: &[u8]) -> bool {
    let mut source = Source::new(data);
    let (mut engine, mut holder) = engine(&mut source);
    let mut accepted = false;
    // `write` numbers the disk writes, and `written` is the last one that has completed.
    let mut write = 1;
    let mut written = 0;
    while !source.is_empty() {
        match source.pick(8) {
            0 => {
                write += 1;
                let _ = engine.process_ready(write);
            }
            1 => {
                written = write.min(written + source.number().min(3));
                let _ = engine.persisted_to(written);
            }
            2 => engine.tick(),
            3 if holder.node == OWN.0 => {
                let _ = engine.propose([source.bytes()]);
                settle(&mut engine, &mut write, &mut written);
                engine.acknowledge(engine.last());
            }
            // The ballot changes, and this node sees that.
            4 if holder.node != OWN.0 => {
                holder = Holder { term: holder.term + 1, node: NODES[usize::from(1 + source.pick(2))].0 };
                if source.pick(2) == 0 {
                    engine.follow(holder.term);
                }
            }
            5 => engine.reset_progress(NODES[usize::from(1 + source.pick(2))]),
            _ => {
                let peer = NODES[usize::from(1 + source.pick(2))];
                let message = message(&mut source, &engine, holder, peer);
                if step(&mut engine, holder, message, peer) {
                    accepted = true;
                }
            }
        }
    }
    settle(&mut engine, &mut write, &mut written);
    accepted
}

/// Validates a message as the replica does, and passes it to raft-rs only if it is valid. Returns whether it was valid.
fn step(engine: &mut Engine, holder: Holder, message: Message, peer: NodeId) -> bool {
    let commit = engine.commit();
    let term = engine.term();
    let fits = judge(&message, peer, OWN, engine, holder) == Judgement::Step;
    if fits {
        // This check must not panic, and raft-rs must cope with the message whatever its result.
        let _ = is_of_another_history(&message, EntryHash::EMPTY, engine);
        engine.step(message);
    }
    assert!(engine.commit() >= commit && engine.commit() <= engine.last(), "commit went from {commit}: {engine:?}");
    assert!(engine.term() >= term && engine.term() <= holder.term, "term went from {term} to {}", engine.term());
    fits
}

fn settle(engine: &mut Engine, write: &mut u64, written: &mut u64) {
    loop {
        *write += 1;
        let more = engine.process_ready(*write).is_some();
        *written = *write;
        let _ = engine.persisted_to(*written);
        if !more {
            return;
        }
    }
}

/// Builds a follower or a leader, with a log that starts at any index.
fn engine(source: &mut Source<'_>) -> (Engine, Holder) {
    let base_index = source.number().min(1 << 40);
    let mut term = if base_index == 0 { 0 } else { 1 + source.number().min(1 << 20) };
    let base = Position { index: base_index, term, hash: EntryHash([1; 16]) };
    let mut end = if base_index == 0 { Position::START } else { base };
    let base = end;
    let mut log = Entries::new(base);
    for _ in 0..source.pick(12) {
        term = (term + u64::from(source.pick(3))).max(1);
        let entry =
            Entry { index: end.index + 1, term, kind: 0, data: Bytes::from_static(b"e"), context: Bytes::new() };
        end = end.next(&entry);
        log.push(entry, end.hash);
    }
    let commit = base.index + u64::from(source.pick(16)).min(end.index - base.index);
    let delivered = base.index + u64::from(source.pick(16)).min(commit - base.index);
    let ahead = 1 + u64::from(source.pick(3));
    let mut engine = Engine::new(OWN, Log::new(log, conf_state(&NODES)), end.term.max(1), commit, delivered);
    let leads = source.pick(2) == 1;
    let ballot = end.term.max(1) + ahead;
    if !leads {
        return (engine, Holder { term: ballot, node: 2 });
    }
    let mut write = 0;
    let mut written = 0;
    engine.follow(ballot - 1);
    settle(&mut engine, &mut write, &mut written);
    assert!(engine.campaign(ballot), "the holder of a ballot wins with the witnesses alone");
    settle(&mut engine, &mut write, &mut written);
    if source.pick(2) == 1 {
        engine.acknowledge(engine.last());
        settle(&mut engine, &mut write, &mut written);
    }
    (engine, Holder { term: ballot, node: OWN.0 })
}

/// Builds a message whose fields are either close to a correct peer's, or arbitrary.
fn message(source: &mut Source<'_>, engine: &Engine, holder: Holder, peer: NodeId) -> Message {
    const KINDS: [MessageType; 8] = [
        MessageType::MsgAppend,
        MessageType::MsgAppendResponse,
        MessageType::MsgHeartbeat,
        MessageType::MsgHeartbeatResponse,
        MessageType::MsgSnapshot,
        MessageType::MsgRequestVote,
        MessageType::MsgTransferLeader,
        MessageType::MsgUnreachable,
    ];
    let mut message = Message::default();
    message.set_msg_type(KINDS[usize::from(source.pick(8))]);
    message.from = source.near(peer.0);
    message.to = source.near(OWN.0);
    message.term = match source.pick(4) {
        0 => source.number(),
        1 => engine.term(),
        _ => holder.term,
    };
    // Most indexes are near the log's end, where they have an effect. The others are arbitrary.
    let index = |source: &mut Source<'_>| match source.pick(4) {
        0 => source.number(),
        _ => engine.last().saturating_sub(u64::from(source.pick(14))),
    };
    message.index = index(source);
    message.commit = index(source);
    message.reject_hint = index(source);
    message.reject = source.pick(2) == 1;
    message.log_term = match source.pick(3) {
        0 => source.number(),
        1 => message.term,
        _ => engine.log().position(message.index).map_or(0, |position| position.term),
    };
    let mut term = message.log_term;
    let entries = (0..source.pick(5)).map(|at| {
        term = source.near(term);
        RaftEntry {
            index: source.near(message.index.wrapping_add(1 + u64::from(at))),
            term,
            data: source.bytes(),
            entry_type: if source.byte() == 0 { EntryType::EntryConfChangeV2 } else { EntryType::EntryNormal },
            ..RaftEntry::default()
        }
    });
    let entries: Vec<_> = entries.collect();
    message.set_entries(entries.into());
    // Encode and decode it, as a link does.
    encode_raft(&message).and_then(|bytes| decode_raft(&bytes)).expect("raft-rs decodes what it encodes")
}

#[cfg(test)]
mod tests {
    use super::super::Incarnation;
    use super::super::message::{
        Attempts, EntryDigests, Forward, ForwardBody, Fragment, FreshSnapshot, GroupLast, GroupVersion, Heartbeat,
        Hello, LeadRequest, RaftBytes, ReadIndex, Refused, ReplicaReport, StoreCheck, StoreChecked, TransferRequest,
        WalEnd,
    };
    use super::*;
    use crate::command::Command;
    use crate::fuzzing::source::replay;

    #[test]
    fn the_corpus_of_envelopes_is_judged_without_a_panic() {
        let group = Bytes::from_static(&[7; 16]);
        let version = GroupVersion { group: group.clone(), version: 4 };
        let (engine, holder) = engine(&mut Source::new(&[]));
        let append = message(&mut Source::new(&[0, 9, 9, 9, 1]), &engine, holder, NodeId(2));
        let message = encode_raft(&append).expect("encodes");
        let forward = |body| Body::Forward(Forward { group: group.clone(), body: Some(body) });
        let commands = vec![Command::Internal.encode(), Bytes::new()];
        let bodies = [
            Body::Heartbeat(Heartbeat {
                fast_timeout_micros: Some(30_000),
                leading: vec![version.clone()],
                recovering: vec![version.clone()],
                ..Heartbeat::default()
            }),
            Body::Raft(RaftBytes {
                group: group.clone(),
                message,
                end: Some(WalEnd { ordinal: 5, firsts: vec![7, 9] }),
                before: Bytes::from_static(&[8; 16]),
                trimmed: 3,
            }),
            Body::Raft(RaftBytes {
                group: group.clone(),
                message: Bytes::from_static(&[0xff; 9]),
                ..RaftBytes::default()
            }),
            Body::Hello(Hello {
                groups: vec![GroupLast { group: group.clone(), last: u64::MAX }],
                starting: vec![GroupLast { group: group.clone(), last: u64::MAX }],
            }),
            Body::TransferRequest(TransferRequest { group: group.clone(), version: 4, is_placement: false }),
            Body::Fetch(version.clone()),
            Body::StoreCheck(StoreCheck { group: group.clone(), version: 1, bytes: u64::MAX }),
            Body::StoreChecked(StoreChecked { group: group.clone(), version: 1, is_writable: true }),
            forward(ForwardBody::Attempts(Attempts {
                term: 2,
                origin: 9,
                first: u64::MAX,
                commands,
                waits_ms: vec![],
            })),
            forward(ForwardBody::Fragment(Fragment {
                term: 2,
                origin: 9,
                number: 1,
                size: 2,
                offset: 0,
                data: Bytes::from_static(b"\x22\x00"),
                wait_ms: None,
            })),
            forward(ForwardBody::Refused(Refused {
                origin: 9,
                first: 5,
                last: 4,
                size_limit: Some(100),
                is_capped: false,
                busy: None,
            })),
            forward(ForwardBody::ReadRequest(ReadIndex { origin: 9, number: 1, index: 0 })),
            forward(ForwardBody::ReadReply(ReadIndex { origin: 9, number: 1, index: u64::MAX })),
            Body::Heartbeat(Heartbeat { best_latency_micros: Some(22_000), ..Heartbeat::default() }),
            Body::LeadRequest(LeadRequest { ballots: vec![version.clone()], median_latency_micros: 11_000, leads: 0 }),
            Body::TransferRequest(TransferRequest { group: group.clone(), version: 4, is_placement: true }),
            Body::Report(ReplicaReport {
                group: group.clone(),
                wants_report: true,
                stopped: Some("disk full".to_owned()),
                version_max: 2,
                diverged_at: Some(7),
                diverged_in_state: true,
                restored: 5,
                taken: vec![9, 8],
                ..ReplicaReport::default()
            }),
            Body::Digests(EntryDigests {
                group: group.clone(),
                first: u64::MAX,
                digests: vec![0, 1 << 32 | 2],
                answers: vec![2],
            }),
            forward(ForwardBody::SnapshotRequest(9)),
            forward(ForwardBody::SnapshotReply(FreshSnapshot {
                nonce: 9,
                index: Some(7),
                problem: Some("slow".to_owned()),
            })),
            forward(ForwardBody::Attempts(Attempts { waits_ms: vec![0, 7_500], ..Attempts::default() })),
            forward(ForwardBody::Fragment(Fragment { wait_ms: Some(7_500), ..Fragment::default() })),
            forward(ForwardBody::Refused(Refused { is_capped: true, ..Refused::default() })),
            Body::Report(ReplicaReport {
                standing: crate::replica::message::Standing {
                    unready: Some(1),
                    takeover_ms: 6_000,
                    version_max: 3,
                    notes_version: Some(0),
                    wants_progress: true,
                    is_answering: true,
                    bottleneck: None,
                },
                commit: 9,
                applied: 7,
                ..ReplicaReport::default()
            }),
            forward(ForwardBody::Refused(Refused {
                busy: Some(crate::busy::Busy::WalReserve.into()),
                ..Refused::default()
            })),
            Body::Report(ReplicaReport {
                standing: crate::replica::message::Standing {
                    bottleneck: Some(crate::busy::Busy::RateCap.into()),
                    ..Default::default()
                },
                ..ReplicaReport::default()
            }),
            Body::Heartbeat(Heartbeat { number: Some(90_000), echo: Some(u64::MAX), ..Heartbeat::default() }),
            Body::Heartbeat(Heartbeat {
                recovering: vec![version.clone()],
                restoring: vec![version],
                ..Heartbeat::default()
            }),
        ];
        let seeds = bodies.map(|body| Envelope::new(Incarnation(3), Incarnation(4), body).encoded().to_vec());
        replay("envelopes", envelopes, &seeds);
    }

    #[test]
    fn the_corpus_of_messages_never_makes_raft_panic() {
        // A follower and a leader each receive every type of message once.
        let each_type: Vec<u8> =
            (0..8).flat_map(|kind| [7, 0, kind, 9, 9, 2, 1, 0, 1, 0, 1, 0, 0, 2, 1, 9, 9, 1, 0, 1]).collect();
        let state = |leads: u8| vec![0, 5, 1, 0, 1, 0, 0, 3, 3, 1, leads, 1];
        let impossible = [7, 0, 2, 9, 9, 2, 1, 0, 0, 255, 1, 0, 0, 0, 0];
        let seeds = [0, 1].into_iter().flat_map(|leads| {
            [[state(leads), each_type.clone()].concat(), [state(leads), impossible.to_vec()].concat(), state(leads)]
        });
        replay("messages", messages, &seeds.collect::<Vec<_>>());
    }
}
