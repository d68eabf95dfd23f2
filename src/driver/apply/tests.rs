use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bequest_recovery::entry::Entry;
use bequest_recovery::replay::{ReplayChunk, ReplayHeader};
use bytes::Bytes;
use crossbeam_channel::{RecvTimeoutError, Sender};
use tokio::sync::oneshot;

use super::hosted::QUERIES_WAITING_MAX;
use super::worker::*;
use super::*;
use crate::command::Command;
use crate::driver::inbox::Delivery;
use crate::driver::inbox::tests::{Waiting, inbox};
use crate::error::ReadError;
use crate::replica::{Apply, GroupNumber, Input, MachineEvent, Token};
use crate::state_machine::applier::Answer;
use crate::state_machine::traits::{MachineError, ProgressProbe, Restore, Snapshot, StateMachine};

mod snapshots;
mod threads;

const LIMIT: Duration = Duration::from_secs(20);
const GROUP: GroupNumber = GroupNumber(3);
const GATE: &[u8] = b"gate";

/// A state machine whose state is the last command. A snapshot repeats it in ten chunks. `ready` allows it to lead.
#[derive(Clone, Default)]
struct Register {
    value: Bytes,
    ready: Arc<AtomicBool>,
    leading: Arc<AtomicBool>,
    /// While this is locked, snapshots and the query `GATE` block.
    gate: Arc<Mutex<()>>,
    /// If set, snapshots have a probe, which reports each call here, and then blocks while `gate` is locked.
    probed: Arc<OnceLock<Sender<()>>>,
}

#[expect(clippy::disallowed_methods, reason = "a slow machine is what is tested")]
impl StateMachine for Register {
    fn apply(&mut self, _index: u64, command: &Bytes) -> Bytes {
        assert_ne!(&command[..], b"poison", "cannot digest this");
        if &command[..] == b"slow" {
            std::thread::sleep(BATCH_TIME_MAX);
        }
        std::mem::replace(&mut self.value, Bytes::copy_from_slice(command))
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, MachineError> {
        if query == GATE {
            drop(self.gate.lock());
        }
        Ok(self.value.clone())
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        if self.value == "rotten" {
            return Err(MachineError::unreadable("bad page"));
        }
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        Ok(Box::new(Restored { value: Bytes::new(), register: self }))
    }

    fn ready_to_lead(&self) -> bool {
        self.ready.load(Ordering::SeqCst)
    }

    fn leadership(&mut self, leading: bool) {
        assert_ne!(&self.value[..], b"proud", "no power for this one");
        self.leading.store(leading, Ordering::SeqCst);
    }
}

impl Snapshot for Register {
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        let written = (0..10).try_for_each(|_| chunk(self.value.clone()));
        drop(self.gate.lock());
        written
    }

    fn progress(&self) -> Option<ProgressProbe> {
        let probed = self.probed.get()?.clone();
        let gate = self.gate.clone();
        Some(Box::new(move || {
            probed.send(()).ok()?;
            drop(gate.lock());
            Some(1)
        }))
    }
}

struct Restored<'a> {
    value: Bytes,
    register: &'a mut Register,
}

impl Restore for Restored<'_> {
    fn write(&mut self, chunk: Bytes) -> Result<(), MachineError> {
        self.value = chunk;
        Ok(())
    }

    fn finish(self: Box<Self>, _applied: u64, _rows: &[(Bytes, Bytes)]) -> Result<(), MachineError> {
        self.register.value = self.value;
        Ok(())
    }
}

fn entry(index: u64, command: &[u8]) -> Apply {
    let data = Command::Plain(Bytes::copy_from_slice(command)).encode();
    Apply { entry: Entry { index, term: 1, kind: 0, data, context: Bytes::new() }, token: Some(Token(index)) }
}

/// Returns a job that applies a command, and the receiver of its answer.
fn job(index: u64, command: &[u8]) -> (MachineJob, oneshot::Receiver<ProposeResult>) {
    let (sender, answer) = ProposeAnswer::channel();
    (MachineJob::Apply { entries: vec![entry(index, command)], answers: vec![Some(sender)] }, answer)
}

