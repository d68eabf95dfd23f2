use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bequest_recovery::epoch::first_index;
use bequest_recovery::record::Uuid;

use super::*;
use crate::command::{Command, SessionRequest};
use crate::replica::Token;
use crate::state_machine::applier::Answer;
use crate::state_machine::traits::{Recovered, Restore, RowChange, Snapshot, StateMachine};

#[derive(Clone, Default)]
struct Stored {
    applied: u64,
    rows: BTreeMap<Bytes, Bytes>,
    indexes: String,
}

/// A durable state machine that lists the indexes of its commands, and keeps every state that a crash could leave.
#[derive(Default)]
struct Indexes {
    state: Stored,
    history: Arc<Mutex<Vec<Stored>>>,
}

impl StateMachine for Indexes {
    fn recover(&mut self) -> Result<Recovered, MachineError> {
        Ok(Recovered { applied: self.state.applied, rows: self.state.rows.clone().into_iter().collect() })
    }

    fn apply(&mut self, index: u64, _: &Bytes) -> Bytes {
        self.state.indexes += &format!(" {index:x}");
        Bytes::new()
    }

    fn writes_lost(&mut self, index: u64) -> Result<(), MachineError> {
        self.state.indexes += &format!(" lost@{index:x}");
        Ok(())
    }

    fn commit(&mut self, applied: u64, rows: &[RowChange]) -> Result<(), MachineError> {
        self.state.applied = applied;
        for (key, value) in rows.iter().cloned() {
            self.state.rows.remove(&key);
            self.state.rows.extend(value.map(|value| (key, value)));
        }
        self.history.lock().expect("not poisoned").push(self.state.clone());
        Ok(())
    }

    fn query(&self, _: &[u8]) -> Result<Bytes, MachineError> {
        Ok(self.state.indexes.clone().into())
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        Ok(Box::new(View(self.state.indexes.clone())))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        Ok(Box::new(Loading(self, String::new())))
    }
}

struct View(String);

impl Snapshot for View {
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        // A state machine's own chunk may look like a tail.
        chunk(format!("bqreplay{}", self.0).into())
    }
}

struct Loading<'a>(&'a mut Indexes, String);

impl Restore for Loading<'_> {
    fn write(&mut self, chunk: Bytes) -> Result<(), MachineError> {
        self.1 = String::from_utf8_lossy(&chunk[8..]).into_owned();
        Ok(())
    }

    fn finish(self: Box<Self>, applied: u64, rows: &[(Bytes, Bytes)]) -> Result<(), MachineError> {
        self.0.state = Stored { applied, rows: rows.iter().cloned().collect(), indexes: self.1 };
        self.0.commit(applied, &[])
    }
}

const REQUEST: SessionRequest = SessionRequest { session: 1, sequence: 1, lowest_open: 1 };

fn entry(index: u64, command: Command) -> Entry {
    Entry { index, term: 1, kind: 0, data: command.encode(), context: Bytes::new() }
}

/// Opens a session, and sends a request at 2 and again at 4.
fn source_log() -> Vec<Entry> {
    let retried = Command::InSession(REQUEST, "a".into());
    let plain = Command::Plain("b".into());
    let commands = [Command::OpenSession, retried.clone(), plain.clone(), retried, plain];
    (1..).zip(commands).map(|(index, command)| entry(index, command)).collect()
}

fn recover(machine: Indexes) -> Applier {
    Applier::recover_bound(Box::new(machine), Some(Uuid([1; 16]))).expect("recovers").0
}

#[derive(Clone, Copy, Debug)]
enum Layout {
    Buffered,
    Streamed,
}

const LAYOUTS: [Layout; 2] = [Layout::Buffered, Layout::Streamed];

/// The first snapshot of a group that was restored from a snapshot at `after` and `log`, with one entry in each chunk.
fn restored(layout: Layout, after: u64, snapshot: Vec<Bytes>, log: &[Entry], resume_at: u64) -> Vec<Bytes> {
    let part = |entry: &Entry| ReplayChunk { after: entry.index - 1, entries: vec![entry.clone()], resume_at }.seal();
    let tail: Vec<_> = log.iter().map(part).collect();
    let header = ReplayHeader {
        after,
        last: after + log.len() as u64,
        resume_at,
        chunks: snapshot.len() as u64,
        ..ReplayHeader::default()
    };
    match layout {
        Layout::Buffered if log.is_empty() => {
            [vec![ReplayChunk { after, entries: Vec::new(), resume_at }.seal()], snapshot].concat()
        }
        Layout::Buffered => [tail, snapshot].concat(),
        Layout::Streamed => [vec![header.seal()], snapshot, tail].concat(),
    }
}

/// The first snapshot of epoch 1, from a backup of the source whose snapshot was at `base`.
fn restored_once(layout: Layout, base: usize) -> Vec<Bytes> {
    let log = source_log();
    let mut snapshot = Vec::new();
    if base > 0 {
        let mut source = recover(Indexes::default());
        source.apply(log[..base].iter().cloned().map(|entry| Apply { entry, token: None }).collect()).expect("applies");
        let mut push = |chunk| {
            snapshot.push(chunk);
            Ok(())
        };
        source.snapshot().expect("a view").write_to(&mut push).expect("chunks");
    }
    restored(layout, base as u64, snapshot, &log[base..], first_index(1))
}

