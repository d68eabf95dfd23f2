use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

fn request(session: u64, sequence: u64, lowest_open: u64) -> SessionRequest {
    SessionRequest { session, sequence, lowest_open }
}

const COMMAND: &[u8] = b"command";

fn apply(table: &mut SessionTable, index: u64, request: SessionRequest, answer: &[u8]) -> Admission {
    let admission = table.admit(index, request, COMMAND);
    if admission == Admission::Apply {
        table.record(request, COMMAND, answer);
    }
    admission
}

#[test]
fn a_number_that_another_command_had_is_refused_and_not_answered() {
    let mut table = SessionTable::default();
    table.open(1);
    assert_eq!(apply(&mut table, 2, request(1, 1, 1), b"done"), Admission::Apply);
    assert_eq!(table.admit(3, request(1, 1, 1), b"another"), Admission::Reused);
    let mut table = SessionTable::from_rows(&table.rows(), 3).expect("own rows");
    assert_eq!(table.admit(4, request(1, 1, 1), b"another"), Admission::Reused);
    assert_eq!(table.admit(5, request(1, 1, 1), COMMAND), Admission::Done(Bytes::from_static(b"done")));
}

#[test]
fn a_session_with_a_random_id_is_stored_and_is_not_found_by_its_index() {
    let id = RANDOM_SESSION_IDS.start + 7;
    let mut table = SessionTable::default();
    assert_eq!(table.open_as(id, 1), id);
    assert_eq!(apply(&mut table, 2, request(id, 1, 1), b"done"), Admission::Apply);
    let mut table = SessionTable::from_rows(&table.rows(), 2).expect("own rows");
    assert_eq!(table.admit(3, request(1, 1, 1), COMMAND), Admission::Gone);
    assert_eq!(table.open_as(id, 4), 4);
    assert_eq!(table.admit(5, request(id, 1, 1), COMMAND), Admission::Done(Bytes::from_static(b"done")));
}

#[test]
fn a_known_request_gets_its_first_answer_again() {
    let mut table = SessionTable::default();
    table.open(1);
    assert_eq!(apply(&mut table, 2, request(1, 1, 1), b"first"), Admission::Apply);
    assert_eq!(apply(&mut table, 3, request(1, 1, 1), b"second"), Admission::Done(Bytes::from_static(b"first")));
}

#[test]
fn a_request_below_any_lowest_open_ever_declared_is_superseded() {
    let mut table = SessionTable::default();
    table.open(1);
    assert_eq!(apply(&mut table, 2, request(1, 5, 4), b""), Admission::Apply);
    // A late copy of an earlier request declares a lower number, but the higher one still holds.
    assert_eq!(apply(&mut table, 3, request(1, 3, 1), b""), Admission::Superseded);
    assert_eq!(apply(&mut table, 4, request(1, 4, 1), b""), Admission::Apply);
}

#[test]
fn requests_of_unknown_or_evicted_sessions_are_gone() {
    let mut table = SessionTable::default();
    assert_eq!(table.admit(1, request(7, 1, 1), COMMAND), Admission::Gone);
    for index in 1..=SESSIONS_MAX as u64 {
        table.open(index);
    }
    // Session 1 is used once more, so session 2 is the least recently used.
    assert_eq!(apply(&mut table, 5000, request(1, 1, 1), b""), Admission::Apply);
    table.open(5001);
    assert_eq!(apply(&mut table, 5002, request(2, 1, 1), b""), Admission::Gone);
    assert_eq!(apply(&mut table, 5003, request(1, 1, 1), b""), Admission::Done(Bytes::new()));
    assert_eq!(table.sessions.len(), SESSIONS_MAX);
}

#[test]
fn a_session_with_too_much_open_loses_its_lowest_answers_and_never_applies_them_again() {
    let mut table = SessionTable::default();
    table.open(1);
    let answer = vec![1; SESSION_BYTES_MAX / 4];
    for sequence in 1..=6 {
        assert_eq!(apply(&mut table, 1 + sequence, request(1, sequence, 1), &answer), Admission::Apply);
    }
    assert_eq!(apply(&mut table, 20, request(1, 3, 1), b""), Admission::Superseded);
    assert_eq!(apply(&mut table, 21, request(1, 4, 1), b""), Admission::Done(answer.into()));
    assert!(table.bytes <= SESSION_BYTES_MAX);
}