/// Submits a query, and returns the receiver of its answer.
fn ask(machine: &Machine, query: &'static [u8]) -> oneshot::Receiver<Result<Bytes, ReadError>> {
    let (sender, answer) = oneshot::channel();
    machine.ask(vec![(Bytes::from_static(query), sender)]);
    answer
}

/// Submits as many queries as one job can hold.
fn ask_many(machine: &Machine) -> Vec<oneshot::Receiver<Result<Bytes, ReadError>>> {
    let asked = (0..QUERIES_MAX).map(|_| oneshot::channel()).map(|(to, from)| ((Bytes::new(), to), from));
    let (queries, answers) = asked.unzip();
    machine.ask(queries);
    answers
}

/// A running state machine, and the events that it reports.
struct Bench {
    machine: Machine,
    inputs: Waiting,
    register: Register,
    ended: Ended,
    // Keeps the threads alive.
    _pool: Arc<Machines>,
}

impl Bench {
    fn joined() -> Self {
        let (inbox, inputs) = inbox();
        let register = Register::default();
        let pool = Machines::start(2).expect("threads");
        let started = Machine::start(&pool, GROUP, "bench", Box::new(register.clone()), None, inbox).expect("a thread");
        let Started { machine, ended, recovered } = started;
        assert_eq!(recovered.blocking_recv().expect("recovered").map(|found| found.applied), Ok(0));
        let bench = Self { machine, inputs, register, ended, _pool: pool };
        bench.machine.submit(MachineJob::Joined);
        assert_eq!(bench.next(), "applied 0 ready=false");
        bench
    }

    fn next_within(&self, wait: Duration) -> Option<String> {
        let Delivery::Core(Input::Machine(GROUP, event)) = self.inputs.recv_timeout(wait)? else {
            panic!("a state machine reports nothing else")
        };
        Some(match event {
            MachineEvent::Silent => "silent".to_owned(),
            MachineEvent::Applied { index, ready_to_lead } => format!("applied {index} ready={ready_to_lead}"),
            MachineEvent::SnapshotTaken { upload, applied } => format!("taken {upload} at {applied}"),
            MachineEvent::SnapshotChunk { upload, .. } => format!("chunk of {upload}"),
            MachineEvent::SnapshotEnd { upload } => format!("end of {upload}"),
            MachineEvent::SnapshotFailed { upload, message } => format!("failed {upload}: {message}"),
            MachineEvent::RestoreTook { restore } => format!("took {restore}"),
            MachineEvent::Restored { restore } => format!("restored {restore}"),
            MachineEvent::RestoreFailed { restore, message } => format!("not restored {restore}: {message}"),
            MachineEvent::Failed(error) => format!("stop: {error}"),
            MachineEvent::SnapshotProgress => "progress".to_owned(),
            MachineEvent::Worked(..) => return self.next_within(wait),
            other => panic!("unexpected event: {other:?}"),
        })
    }

    fn next(&self) -> String {
        self.next_within(LIMIT).expect("an event")
    }

    fn apply(&self, index: u64, command: &'static [u8]) -> oneshot::Receiver<ProposeResult> {
        let (job, answer) = job(index, command);
        self.machine.submit(job);
        answer
    }

    fn query(&self) -> Result<Bytes, ReadError> {
        ask(&self.machine, b"").blocking_recv().expect("answered")
    }

    /// Takes a snapshot of the current state, and returns its chunks.
    fn snapshot(&self) -> Vec<Bytes> {
        self.machine.submit(MachineJob::SnapshotTake { upload: 99, credit: 1000, compresses: false });
        let mut chunks = Vec::new();
        loop {
            match self.inputs.recv_timeout(LIMIT).expect("an event") {
                Delivery::Core(Input::Machine(_, MachineEvent::SnapshotChunk { chunk, .. })) => {
                    chunks.push(chunk.plain);
                }
                Delivery::Core(Input::Machine(_, MachineEvent::SnapshotEnd { .. })) => return chunks,
                _ => {}
            }
        }
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        self.machine.submit(MachineJob::Stop);
    }
}

