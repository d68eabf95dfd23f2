//! A replica's apply thread. It runs the real `Applier` on a queue of jobs, and streams snapshots.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bequest::unstable::apply::{Answer, Applier};
use bequest::unstable::replica::{Apply, MachineEvent, Safeguard, TICK_INTERVAL, Token};
use bequest_recovery::compression::Chunk;
use bytes::Bytes;

use crate::checkers::accounts::Accounts;
use crate::checkers::corruption::{Fact, StateFacts};
use crate::checkers::group_time::Advance;
use crate::environment::machine::{self, AppliedWrite, Lists, MachineProbe, State};
use crate::environment::releases::VERSION_MAX;

/// Begins a chunk that only adds to a snapshot's size.
const BALLAST: &str = "ballast";

/// A job for the state machine.
#[derive(Debug)]
pub enum Job {
    Apply(Vec<Apply>),
    Query(Token),
    Take { upload: u64, credit: u32 },
    Begin(u64, Option<Safeguard>),
    Chunk(u64, Bytes),
    Finish { restore: u64, applied: u64 },
    Abandon(u64),
    Leadership(bool),
    Flush,
}

/// A result of a job.
#[derive(Debug)]
pub enum Output {
    Event(MachineEvent),
    Answer(Token, Answer),
    Query(Token),
    AppliedWrite(AppliedWrite),
    Advance(Advance),
    Upgraded {
        version: u32,
        index: u64,
    },
    Write(State),
    Restored,
    /// The state is to be durable up to this index.
    Flush(u64),
}

#[derive(Debug)]
struct Upload {
    number: u64,
    credit: u32,
    chunks: VecDeque<Bytes>,
    /// The state is copied once these chunks have been sent.
    is_late: bool,
}

/// A state machine with its queue of jobs.
#[derive(Debug)]
pub struct ApplyThread {
    applier: Applier,
    probe: Arc<Mutex<MachineProbe>>,
    jobs: VecDeque<Job>,
    upload: Option<Upload>,
    restore: Option<(u64, Vec<Bytes>)>,
    /// As last reported to the core.
    time_to_deadline: Option<Duration>,
    version: u32,
    /// Copies of the state fail verification, until it is replaced.
    pub is_corrupt: bool,
    /// The sizes of chunks that are added to each snapshot, as if the state were large. No two have equal contents.
    pub ballast: Vec<usize>,
    /// Snapshots begin, and then send nothing.
    pub snapshots_hang: bool,
    /// One has done so. As in the real driver, no later one begins, even if that one was abandoned.
    has_hung_copy: bool,
    /// What has happened to the state since [`crate::checkers::corruption`] last looked.
    pub facts: Vec<Fact>,
    /// The copies that have preceded its restores.
    pub saved: Vec<Safeguard>,
}

impl ApplyThread {
    /// Opens the state machine on the disk's state. It supports versions up to `version_max`.
    pub fn new(durable: bool, uses_time: bool, version_max: u32, disk: &State) -> Self {
        let (machine, probe) = Lists::new(durable, uses_time, version_max, disk);
        let mut applier = Applier::recover(Box::new(machine)).expect("the machine's own state is whole");
        applier.record_digests();
        let version = applier.version();
        Self {
            applier,
            probe,
            jobs: VecDeque::new(),
            upload: None,
            restore: None,
            time_to_deadline: None,
            version,
            is_corrupt: false,
            ballast: Vec::new(),
            snapshots_hang: false,
            has_hung_copy: false,
            facts: Vec::new(),
            saved: Vec::new(),
        }
    }

    /// Creates a volatile state machine from a snapshot.
    pub fn restored(uses_time: bool, chunks: Vec<Bytes>, applied: u64) -> Self {
        let mut machine =
            Self { restore: Some((0, chunks)), ..Self::new(false, uses_time, VERSION_MAX, &State::default()) };
        machine.finish(0, applied);
        machine
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.applier.applied()
    }

    /// The index that the state has reached. After the restore of a late copy, it exceeds [`Self::applied`].
    pub fn state_index(&self) -> u64 {
        self.applier.state_index()
    }

    pub fn copy_late(&mut self) {
        self.probe.lock().unwrap_or_else(PoisonError::into_inner).copies_late = true;
    }

    /// The index that a snapshot would have now.
    pub fn snapshot_index(&mut self) -> u64 {
        self.applier.snapshot().expect("the machine gives a view").applied()
    }

    pub fn version(&self) -> u32 {
        self.applier.version()
    }

    pub fn version_max(&self) -> u32 {
        *self.applier.supported_versions().end()
    }

    pub fn supported_versions(&self) -> RangeInclusive<u32> {
        self.applier.supported_versions()
    }

    pub fn spoil_next_answer(&mut self) {
        self.probe.lock().unwrap_or_else(PoisonError::into_inner).spoils_answer = true;
    }