#[test]
fn the_whole_table_is_bounded_by_evicting_the_least_recently_used() {
    let mut table = SessionTable::default();
    let answer = vec![1; SESSION_BYTES_MAX];
    let mut index = 0;
    for _ in 0..200 {
        index += 1;
        table.open(index);
        let id = index;
        index += 1;
        assert_eq!(apply(&mut table, index, request(id, 1, 1), &answer), Admission::Apply);
    }
    assert_eq!(SessionTable::from_rows(&table.rows(), index).expect("own rows").fingerprint(), table.fingerprint());
    assert!(table.bytes <= TABLE_BYTES_MAX, "{}", table.bytes);
    assert_eq!(table.admit(index + 1, request(1, 1, 1), COMMAND), Admission::Gone);
    assert_eq!(table.bytes, table.sessions.values().map(|session| session.bytes).sum::<usize>());
}

fn store_changes(table: &mut SessionTable, durable: &mut BTreeMap<Bytes, Bytes>) {
    for (key, value) in table.take_changes() {
        match value {
            Some(value) => durable.insert(key, value),
            None => durable.remove(&key),
        };
    }
}

/// A table with `count` sessions, whose IDs count from the first random one.
fn random_sessions(count: u64) -> SessionTable {
    let mut table = SessionTable::default();
    for number in 0..count {
        table.open_as(RANDOM_SESSION_IDS.start + number, number + 1);
    }
    table
}

#[test]
fn a_dropped_answer_refuses_its_retry_and_no_other_request() {
    let id = RANDOM_SESSION_IDS.start;
    let mut table = random_sessions(1);
    let answer = vec![1; SESSION_BYTES_MAX / 4];
    for sequence in 2..=6 {
        assert_eq!(apply(&mut table, sequence, request(id, sequence, 1), &answer), Admission::Apply);
    }
    assert!(table.bytes <= SESSION_BYTES_MAX);
    assert_eq!(table.admit(7, request(id, 3, 1), COMMAND), Admission::Superseded);
    assert_eq!(table.admit(8, request(id, 4, 1), COMMAND), Admission::Done(answer.clone().into()));
    // The newest answer stays, although it has the lowest number.
    assert_eq!(apply(&mut table, 9, request(id, 1, 1), &answer), Admission::Apply);
    assert_eq!(table.admit(10, request(id, 1, 1), COMMAND), Admission::Done(answer.into()));
}

#[test]
fn the_stored_row_of_a_dropped_answer_is_read() {
    let rows = [
        (&b"s\0\x08\0\0\0\0\0\0"[..], &b"\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x05"[..]),
        (b"a\0\x08\0\0\0\0\0\0\0\0\0\0\0\0\0\x02", b"\0"),
    ];
    let rows = rows.map(|(key, value)| (Bytes::from_static(key), Bytes::from_static(value)));
    let mut table = SessionTable::from_rows(&rows, 5).expect("valid rows");
    assert_eq!(table.fingerprint(), [5, 65]);
    assert_eq!(table.admit(6, request(1 << 51, 2, 1), COMMAND), Admission::Superseded);
    assert_eq!(table.admit(7, request(1 << 51, 1, 1), COMMAND), Admission::Apply);
}

#[test]
fn tables_whose_answers_differ_in_length_apply_the_same_requests() {
    const SESSIONS: u64 = 400;
    for seed in 0..4 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut tables = [random_sessions(SESSIONS), random_sessions(SESSIONS)];
        let mut durable = BTreeMap::new();
        let mut differing_retries = 0;
        for index in SESSIONS + 1..4000 {
            let id = RANDOM_SESSION_IDS.start + random.random_range(0..SESSIONS);
            let request = request(id, random.random_range(1..12), random.random_range(1..3));
            let length = random.random_range(0..SESSION_BYTES_MAX / 3);
            let short = apply(&mut tables[0], index, request, &vec![1; length]);
            let long = apply(&mut tables[1], index, request, &vec![1; length + length / 8]);
            assert_eq!(short == Admission::Apply, long == Admission::Apply, "seed {seed}, index {index}");
            differing_retries += usize::from((short == Admission::Superseded) != (long == Admission::Superseded));
            assert!(tables[1].bytes <= TABLE_BYTES_MAX && tables[1].sessions[&id].bytes <= SESSION_BYTES_MAX);
            store_changes(&mut tables[1], &mut durable);
        }
        assert!(differing_retries > 0, "seed {seed} reaches no limit");
        assert!(tables[1].sessions.values().any(|session| session.answers.values().all(|answer| answer == DROPPED)));
        assert!(SessionTable::from_rows(&Vec::from_iter(durable), 4000).expect("own rows") == tables[1], "seed {seed}");
    }
}