#[test]
fn queries_of_one_job_are_each_answered_from_what_was_applied_before_it() {
    let bench = Bench::joined();
    // Block the state machine until all jobs are queued.
    let gate = bench.register.gate.lock().expect("not poisoned");
    let mut answers = vec![ask(&bench.machine, GATE)];
    for (index, command) in [(1, b"one"), (2, b"two")] {
        drop(bench.apply(index, command));
        answers.extend(ask_many(&bench.machine));
    }
    drop(gate);
    let answers: Vec<_> = answers.into_iter().map(|answer| answer.blocking_recv().expect("answered")).collect();
    let expected = [vec![""], vec!["one"; QUERIES_MAX], vec!["two"; QUERIES_MAX]].concat();
    assert_eq!(answers, expected.into_iter().map(|value| Ok(value.into())).collect::<Vec<_>>());
}

#[test]
fn the_reads_that_wait_for_a_stuck_machine_are_bounded() {
    let bench = Bench::joined();
    let gate = bench.register.gate.lock().expect("not poisoned");
    let stuck = ask(&bench.machine, GATE);
    let mut waiting: Vec<_> = (1..QUERIES_WAITING_MAX / QUERIES_MAX).flat_map(|_| ask_many(&bench.machine)).collect();
    // The first query holds one permit.
    for answer in ask_many(&bench.machine) {
        let refused = answer.blocking_recv().expect("answered at once");
        assert!(matches!(refused, Err(ReadError::Busy { .. })), "{refused:?}");
    }
    drop(gate);
    waiting.push(stuck);
    assert!(waiting.into_iter().all(|answer| answer.blocking_recv().expect("answered").is_ok()));
    assert!(bench.query().is_ok(), "there are places again");
}

#[test]
fn a_panic_in_leadership_is_reported_as_a_failure() {
    let bench = Bench::joined();
    drop(bench.apply(1, b"proud"));
    assert_eq!(bench.next(), "applied 1 ready=false");
    bench.machine.submit(MachineJob::Leadership(true));
    let stop = bench.next();
    assert!(stop.starts_with("stop: state machine panicked in leadership"), "{stop}");
}

#[test]
fn a_failed_machine_is_still_notified_of_a_step_down() {
    let bench = Bench::joined();
    bench.machine.submit(MachineJob::Leadership(true));
    drop(bench.apply(1, b"poison"));
    assert!(bench.next().starts_with("stop: "), "it failed");
    bench.machine.submit(MachineJob::Leadership(false));
    assert!(matches!(bench.query(), Err(ReadError::Stopped(_))));
    assert!(!bench.register.leading.load(Ordering::SeqCst));
}

#[test]
fn a_stopping_machine_is_notified_of_a_step_down() {
    let bench = Bench::joined();
    bench.machine.submit(MachineJob::Leadership(true));
    assert!(bench.query().is_ok());
    assert!(bench.register.leading.load(Ordering::SeqCst));
    bench.machine.submit(MachineJob::Stop);
    assert_eq!(bench.ended.recv_timeout(LIMIT), Err(RecvTimeoutError::Disconnected));
    assert!(!bench.register.leading.load(Ordering::SeqCst));
}

#[test]
fn a_machine_that_hangs_in_a_query_is_reported() {
    let bench = Bench::joined();
    let gate = bench.register.gate.lock().expect("not poisoned");
    let stuck = ask(&bench.machine, GATE);
    assert_eq!(bench.next(), "silent");
    drop(gate);
    assert_eq!(stuck.blocking_recv(), Ok(Ok(Bytes::new())));
}

#[test]
fn a_slow_machine_reports_progress_before_it_has_applied_everything() {
    let bench = Bench::joined();
    let entries: Vec<Apply> = (1..=12).map(|index| entry(index, b"slow")).collect();
    let answers = entries.iter().map(|_| None).collect();
    bench.machine.submit(MachineJob::Apply { entries, answers });
    assert_eq!(bench.next(), "applied 1 ready=false");
    while bench.next() != "applied 12 ready=false" {}
}

