use std::time::Duration;

use bequest_recovery::replay::{ReplayChunk, ReplayHeader};
use bequest_storage::{KvCommand, KvMachine, KvOptions, Options, StorageError, Store, VALUE_BYTES_MAX};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::Evidence::{Empty, Proves, Suggests, Unreadable};
use super::GroupKind::{Application, KeyValue};
use super::*;
use crate::state_machine::preamble::{Header, write_preamble};
use crate::state_machine::typed::codec;

fn entry(data: Bytes) -> Entry {
    Entry { index: 1, term: 1, kind: 0, data, context: Bytes::new() }
}

fn plain(command: impl Into<Bytes>) -> Entry {
    entry(Command::Plain(command.into()).encode())
}

fn put() -> Entry {
    plain(KvCommand::put("key", "value"))
}

fn typed() -> Entry {
    plain(codec::encode(&5).expect("it encodes"))
}

fn of_entries(entries: &[Entry]) -> Evidence {
    let mut sample = Sample::new(100);
    let _ = entries.iter().try_for_each(|entry| sample.entry(entry));
    sample.evidence()
}

fn of_chunks(chunks: &[Bytes]) -> Evidence {
    let mut sample = Sample::new(100);
    let _ = chunks.iter().try_for_each(|chunk| sample.chunk(chunk));
    sample.end_snapshot();
    sample.evidence()
}

fn preamble() -> Vec<Bytes> {
    let mut chunks = Vec::new();
    let written =
        write_preamble(Header { applied: 1, state_limit: None, time_nanos: None, version: 1 }, &[], &mut |chunk| {
            chunks.push(chunk);
            Ok(())
        });
    written.expect("nothing fails");
    chunks
}

fn key_value_snapshot(value_bytes: Option<usize>) -> Vec<Bytes> {
    let dir = tempfile::tempdir().expect("a directory");
    let (store, _) = Store::open(dir.path(), Options::default()).expect("it opens");
    let mut machine = KvMachine::open(&store, [7; 16], KvOptions { state_bytes_max: 1 << 20 }).expect("it opens");
    if let Some(bytes) = value_bytes {
        machine.apply(1, &KvCommand::put("key", vec![0; bytes]).into());
    }
    machine.commit(1, &[]).expect("it commits");
    let mut chunks = preamble();
    let written: Result<(), StorageError> = machine.snapshot().expect("a view").write_to(&mut |chunk| {
        chunks.push(chunk);
        Ok(())
    });
    written.expect("it is read");
    chunks
}

#[test]
fn a_snapshot_proves_its_kind_also_inside_a_restored_one() {
    let replay = ReplayHeader { after: 1, last: 1, resume_at: 9, chunks: 2, ..ReplayHeader::default() }.seal();
    let own = [preamble(), vec![Bytes::from_static(b"\x01\x01 and no checksum")]].concat();
    let key_value = [None, Some(1), Some(VALUE_BYTES_MAX)].map(|bytes| (key_value_snapshot(bytes), KeyValue));
    for (chunks, kind) in key_value.into_iter().chain([(own, Application), (preamble(), Application)]) {
        assert_eq!(of_chunks(&chunks), Proves(kind));
        assert_eq!(of_chunks(&[vec![replay.clone()], chunks].concat()), Proves(kind));
    }
    let entries = ReplayChunk { after: 0, entries: vec![put()], resume_at: 9 }.seal();
    assert_eq!(of_chunks(&[replay, entries]), Suggests(KeyValue));
    assert_eq!(of_chunks(&[Bytes::from_static(b"no header")]), Unreadable);
}

#[test]
fn commands_show_the_kind_of_their_first_or_usual_writer() {
    let swap = |expected, value| plain(KvCommand::compare_and_set("key", expected, value));
    for command in [put(), plain(KvCommand::put("key", "")), plain(KvCommand::delete("key")), swap(None, None)] {
        assert_eq!(of_entries(&[command]), Suggests(KeyValue));
    }
    for (entries, expected) in [
        (vec![swap(Some(Bytes::new()), Some("new".into()))], Suggests(KeyValue)),
        (vec![entry(Bytes::new()), entry(Command::OpenSession.encode())], Empty),
        (vec![entry(Control::SetStateLimit(9).encode())], Empty),
        (vec![entry(Control::Tick(Duration::ZERO).encode())], Proves(Application)),
        (vec![plain("text"), typed(), put(), put(), put()], Proves(Application)),
        (vec![plain("text"), plain("text"), put()], Suggests(Application)),
        (vec![plain(""), put()], Suggests(KeyValue)),
        (vec![put(), typed()], Suggests(KeyValue)),
    ] {
        assert_eq!(of_entries(&entries), expected, "{entries:?}");
    }
}

#[test]
fn whatever_passes_for_a_key_value_command_is_one() {
    let mut random = StdRng::seed_from_u64(1);
    let mut recognized = 0;
    for _ in 0..20_000 {
        let mut bytes = KvCommand::put("key", "value").encode_to_vec();
        for _ in 0..random.random_range(1..3) {
            let at = random.random_range(0..bytes.len());
            bytes[at] = random.random_range(0..32);
        }
        if is_key_value_command(&bytes.clone().into()) {
            recognized += 1;
            assert!(KvCommand::decode(&bytes[..]).is_ok_and(|decoded| decoded.command.is_some()), "{bytes:?}");
        }
    }
    assert!((1000..19_000).contains(&recognized), "{recognized}");
}

#[test]
fn an_operator_outranks_a_proof_which_outranks_a_record_which_outranks_a_guess() {
    let joined = |kind| Some(KindRecord { kind, is_chosen: false });
    let chosen = |kind| Some(KindRecord { kind, is_chosen: true });
    let joiners = [
        Joiner { kind: KeyValue, is_typed: false, has_log: true },
        Joiner { kind: Application, is_typed: true, has_log: true },
        Joiner { kind: Application, is_typed: false, has_log: true },
        Joiner { kind: Application, is_typed: false, has_log: false },
    ];
    for (record, evidence, admitted) in [
        (None, Empty, [true, true, true, true]),
        (None, Unreadable, [true, true, true, true]),
        (None, Suggests(KeyValue), [true, false, true, true]),
        (None, Suggests(Application), [false, true, true, true]),
        (None, Proves(KeyValue), [true, false, false, false]),
        (joined(KeyValue), Empty, [true, false, false, false]),
        (joined(KeyValue), Suggests(Application), [true, false, false, false]),
        (joined(KeyValue), Proves(Application), [false, true, true, true]),
        (joined(Application), Unreadable, [false, true, true, true]),
        (joined(Application), Suggests(KeyValue), [false, false, true, true]),
        (chosen(Application), Suggests(KeyValue), [false, true, true, true]),
        (chosen(KeyValue), Proves(Application), [true, false, false, false]),
    ] {
        let found = joiners.map(|joiner| joiner.conflict(record, evidence).is_none());
        assert_eq!(found, admitted, "{record:?} {evidence:?}");
    }
}