    /// Makes the next command give a wrong answer, and leave a state of this [side](State::side).
    pub fn diverge(&mut self, side: u64) {
        self.spoil_next_answer();
        self.probe.lock().unwrap_or_else(PoisonError::into_inner).next_side = Some(side);
    }

    /// Makes the next command leave a state that only the application can tell from a sound one.
    pub fn corrupt_silently(&mut self) {
        self.probe.lock().unwrap_or_else(PoisonError::into_inner).corrupts_silently = true;
    }

    pub fn state(&self) -> StateFacts {
        let found = self.list(machine::FAULT);
        StateFacts { applied: self.applied(), is_faulty: found[0] == 1, origin: found[1] }
    }

    pub fn side(&self) -> u64 {
        self.list(machine::SIDE)[0]
    }

    pub fn has_deadline(&self) -> bool {
        self.time_to_deadline.is_some()
    }

    /// The list of a key.
    pub fn list(&self, key: u64) -> Vec<u64> {
        machine::decode_list(&self.applier.query(&key.to_le_bytes()).expect("the machine answers"))
    }

    /// All accounts and lists, from one state.
    pub fn scan(&self) -> (Accounts, Vec<Vec<u64>>) {
        machine::decode_scan(&self.applier.query(&machine::scan()).expect("the machine answers"))
    }

    /// Sets whether the state machine is ready to lead.
    pub fn set_ready(&mut self, ready: bool) {
        self.probe.lock().unwrap_or_else(PoisonError::into_inner).ready = ready;
    }

    pub fn push(&mut self, job: Job) {
        self.jobs.push_back(job);
    }

    pub fn next_job(&self) -> Option<&Job> {
        self.jobs.front()
    }