#[test]
fn answers_come_in_order_and_after_the_batch_is_committed() {
    let bench = Bench::joined();
    let (first, second) = (bench.apply(1, b"a"), bench.apply(2, b"b"));
    assert_eq!(first.blocking_recv(), Ok(Ok((1, Answer::Machine(Bytes::new())))));
    assert_eq!(second.blocking_recv(), Ok(Ok((2, Answer::Machine(Bytes::from_static(b"a"))))));
    assert_eq!(bench.query(), Ok(Bytes::from_static(b"b")));
    drop(bench.apply(3, b"c"));
    assert_eq!(bench.query(), Ok(Bytes::from_static(b"c")), "the caller's absence changes nothing");
}

#[test]
fn a_state_that_gives_no_view_because_it_is_unreadable_is_reported_as_corrupt() {
    let bench = Bench::joined();
    drop(bench.apply(1, b"rotten"));
    bench.machine.submit(MachineJob::SnapshotTake { upload: 7, credit: 1, compresses: false });
    let mut inputs = std::iter::from_fn(|| bench.inputs.recv_timeout(LIMIT));
    assert!(inputs.any(|input| matches!(input, Delivery::Core(Input::Machine(_, MachineEvent::Corrupt(_))))));
}

#[test]
fn snapshot_chunks_come_no_faster_than_granted() {
    let bench = Bench::joined();
    drop(bench.apply(1, b"a"));
    assert_eq!(bench.next(), "applied 1 ready=false");
    bench.machine.submit(MachineJob::SnapshotTake { upload: 7, credit: 2, compresses: false });
    assert_eq!(bench.next(), "taken 7 at 1");
    assert_eq!((bench.next(), bench.next()), ("chunk of 7".into(), "chunk of 7".into()));
    // The state machine keeps applying meanwhile.
    drop(bench.apply(2, b"b"));
    assert_eq!(bench.next(), "applied 2 ready=false");
    bench.machine.grant(6, 50);
    assert_eq!(bench.next_within(Duration::from_millis(50)), None, "credit of another upload");
    bench.machine.grant(7, 50);
    // The header, and the state machine's ten chunks.
    for _ in 2..11 {
        assert_eq!(bench.next(), "chunk of 7");
    }
    assert_eq!(bench.next(), "end of 7");
}

#[test]
fn the_size_of_the_state_is_reported_before_its_snapshot() {
    let bench = Bench::joined();
    drop(bench.apply(1, b"a"));
    assert_eq!(bench.next(), "applied 1 ready=false");
    bench.machine.submit(MachineJob::SnapshotTake { upload: 7, credit: 1, compresses: false });
    assert!(matches!(
        bench.inputs.recv_timeout(LIMIT),
        Some(Delivery::Core(Input::Machine(GROUP, MachineEvent::Worked(..))))
    ));
    assert_eq!(bench.next(), "taken 7 at 1");
}

#[test]
fn a_snapshot_makes_progress_while_its_machine_is_busy() {
    let bench = Bench::joined();
    drop(bench.apply(1, b"a"));
    assert_eq!(bench.next(), "applied 1 ready=false");
    bench.machine.submit(MachineJob::SnapshotTake { upload: 7, credit: 1, compresses: false });
    assert_eq!((bench.next(), bench.next()), ("taken 7 at 1".into(), "chunk of 7".into()));
    let gate = bench.register.gate.clone();
    let closed = gate.lock().expect("no panic");
    let answered = ask(&bench.machine, GATE);
    bench.machine.grant(7, 10);
    for _ in 1..11 {
        assert_eq!(bench.next(), "chunk of 7");
    }
    drop(closed);
    assert_eq!(answered.blocking_recv().expect("answered"), Ok(Bytes::from_static(b"a")));
    assert_eq!(bench.next(), "end of 7");
}