/// Snapshots of epoch 3 in every combination of layouts, from a backup of epoch 1 with one more command.
fn restored_twice() -> Vec<(String, Vec<Bytes>)> {
    let first = first_index(1);
    let mut all = Vec::new();
    let log = [entry(first + 1, Command::Plain("c".into()))];
    for (inner, outer) in LAYOUTS.into_iter().flat_map(|inner| LAYOUTS.map(|outer| (inner, outer))) {
        for base in 0..=5 {
            let chunks = restored(outer, first, restored_once(inner, base), &log, first_index(3));
            all.push((format!("{inner:?} in {outer:?}, base={base}"), chunks));
        }
    }
    all
}

/// Cancels after `chunks` if `applied` is `None`.
fn feed(applier: &mut Applier, chunks: &[Bytes], applied: Option<u64>) -> Result<(), String> {
    let mut pieces = chunks.iter().cloned().map(Piece::Chunk).chain(applied.map(Piece::Finish));
    load(applier, &mut || pieces.next()).map_err(|interruption| match interruption {
        Interruption::Cancelled => "cancelled".to_owned(),
        Interruption::Failed(error) => error.to_string(),
    })
}

fn assert_restored_twice(applier: &mut Applier, case: &str) {
    assert_eq!(applier.query(b""), Ok(" 2 3 5 10000000000001".into()), "{case}");
    let retry = entry(first_index(3) + 1, Command::InSession(REQUEST, "a".into()));
    let answers = applier.apply(vec![Apply { entry: retry, token: Some(Token(0)) }]);
    assert_eq!(answers, Ok(vec![(Token(0), Answer::SessionGone { session: 1 })]), "{case}");
}

#[test]
fn nested_tails_keep_their_indexes_and_sessions_after_a_crash_at_any_commit() {
    for (case, chunks) in restored_twice() {
        let history = Arc::<Mutex<Vec<Stored>>>::default();
        let finish = Some(first_index(3));
        feed(&mut recover(Indexes { history: history.clone(), ..Indexes::default() }), &chunks, finish).expect(&case);
        let crashes = std::mem::take(&mut *history.lock().expect("not poisoned"));
        for state in crashes.into_iter().chain([Stored::default()]) {
            let mut applier = recover(Indexes { state, ..Indexes::default() });
            feed(&mut applier, &chunks, finish).expect(&case);
            assert_restored_twice(&mut applier, &case);
        }
    }
}

#[test]
fn lost_writes_are_reported_once_for_each_restore_that_has_them_after_a_crash_at_any_commit() {
    let mark = |mut chunks: Vec<Bytes>, may_lack_writes| {
        let Ok(Some(ReplayPart::Header(header))) = ReplayPart::open(&chunks[0]) else { panic!("no header") };
        chunks[0] = ReplayHeader { may_lack_writes, ..header }.seal();
        chunks
    };
    let log = [entry(first_index(1) + 1, Command::Plain("c".into()))];
    for (inner, outer, expected) in [
        (true, false, " 2 3 5 lost@10000000000000 10000000000001"),
        (false, true, " 2 3 5 10000000000001 lost@30000000000000"),
        (true, true, " 2 3 5 lost@10000000000000 10000000000001 lost@30000000000000"),
    ] {
        for base in 0..=5 {
            let first = mark(restored_once(Layout::Streamed, base), inner);
            let chunks = mark(restored(Layout::Streamed, first_index(1), first, &log, first_index(3)), outer);
            let history = Arc::<Mutex<Vec<Stored>>>::default();
            let finish = Some(first_index(3));
            let mut applier = recover(Indexes { history: history.clone(), ..Indexes::default() });
            feed(&mut applier, &chunks, finish).expect("loads");
            let crashes = std::mem::take(&mut *history.lock().expect("not poisoned"));
            for state in crashes.into_iter().chain([Stored::default()]) {
                let mut applier = recover(Indexes { state, ..Indexes::default() });
                feed(&mut applier, &chunks, finish).expect("loads");
                assert_eq!(applier.query(b""), Ok(expected.into()), "base={base}");
            }
        }
    }
}

#[test]
fn a_replay_that_is_cancelled_after_any_chunk_stays_below_the_log_and_can_be_repeated() {
    for (case, chunks) in restored_twice() {
        for count in 0..=chunks.len() {
            let mut applier = recover(Indexes::default());
            assert_eq!(feed(&mut applier, &chunks[..count], None), Err("cancelled".to_owned()), "{case}");
            assert!(applier.applied() < first_index(3), "{case} count={count}");
            feed(&mut applier, &chunks, Some(first_index(3))).expect(&case);
            assert_restored_twice(&mut applier, &case);
        }
    }
}