#[test]
fn too_many_open_answers_evict_the_least_recently_used_session() {
    let first = RANDOM_SESSION_IDS.start;
    let mut table = random_sessions(SESSIONS_MAX as u64);
    let requests = (first..).flat_map(|id| (1..=OPEN_ANSWERS_MAX as u64).map(move |sequence| request(id, sequence, 1)));
    for (index, request) in (2000..).zip(requests.take(limits::TABLE_ANSWERS_MAX + 1)) {
        assert_eq!(apply(&mut table, index, request, b""), Admission::Apply);
    }
    assert!(table.answers <= limits::TABLE_ANSWERS_MAX && table.bytes <= TABLE_BYTES_MAX);
    assert_eq!(table.admit(1 << 20, request(first, 1, 1), COMMAND), Admission::Gone);
    assert_eq!(table.admit(1 << 21, request(first + 1, 1, 1), COMMAND), Admission::Done(Bytes::new()));
}

#[test]
fn corrupt_rows_are_refused() {
    let row = |key: &[u8], value: &[u8]| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
    let value = |lowest: u64, used: u64| [lowest.to_be_bytes(), used.to_be_bytes()].concat();
    for (rows, what) in [
        (vec![row(b"x", b"")], "unknown key"),
        (vec![row(b"s\0\0\0\0\0\0\0\x01", b"short")], "unknown value"),
        (vec![row(b"a\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01", b"12345678")], "answer without a session"),
        (vec![row(b"a\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01", b"1234567")], "answer without its command's digest"),
        (vec![row(b"a\0\0\0\0\0\0\0\x01\xff\xff\xff\xff\xff\xff\xff\xff", b"")], "no sequence number"),
        (vec![row(b"s\0\0\0\0\0\0\0\x0a", &value(1, 10))], "of an entry that was not applied"),
        (vec![row(b"s\0\0\0\0\0\0\0\x01", &value(1, 10))], "of an entry that was not applied"),
        (vec![row(b"s\0\0\0\0\0\0\0\x02", &value(1, 1))], "of an entry that was not applied"),
        (vec![row(b"s\0\0\0\0\0\0\0\x01", &value(0, 1))], "no lowest open number"),
    ] {
        let error = SessionTable::from_rows(&rows, 9).expect_err("damaged rows");
        assert_eq!(error.what, what);
    }
}

#[test]
fn each_sequence_takes_effect_once_however_requests_are_pipelined_repeated_and_reordered() {
    for seed in 0..200 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut table = SessionTable::default();
        // The durable copy, built from the changed rows. It is reloaded at random, as after a crash.
        let mut durable = BTreeMap::new();
        let mut applied: BTreeMap<(u64, u64), u64> = BTreeMap::new();
        let mut first_answers: BTreeMap<(u64, u64), Bytes> = BTreeMap::new();
        let mut in_flight: Vec<SessionRequest> = Vec::new();
        let mut clients: Vec<(u64, u64, BTreeSet<u64>)> = Vec::new();
        for index in 1..1500 {
            match random.random_range(0..10) {
                0 if clients.len() < 4 => {
                    table.open(index);
                    clients.push((index, 1, BTreeSet::new()));
                }
                0..=4 if !clients.is_empty() => {
                    let client = random.random_range(0..clients.len());
                    let (session, next, open) = &mut clients[client];
                    open.insert(*next);
                    // A client may settle any of its open requests, whether it has an answer or has given up.
                    while open.len() > random.random_range(1..12) {
                        open.pop_first();
                    }
                    let lowest_open = *open.first().expect("just inserted");
                    let copies = random.random_range(1..4);
                    in_flight.extend((0..copies).map(|_| request(*session, *next, lowest_open)));
                    *next += 1;
                }
                _ if !in_flight.is_empty() => {
                    let any = random.random_range(0..in_flight.len());
                    let request = in_flight.swap_remove(any);
                    let key = (request.session, request.sequence);
                    let command = request.sequence.to_be_bytes();
                    match table.admit(index, request, &command) {
                        Admission::Apply => {
                            *applied.entry(key).or_default() += 1;
                            let answer = Bytes::from(index.to_string());
                            table.record(request, &command, &answer);
                            first_answers.insert(key, answer);
                        }
                        Admission::Done(answer) => assert_eq!(answer, first_answers[&key], "seed {seed}"),
                        Admission::Superseded => {}
                        Admission::Reused => panic!("each number has one command, seed {seed}"),
                        Admission::Gone => panic!("four sessions are never evicted, seed {seed}"),
                    }
                }
                _ => {}
            }
            store_changes(&mut table, &mut durable);
            if random.random_range(0..50) == 0 {
                let rows: Vec<_> = durable.clone().into_iter().collect();
                let reloaded = SessionTable::from_rows(&rows, index).expect("own rows");
                assert_eq!(reloaded, table, "seed {seed}");
                table = reloaded;
            }
        }
        assert!(applied.values().all(|times| *times == 1), "seed {seed}: {applied:?}");
        assert!(!applied.is_empty());
    }
}