#[test]
fn an_abandoned_snapshot_sends_no_more_events() {
    let bench = Bench::joined();
    drop(bench.apply(1, b"a"));
    assert_eq!(bench.next(), "applied 1 ready=false");
    for (upload, abandon) in [(7, true), (8, false)] {
        bench.machine.submit(MachineJob::SnapshotTake { upload, credit: 1, compresses: false });
        assert_eq!(bench.next(), format!("taken {upload} at 1"));
        assert_eq!(bench.next(), format!("chunk of {upload}"));
        if abandon {
            bench.machine.submit(MachineJob::SnapshotAbandon { upload });
        }
    }
    // A new snapshot abandons the previous one.
    bench.machine.submit(MachineJob::SnapshotTake { upload: 9, credit: 100, compresses: false });
    assert_eq!(bench.next(), "taken 9 at 1");
    for _ in 0..11 {
        assert_eq!(bench.next(), "chunk of 9");
    }
    assert_eq!(bench.next(), "end of 9");
    assert_eq!(bench.next_within(Duration::from_millis(50)), None);
}

#[test]
fn a_machine_ends_after_the_snapshots_it_began() {
    let bench = Bench::joined();
    drop(bench.apply(1, b"a"));
    assert_eq!(bench.next(), "applied 1 ready=false");
    for upload in [7, 8] {
        bench.machine.submit(MachineJob::SnapshotTake { upload, credit: 2, compresses: false });
        assert_eq!(bench.next(), format!("taken {upload} at 1"));
        assert_eq!((bench.next(), bench.next()), (format!("chunk of {upload}"), format!("chunk of {upload}")));
    }
    let gate = bench.register.gate.clone();
    let closed = gate.lock().expect("no panic");
    bench.machine.submit(MachineJob::Stop);
    assert_eq!(bench.ended.recv_timeout(Duration::from_millis(50)), Err(RecvTimeoutError::Timeout), "both still write");
    // The queue closes first. Otherwise, a snapshot thread that queries its own group would wait forever.
    let mut answered = ask(&bench.machine, b"");
    assert!(matches!(answered.try_recv(), Err(oneshot::error::TryRecvError::Closed)), "the queue is closed");
    drop(closed);
    assert_eq!(bench.ended.recv_timeout(LIMIT), Err(RecvTimeoutError::Disconnected));
}

#[test]
fn a_restore_replaces_the_state_when_it_is_finished_and_not_before() {
    let source = Bench::joined();
    drop(source.apply(1, b"inherited"));
    let chunks = source.snapshot();

    let bench = Bench::joined();
    bench.machine.submit(MachineJob::RestoreBegin { restore: 1 });
    for chunk in chunks.clone() {
        bench.machine.submit(MachineJob::RestoreChunk { restore: 1, chunk });
        assert_eq!(bench.next(), "took 1");
    }
    bench.machine.submit(MachineJob::Leadership(true));
    assert_eq!(bench.query(), Err(restoring_now()));
    bench.machine.submit(MachineJob::RestoreFinish { restore: 1, applied: 1 });
    assert_eq!((bench.next(), bench.next()), ("restored 1".into(), "applied 1 ready=false".into()));
    assert_eq!(bench.query(), Ok(Bytes::from_static(b"inherited")));
    assert!(bench.register.leading.load(Ordering::SeqCst), "told when the restore was over");
}