#[test]
fn a_streamed_entry_is_applied_before_the_next_chunk_is_requested() {
    let chunks = restored_once(Layout::Streamed, 2);
    for (held_back, applied) in [(3, 2), (2, 3), (1, 4), (0, 5)] {
        let mut applier = recover(Indexes::default());
        feed(&mut applier, &chunks[..chunks.len() - held_back], None).expect_err("cancelled");
        assert_eq!(applier.applied(), applied);
    }
}

#[test]
fn a_chunk_of_the_state_machine_is_never_taken_for_entries() {
    let mut chunks = restored_once(Layout::Streamed, 2);
    let first = first_index(1);
    // The state machine's only chunk becomes a copy of the first one with entries, which follows it.
    let own = chunks.len() - 4;
    chunks[own] = chunks[own + 1].clone();
    let mut applier = recover(Indexes::default());
    feed(&mut applier, &chunks, Some(first)).expect("loads");
    assert_eq!(applier.query(b""), Ok(format!("{} 3 5", String::from_utf8_lossy(&chunks[own][8..])).into()));
}

#[test]
fn a_later_state_is_replaced_by_a_snapshot_or_refused_without_one() {
    let first = first_index(1);
    for (base, is_loaded) in [(2, true), (0, false)] {
        for layout in LAYOUTS {
            let state = Stored { applied: first + 9, indexes: "later".into(), ..Stored::default() };
            let mut applier = recover(Indexes { state, ..Indexes::default() });
            let result = feed(&mut applier, &restored_once(layout, base), Some(first));
            let expected = if is_loaded { Ok(()) } else { Err(true) };
            assert_eq!(result.map_err(|error| error.contains("cannot rewind")), expected);
        }
    }
}

#[test]
fn an_incomplete_or_misplaced_buffered_tail_is_refused() {
    let chunks = restored_once(Layout::Buffered, 2);
    let first = first_index(1);
    let without = |at: usize| [&chunks[..at], &chunks[at + 1..]].concat();
    for (chunks, applied, cause) in [
        (without(0), first, "another index"),
        (without(1), first, "gap"),
        (chunks[..3].to_vec(), first, "ends before"),
        (chunks.clone(), first + 1, "another index"),
    ] {
        let mut applier = recover(Indexes::default());
        let error = feed(&mut applier, &chunks, Some(applied)).expect_err(cause);
        assert!(error.contains(cause) && applier.applied() == 0, "{error}");
    }
}

#[test]
fn a_streamed_snapshot_with_a_missing_or_repeated_chunk_never_reaches_the_log() {
    let chunks = restored_once(Layout::Streamed, 2);
    let first = first_index(1);
    let without = |at: usize| ([&chunks[..at], &chunks[at + 1..]].concat(), first);
    let repeated = |at: usize| ([&chunks[..=at], &chunks[at..]].concat(), first);
    let cases = (1..chunks.len()).map(without).chain((0..chunks.len()).map(repeated));
    for (number, (chunks, applied)) in cases.chain([(chunks.clone(), first + 1)]).enumerate() {
        let mut applier = recover(Indexes::default());
        let error = feed(&mut applier, &chunks, Some(applied)).expect_err("refused");
        let is_explained = error.contains("snapshot") || error.contains("replay chunk");
        assert!(is_explained && applier.applied() < first, "{number}: {error}");
    }
}

#[test]
fn format_1_is_stable() {
    let fixture = Bytes::from_static(b"bqreplay\x01\x08\x07\x12\x09\x08\x08\x10\x01\x22\x03\x0a\x01\x78\x18\x80\x80\x80\x80\x80\x80\x80\x08\x74\xeb\x0e\x5b");
    let chunk = ReplayChunk { after: 7, entries: vec![entry(8, Command::Plain("x".into()))], resume_at: 1 << 52 };
    assert_eq!((chunk.seal(), ReplayPart::open(&fixture)), (fixture, Ok(Some(ReplayPart::Entries(chunk)))));
}

#[test]
fn format_2_is_stable() {
    let fixture =
        Bytes::from_static(b"bqreplay\x02\x08\x07\x10\x0a\x18\x80\x80\x80\x80\x80\x80\x80\x08\x20\x06\xcc\x9f\xe3\xca");
    let header = ReplayHeader { after: 7, last: 10, resume_at: 1 << 52, chunks: 6, ..ReplayHeader::default() };
    assert_eq!((header.seal(), ReplayPart::open(&fixture)), (fixture, Ok(Some(ReplayPart::Header(header)))));
}

#[test]
fn format_3_is_stable() {
    let fixture = Bytes::from_static(
        b"bqreplay\x03\x08\x07\x10\x0a\x18\x80\x80\x80\x80\x80\x80\x80\x08\x20\x06\x28\x01\x30\x01\xdb\x25\xb2\x6d",
    );
    let header =
        ReplayHeader { after: 7, last: 10, resume_at: 1 << 52, chunks: 6, may_lack_writes: true, is_cut: true };
    assert_eq!((header.seal(), ReplayPart::open(&fixture)), (fixture, Ok(Some(ReplayPart::Header(header)))));
}