    pub fn idle(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Whether a restore is queued or in progress.
    pub fn restoring(&self) -> bool {
        let taken = |job: &Job| matches!(job, Job::Begin(..) | Job::Finish { .. });
        self.restore.is_some() || self.jobs.iter().any(taken)
    }

    /// Whether a snapshot is queued or being uploaded.
    pub fn uploading(&self) -> bool {
        self.upload.is_some() || self.jobs.iter().any(|job| matches!(job, Job::Take { .. }))
    }

    /// Lets an upload send `more` chunks. This bypasses the job queue.
    pub fn grant(&mut self, upload: u64, more: u32) -> Vec<Output> {
        match &mut self.upload {
            Some(current) if current.number == upload => {
                current.credit += more;
                self.send_chunks()
            }
            _ => Vec::new(),
        }
    }

    /// Abandons an upload.
    pub fn drop_upload(&mut self, upload: u64) {
        self.upload.take_if(|current| current.number == upload);
    }

    /// Runs the oldest job. If that is a snapshot, `fails` makes it fail.
    pub fn work(&mut self, fails: bool) -> Vec<Output> {
        let Some(job) = self.jobs.pop_front() else { return Vec::new() };
        let mut output = match job {
            Job::Take { upload, .. } if fails => {
                let message = "the machine has a bad moment".to_owned();
                vec![Output::Event(MachineEvent::SnapshotFailed { upload, message })]
            }
            job => self.carry_out(job),
        };
        let mut probe = self.probe.lock().unwrap_or_else(PoisonError::into_inner);
        // A job's effects precede its replies, as they do for a client that reads at once.
        let mut all: Vec<Output> = probe.took.drain(..).map(Output::AppliedWrite).collect();
        all.extend(probe.advances.drain(..).map(Output::Advance));
        // In log order. A command follows the advance of its index.
        all.sort_by_key(|output| match output {
            Output::Advance(advance) => (advance.index, 0),
            Output::AppliedWrite(took) => (took.index, 1),
            _ => unreachable!("only these were added"),
        });
        all.extend(probe.committed.take().map(Output::Write));
        all.extend(probe.upgrades.drain(..).map(|(version, index)| Output::Upgraded { version, index }));
        all.append(&mut output);
        if std::mem::replace(&mut self.version, self.applier.version()) != self.version {
            all.push(Output::Event(MachineEvent::Version(self.version)));
        }
        all.extend(self.applier.take_snapshot_floor().map(|index| Output::Event(MachineEvent::SnapshotFloor(index))));
        all.extend(self.applier.take_digests(1).map(|digests| Output::Event(MachineEvent::Digests(digests))));
        all
    }

    fn carry_out(&mut self, job: Job) -> Vec<Output> {
        match job {
            Job::Apply(entries) => {
                assert!(self.restore.is_none(), "entries to apply in the middle of a restore");
                let answers = self.applier.apply(entries).unwrap_or_else(|error| panic!("apply failed: {error}"));
                let applied =
                    MachineEvent::Applied { index: self.applied(), ready_to_lead: self.applier.ready_to_lead() };
                let answers = answers.into_iter().map(|(token, answer)| Output::Answer(token, answer));
                answers.chain(self.deadline_change()).chain([Output::Event(applied)]).collect()
            }
            Job::Query(token) => vec![Output::Query(token)],
            Job::Flush => vec![Output::Flush(self.snapshot_index())],
            Job::Take { .. } if self.has_hung_copy => Vec::new(),
            Job::Take { upload, credit } => self.take(upload, credit),
            Job::Begin(restore, safeguard) => {
                self.saved.extend(safeguard);
                self.restore = Some((restore, Vec::new()));
                Vec::new()
            }
            Job::Chunk(number, chunk) => match &mut self.restore {
                Some((restore, chunks)) if *restore == number => {
                    chunks.push(chunk);
                    self.facts.push(Fact::TookChunk);
                    vec![Output::Event(MachineEvent::RestoreTook { restore: number })]
                }
                _ => Vec::new(),
            },
            Job::Finish { restore, applied } => self.finish(restore, applied),
            Job::Abandon(number) => {
                self.restore.take_if(|(restore, _)| *restore == number);
                Vec::new()
            }
            Job::Leadership(leading) => {
                self.applier.leadership(leading).unwrap_or_else(|error| panic!("leadership failed: {error}"));
                Vec::new()
            }
        }
    }

    fn deadline_change(&mut self) -> Option<Output> {
        let remaining = self.applier.time_to_deadline().expect("the machine answers");
        let remaining = remaining.map(|remaining| remaining.min(TICK_INTERVAL));
        (std::mem::replace(&mut self.time_to_deadline, remaining) != remaining)
            .then_some(Output::Event(MachineEvent::Deadline(remaining)))
    }

    fn take(&mut self, upload: u64, credit: u32) -> Vec<Output> {
        if self.is_corrupt {
            let failed = MachineEvent::SnapshotFailed { upload, message: "bad page".to_owned() };
            return vec![Output::Event(MachineEvent::Corrupt("bad page".to_owned())), Output::Event(failed)];
        }
        let stream = self.applier.snapshot().expect("the machine gives a view");
        let applied = stream.applied();
        let mut chunks = VecDeque::new();
        let written = stream.write_to(&mut |chunk| {
            chunks.push_back(chunk);
            Ok(())
        });
        written.expect("the machine writes its view");
        for (place, bytes) in self.ballast.iter().enumerate() {
            chunks.push_back(format!("{BALLAST} {applied} {place}{}", "-".repeat(*bytes)).into());
        }
        let is_late = self.probe.lock().unwrap_or_else(PoisonError::into_inner).copies_late;
        self.has_hung_copy = self.snapshots_hang;
        self.upload = (!self.snapshots_hang).then_some(Upload { number: upload, credit, chunks, is_late });
        let mut output = vec![Output::Event(MachineEvent::SnapshotTaken { upload, applied })];
        output.append(&mut self.send_chunks());
        output
    }

    fn send_chunks(&mut self) -> Vec<Output> {
        let mut output = Vec::new();
        let Some(upload) = &mut self.upload else { return output };
        while upload.credit > 0 && !upload.chunks.is_empty() {
            upload.credit -= 1;
            if let Some(chunk) = upload.chunks.pop_front() {
                output.push(Output::Event(MachineEvent::SnapshotChunk {
                    upload: upload.number,
                    chunk: Chunk::plain(chunk),
                }));
            }
            if upload.chunks.is_empty() && std::mem::take(&mut upload.is_late) {
                let probe = self.probe.lock().unwrap_or_else(PoisonError::into_inner);
                upload.chunks.extend(machine::late_copy(&probe.latest));
            }
        }
        if upload.chunks.is_empty() {
            output.push(Output::Event(MachineEvent::SnapshotEnd { upload: upload.number }));
            self.upload = None;
        }
        output
    }

    fn finish(&mut self, number: u64, applied: u64) -> Vec<Output> {
        self.is_corrupt = false;
        let Some((restore, chunks)) = self.restore.take_if(|(restore, _)| *restore == number) else {
            return Vec::new();
        };
        let old = self.state();
        let result = self.applier.restore().map_err(|error| error.to_string()).and_then(|mut restoring| {
            let mut chunks = chunks.into_iter().filter(|chunk| !chunk.starts_with(BALLAST.as_bytes()));
            chunks.try_for_each(|chunk| restoring.write(chunk)).map_err(|error| error.to_string())?;
            restoring.finish(applied).map_err(|error| error.to_string())
        });
        match result {
            Ok(()) => {
                self.facts.push(Fact::Replaced { old, new: self.state() });
                let output = [Output::Restored, Output::Event(MachineEvent::Restored { restore })];
                output.into_iter().chain(self.deadline_change()).collect()
            }
            Err(message) => panic!("a verified snapshot cannot be restored: {message}"),
        }
    }
}