#[test]
fn a_restore_that_fails_or_is_dropped_leaves_the_old_state() {
    let source = Bench::joined();
    drop(source.apply(1, b"inherited"));
    let chunks = source.snapshot();

    let bench = Bench::joined();
    drop(bench.apply(1, b"old"));
    assert_eq!(bench.next(), "applied 1 ready=false");
    bench.machine.submit(MachineJob::RestoreBegin { restore: 1 });
    bench.machine.submit(MachineJob::RestoreChunk { restore: 1, chunk: Bytes::from_static(b"damaged header") });
    let refused = bench.next();
    assert!(refused.contains("not restored 1:") && refused.contains("snapshot chunk damaged"), "{refused}");
    // The remaining jobs of the failed restore are ignored.
    bench.machine.submit(MachineJob::RestoreChunk { restore: 1, chunk: chunks[1].clone() });
    bench.machine.submit(MachineJob::RestoreFinish { restore: 1, applied: 1 });
    bench.machine.submit(MachineJob::RestoreBegin { restore: 2 });
    bench.machine.submit(MachineJob::RestoreChunk { restore: 2, chunk: chunks[0].clone() });
    assert_eq!(bench.next(), "took 2");
    bench.machine.submit(MachineJob::RestoreAbandon { restore: 2 });
    assert_eq!(bench.query(), Ok(Bytes::from_static(b"old")));
    drop(bench.apply(2, b"new"));
    assert_eq!(bench.next(), "applied 2 ready=false");
    assert_eq!(bench.query(), Ok(Bytes::from_static(b"new")));
}

#[test]
fn an_abandoned_replay_serves_nothing_until_a_restore_finishes() {
    let source = Bench::joined();
    drop(source.apply(1, b"inherited"));
    let snapshot = source.snapshot();
    let header =
        ReplayHeader { after: 1, last: 2, resume_at: 9, chunks: snapshot.len() as u64, ..ReplayHeader::default() };
    let tail = ReplayChunk { after: 1, entries: vec![entry(2, b"replayed").entry], resume_at: 9 };
    let chunks = [vec![header.seal()], snapshot, vec![tail.seal()]].concat();
    let feed = |bench: &Bench, restore| {
        bench.machine.submit(MachineJob::RestoreBegin { restore });
        for chunk in chunks.clone() {
            bench.machine.submit(MachineJob::RestoreChunk { restore, chunk });
            assert_eq!(bench.next(), format!("took {restore}"));
        }
    };
    let [repeated, misused] = [Bench::joined(), Bench::joined()];
    for bench in [&repeated, &misused] {
        feed(bench, 1);
        bench.machine.submit(MachineJob::RestoreAbandon { restore: 1 });
        assert_eq!(bench.query(), Err(restoring_now()));
        bench.register.ready.store(true, Ordering::SeqCst);
        assert_eq!(bench.next(), "applied 0 ready=true");
    }
    feed(&repeated, 2);
    repeated.machine.submit(MachineJob::RestoreFinish { restore: 2, applied: 9 });
    assert_eq!((repeated.next(), repeated.next()), ("restored 2".into(), "applied 9 ready=true".into()));
    assert_eq!(repeated.query(), Ok(Bytes::from_static(b"replayed")));

    let answer = misused.apply(1, b"lost");
    assert!(misused.next().contains("after an interrupted restore") && answer.blocking_recv().is_err());
}

#[test]
fn entries_to_apply_in_the_middle_of_a_restore_end_it_with_an_error() {
    let bench = Bench::joined();
    bench.machine.submit(MachineJob::RestoreBegin { restore: 1 });
    drop(bench.apply(1, b"early"));
    let refused = bench.next();
    assert!(refused.contains("not restored 1:") && refused.contains("in the middle of a restore"), "{refused}");
    assert_eq!(bench.query(), Ok(Bytes::new()));
}

#[test]
fn a_panic_in_apply_stops_the_group_and_leaves_the_outcome_unknown() {
    let bench = Bench::joined();
    let answer = bench.apply(1, b"poison");
    let stop = bench.next();
    assert!(stop.starts_with("stop:") && stop.contains("index=1") && stop.contains("digest"), "{stop}");
    assert!(answer.blocking_recv().is_err(), "nobody knows what other nodes make of it");
}

#[test]
fn readiness_to_lead_is_told_when_it_changes_also_while_nothing_is_applied() {
    let bench = Bench::joined();
    bench.register.ready.store(true, Ordering::SeqCst);
    assert_eq!(bench.next(), "applied 0 ready=true");
    bench.register.ready.store(false, Ordering::SeqCst);
    assert_eq!(bench.next(), "applied 0 ready=false");
}
