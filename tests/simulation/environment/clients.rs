//! The client workload: writes, transfers, reads and scans on any node, with and without sessions and retries.
//!
//! This file also runs the state machines' jobs, and passes their results to the checkers.

use std::collections::BTreeMap;

use bequest::unstable::apply::Answer;
use bequest::unstable::command::{Command, SessionRequest};
use bequest::unstable::replica::{GroupInput, Input, MachineEvent, Token};
use bequest::{ProposeError, ReadError};
use bequest_recovery::compression::{Chunk, compress};
use bytes::Bytes;
use rand::RngExt;

use crate::checkers::accounts::{ACCOUNTS, between, transfer};
use crate::checkers::fault_coverage::FaultHit;
use crate::checkers::history::Known;
use crate::checkers::protocol_steps::Step;
use crate::environment::apply_thread::Output;
use crate::environment::machine::{COMPRESSION_BYTES_MIN, KEYS, answered_index, command};
use crate::environment::process::{Process, number};
use crate::environment::rng::{Component, SimRng, StreamId};
use crate::environment::world::{Group, Pid, SimEvent, World};
use crate::faults::effects::Outcome;
use crate::faults::mix::Forwarding;

// The state machines are flushed to data files once more than this many of their batches are unflushed.
const UNFLUSHED_MAX: usize = 15;

// Clients send nothing to a replica that has this many unanswered requests.
const WAITING_MAX: usize = 24;
// The most requests that a session has open at once.
const OPEN_MAX: usize = 4;

/// The request that a token stands for.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    Write { value: u64 },
    InSession { client: u64, value: u64, request: SessionRequest },
    Open { client: u64 },
    Read { key: u64, known: Known },
    Scan { known: Known },
}

#[derive(Debug, Default)]
struct Client {
    session: Option<u64>,
    opening: bool,
    next: u64,
    // The unanswered sequence numbers, with their values.
    open: BTreeMap<u64, u64>,
    // All lower sequence numbers were answered or abandoned.
    settled: u64,
}

/// The clients of one group.
#[derive(Debug)]
pub struct Clients {
    clients: Vec<Client>,
    tokens: BTreeMap<Token, (Pid, Purpose)>,
    values: u64,
    stopped: bool,
    /// The number of acknowledged writes.
    pub acknowledged: u64,
    /// The number of answered reads.
    pub answered: u64,
}

impl Clients {
    pub fn new(count: u64) -> Self {
        Self {
            clients: (0..count).map(|_| Client::default()).collect(),
            tokens: BTreeMap::new(),
            values: 0,
            stopped: false,
            acknowledged: 0,
            answered: 0,
        }
    }

    /// Stops the clients from starting new requests.
    pub fn stop(&mut self) {
        self.stopped = true;
    }

    /// The number of unanswered requests.
    pub fn waiting(&self) -> usize {
        self.tokens.len()
    }

    /// One unanswered request, for a failure message.
    pub fn first_waiting(&self) -> Option<(Token, Pid, Purpose)> {
        self.tokens.iter().next().map(|(token, (pid, purpose))| (*token, *pid, *purpose))
    }
}

impl World {
    pub fn client_acts(&mut self, group: usize, client: u64) {
        if self.groups[group].clients.stopped {
            return;
        }
        let mut rng = self.rng(StreamId::Client(group, client));
        let think_time = self.draw_duration(&mut rng, self.mix.think_time);
        self.after(think_time, SimEvent::Client(group, client));
        let quarters = if self.mix.forwarding == Forwarding::Sometimes { 1 } else { 3 };
        if self.mix.forwarding != Forwarding::Off && rng.random_ratio(quarters, 4) {
            return self.call_any_node(&mut rng, group);
        }
        let act = rng.random_range(0..100);
        let Some(pid) = self.pick_process(&mut rng, group) else { return };
        match act {
            0..18 => self.read(group, pid),
            18..25 => self.scan(group, pid),
            25..55 => self.write(group, pid),
            _ => self.write_in_session(&mut rng, group, pid, client),
        }
    }

    /// Picks a node for a request: usually a leader, and sometimes any node.
    fn pick_process(&self, rng: &mut SimRng, group: usize) -> Option<Pid> {
        let free = |process: &Process| process.replicas[group].tokens.len() < WAITING_MAX;
        let leaders = self.leaders(group).into_keys();
        let leaders: Vec<Pid> = leaders.filter(|pid| free(&self.processes[pid])).collect();
        let joined = self.processes.values().filter(|process| process.replicas[group].joined && free(process));
        let all: Vec<Pid> = joined.map(|process| process.pid).collect();
        let anybody = rng.random_ratio(1, 8);
        rng.pick(&if leaders.is_empty() || anybody { all } else { leaders })
    }

    /// Starts a linearizable read of a random key.
    pub fn read(&mut self, group: usize, pid: Pid) {
        let key = self.rng(StreamId::Keys(group)).random_range(0..KEYS);
        let token = self.ask(group, pid, Purpose::Read { key, known: self.groups[group].history.known() });
        self.enqueue(pid, Input::Group(number(group), GroupInput::Read(token)));
    }

    /// Starts a linearizable read of all lists and accounts.
    pub fn scan(&mut self, group: usize, pid: Pid) {
        let token = self.ask(group, pid, Purpose::Scan { known: self.groups[group].history.known() });
        self.enqueue(pid, Input::Group(number(group), GroupInput::Read(token)));
    }

    /// Starts a write without a session.
    pub fn write(&mut self, group: usize, pid: Pid) {
        let (token, data) = self.new_write(group, pid);
        self.enqueue(pid, Input::Group(number(group), GroupInput::Propose { token, data }));
    }

    /// Records a write in the history, and returns its token and command.
    pub fn new_write(&mut self, group: usize, pid: Pid) -> (Token, Bytes) {
        let (key, value) = self.new_value(group);
        self.groups[group].history.attempt(key, value);
        let data = Command::Plain(self.padded(key, value)).encode();
        (self.ask(group, pid, Purpose::Write { value }), data)
    }

    /// Like [`Self::new_write`], with a command of about this size.
    pub fn new_write_of_size(&mut self, group: usize, pid: Pid, bytes: usize) -> (Token, Bytes) {
        let (key, value) = self.new_value(group);
        self.groups[group].history.attempt(key, value);
        (self.ask(group, pid, Purpose::Write { value }), Command::Plain(command(key, value, bytes)).encode())
    }

    /// Proposes a transfer with this much padding. Unlike a write to a list, it does not make the state larger.
    pub fn propose_transfer(&mut self, group: usize, pid: Pid, padding: usize) {
        let (_, value) = self.new_value(group);
        let key = transfer(value as usize % ACCOUNTS, (value as usize + 1) % ACCOUNTS);
        self.groups[group].history.attempt(key, value);
        let token = self.ask(group, pid, Purpose::Write { value });
        let data = Command::Plain(command(key, value, padding)).encode();
        self.enqueue(pid, Input::Group(number(group), GroupInput::Propose { token, data }));
    }

    fn new_value(&mut self, group: usize) -> (u64, u64) {
        let mut rng = self.rng(StreamId::Keys(group));
        let key = rng.random_range(0..KEYS);
        let clients = &mut self.groups[group].clients;
        clients.values += 1;
        let value = clients.values;
        self.groups[group].timeline.proposed(value, self.now);
        if rng.random_ratio(1, 4) {
            let from = rng.random_range(0..ACCOUNTS);
            let to = (from + rng.random_range(1..ACCOUNTS)) % ACCOUNTS;
            return (transfer(from, to), value);
        }
        (key, value)
    }

    // The padding depends only on the value, so that a retry is the same command.
    fn padded(&self, key: u64, value: u64) -> Bytes {
        let padding = match value % 40 {
            place if self.mix.entry_bytes_max.is_some() && place % 3 == 2 => 150 + place as usize * 20,
            0 => 600,
            place => place as usize * 3,
        };
        command(key, value, padding)
    }

    fn write_in_session(&mut self, rng: &mut SimRng, group: usize, pid: Pid, place: u64) {
        let client = &mut self.groups[group].clients.clients[place as usize];
        let Some(session) = client.session else {
            if !std::mem::replace(&mut client.opening, true) {
                self.open_session(group, pid, place);
            }
            return;
        };
        let retry = client.open.len() >= OPEN_MAX || (!client.open.is_empty() && rng.random_bool(0.4));
        let (sequence, value) = if retry {
            let open: Vec<(u64, u64)> =
                self.groups[group].clients.clients[place as usize].open.iter().map(|(s, v)| (*s, *v)).collect();
            rng.pick(&open).expect("some are open")
        } else {
            self.new_request(group, place)
        };
        self.send_in_session(group, pid, place, session, sequence, value);
    }

    fn send_in_session(&mut self, group: usize, pid: Pid, place: u64, session: u64, sequence: u64, value: u64) {
        let client = &self.groups[group].clients.clients[place as usize];
        let lowest_open = client.open.keys().next().copied().unwrap_or(sequence).min(sequence);
        let request = SessionRequest { session, sequence, lowest_open };
        let history = &mut self.groups[group].history;
        let key = history.writes[&value].key;
        history.attempt(key, value);
        let data = Command::InSession(request, self.padded(key, value)).encode();
        let token = self.ask(group, pid, Purpose::InSession { client: place, value, request });
        self.enqueue(pid, Input::Group(number(group), GroupInput::Propose { token, data }));
    }

    fn new_request(&mut self, group: usize, place: u64) -> (u64, u64) {
        let (key, value) = self.new_value(group);
        self.groups[group].history.writes.entry(value).or_default().key = key;
        let client = &mut self.groups[group].clients.clients[place as usize];
        client.next += 1;
        client.open.insert(client.next, value);
        (client.next, value)
    }

    /// Opens a session for a client.
    pub fn open_session(&mut self, group: usize, pid: Pid, place: u64) {
        let token = self.ask(group, pid, Purpose::Open { client: place });
        self.enqueue(
            pid,
            Input::Group(number(group), GroupInput::Propose { token, data: Command::OpenSession.encode() }),
        );
    }

    /// Sends a client's next write in its session, or retries its oldest open one. Returns `false` if there is no
    /// session or nothing to retry.
    pub fn write_or_retry(&mut self, group: usize, pid: Pid, place: u64, retry: bool) -> bool {
        let client = &self.groups[group].clients.clients[place as usize];
        let Some(session) = client.session else { return false };
        let oldest = client.open.iter().next().map(|(sequence, value)| (*sequence, *value));
        let request = if retry { oldest } else { Some(self.new_request(group, place)) };
        let Some((sequence, value)) = request else { return false };
        self.send_in_session(group, pid, place, session, sequence, value);
        true
    }

    pub fn ask(&mut self, group: usize, pid: Pid, purpose: Purpose) -> Token {
        let token = self.next_token();
        if let Some(transcript) = &mut self.transcript {
            transcript.asked(token, &purpose);
        }
        self.groups[group].clients.tokens.insert(token, (pid, purpose));
        if let Some(process) = self.processes.get_mut(&pid) {
            process.replicas[group].tokens.insert(token);
        }
        token
    }

    /// The group to which a token's request was sent.
    fn group_of_token(&self, token: Token) -> usize {
        let asked = self.groups.iter().position(|group| group.clients.tokens.contains_key(&token));
        asked.unwrap_or_else(|| panic!("{token:?} was answered twice, or never asked"))
    }

    fn answered(&mut self, group: usize, pid: Pid, token: Token) -> Purpose {
        let (asked, purpose) =
            self.groups[group].clients.tokens.remove(&token).unwrap_or_else(|| panic!("{token:?} answered twice"));
        assert_eq!(asked, pid, "{token:?} was answered by another process");
        if let Some(process) = self.processes.get_mut(&pid) {
            process.replicas[group].tokens.remove(&token);
        }
        purpose
    }

    /// Drops the unanswered requests of a process that has died.
    pub fn forget_tokens(&mut self, pid: Pid) {
        for Group { clients, .. } in &mut self.groups {
            let of_pid = clients.tokens.iter().filter(|(_, (asked, _))| *asked == pid);
            let gone: Vec<Token> = of_pid.map(|(token, _)| *token).collect();
            for token in gone {
                if let Some((_, Purpose::Open { client })) = clients.tokens.remove(&token) {
                    clients.clients[client as usize].opening = false;
                }
            }
        }
    }

    pub fn proposal_refused(&mut self, pid: Pid, token: Token, error: &ProposeError) {
        let group = self.group_of_token(token);
        let purpose = self.answered(group, pid, token);
        let unknown = matches!(error, ProposeError::Unknown);
        self.counts.one(match error {
            ProposeError::Unknown => "outcome unknown to a client",
            ProposeError::Busy { reason: "zookeeper rate cap" } => "busy: rate cap",
            ProposeError::Busy { .. } => "busy",
            ProposeError::NotLeader { .. } => "proposal refused: not leader",
            ProposeError::ShuttingDown => "proposal refused: shutting down",
            ProposeError::ProposalTooLarge { .. } => "proposal refused: too large",
            _ => "proposal refused otherwise",
        });
        match purpose {
            Purpose::Write { value } | Purpose::InSession { value, .. } if !unknown => {
                self.groups[group].history.refused(value);
            }
            Purpose::Write { .. } | Purpose::InSession { .. } => {}
            Purpose::Open { client } => self.groups[group].clients.clients[client as usize].opening = false,
            Purpose::Read { .. } | Purpose::Scan { .. } => {
                panic!("{token:?} is a read and was refused as a proposal")
            }
        }
    }

    pub fn read_refused(&mut self, pid: Pid, token: Token, error: &ReadError) {
        let purpose = self.answered(self.group_of_token(token), pid, token);
        let reads = matches!(purpose, Purpose::Read { .. } | Purpose::Scan { .. });
        assert!(reads, "{token:?} is a proposal and was refused as a read: {error}");
        self.counts.one("read refused");
    }

    pub fn machine_job(&mut self, pid: Pid, group: usize) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.paused {
            process.frozen.push(SimEvent::MachineJob(pid, group));
            return;
        }
        if self.exit_if_outdated(pid, group) || (self.durable && (self.disk_broken(pid) || self.read_fails(pid))) {
            return;
        }
        let effect_fault = self.inject_into_job(pid);
        let Some(mut rng) = self.rng_of(pid, Component::Machine(group)) else { return };
        let fails = self.draw_fault(&mut rng, "snapshot-fails", self.mix.snapshot_fails)
            || effect_fault == Some(Outcome::Refused);
        if self.mix.corrupt_states > 0 && self.draw_fault(&mut rng, "state-corrupt", self.mix.corrupt_states) {
            self.counts.one("state found corrupt");
            self.report_machine(pid, group, MachineEvent::Corrupt("bad page".to_owned()));
        }
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let machine = &mut process.replicas[group].machine;
        let before = machine.applied();
        let snapshots = machine.uploading();
        let output = machine.work(fails);
        let failed = |output: &Output| matches!(output, Output::Event(MachineEvent::SnapshotFailed { .. }));
        let no_view = snapshots && output.iter().any(failed);
        let after = machine.applied();
        if let Some(transcript) = &mut self.transcript {
            transcript.record_job(self.now, pid, (before, after), &output);
        }
        if output.iter().any(failed) {
            self.counts.one("snapshot failed in the machine");
        }
        if no_view {
            self.record_hit_in_step(FaultHit::NoView, Step::Snapshotting);
        }
        self.check_applied(pid, group, before, after, &output);
        if output.iter().any(|output| matches!(output, Output::Write(_)))
            && let Some(is_written) = self.write_fails(pid)
        {
            self.machine_fails(pid, group, output, is_written);
            return;
        }
        if let Some(outcome @ (Outcome::CrashAfter | Outcome::WipeAfter)) = effect_fault {
            self.machine_dies(pid, group, output, outcome == Outcome::WipeAfter);
            return;
        }
        self.machine_output(pid, group, output);
        let next = self.processes.get(&pid).and_then(|process| process.replicas[group].machine.next_job());
        let copy_time = self.copy_time_of_job(&mut rng, next);
        let delay = self.draw_latency(&mut rng, self.mix.machine) + copy_time;
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let replica = &mut process.replicas[group];
        replica.machine_busy = !replica.machine.idle();
        if replica.machine_busy {
            self.after(delay, SimEvent::MachineJob(pid, group));
        }
    }

    /// Checks that only entries in ZooKeeper are applied (I1), and that a restored state matches its index (I4).
    fn check_applied(&mut self, pid: Pid, group: usize, before: u64, after: u64, output: &[Output]) {
        if self.is_unaware_of_rollback(pid, group) {
            return;
        }
        let end = self.groups[group].mirror.end().index;
        if after > end && (self.is_whole_again(group) || self.follows_new_history(pid, group, after)) {
            return;
        }
        assert!(after <= end, "I1: {pid:?} applied {after}, the log in zookeeper ends at {end}");
        if output.iter().any(|output| matches!(output, Output::Restored)) {
            self.counts.one("restore finished");
            if self.processes[&pid].replicas[group].machine.state_index() > after {
                self.counts.one("late copy restored");
            }
            self.note(("restored", pid.0, after), || format!("{pid:?} restored the state at {after}"));
            if !self.restored_new_history(pid, group, after) {
                self.check_state(pid, group);
            }
        } else {
            assert!(after >= before, "{pid:?} went back from {before} to {after} without a restore");
        }
    }

    /// Checks that a replica's state matches the history at its applied index.
    pub fn check_state(&self, pid: Pid, group: usize) {
        self.groups[group].history.check_state(&format!("{pid:?}"), &self.processes[&pid].replicas[group].machine);
    }

    /// Kills the process right after a job. The job's effects stay, but neither the core nor a client learns of them.
    fn machine_dies(&mut self, pid: Pid, group: usize, mut output: Vec<Output>, wipe: bool) {
        output.retain(|output| matches!(output, Output::AppliedWrite(_) | Output::Advance(_) | Output::Write(_)));
        self.machine_output(pid, group, output);
        self.kill_now(pid, wipe);
    }

    /// Handles a failed write of the state. Neither the core nor a client learns what the job did.
    fn machine_fails(&mut self, pid: Pid, group: usize, mut output: Vec<Output>, is_written: bool) {
        output.retain(|output| {
            matches!(output, Output::AppliedWrite(_) | Output::Advance(_))
                || is_written && matches!(output, Output::Write(_))
        });
        self.machine_output(pid, group, output);
    }

    fn disk(&mut self, pid: Pid) -> Option<&mut crate::environment::disk::Disk> {
        let place = self.processes.get(&pid)?.place;
        Some(self.disks.entry(place).or_default())
    }

    pub fn machine_output(&mut self, pid: Pid, group: usize, output: Vec<Output>) {
        for output in output {
            match output {
                Output::Event(MachineEvent::SnapshotChunk { upload, chunk }) => {
                    self.send_chunk(pid, group, upload, chunk.plain);
                }
                Output::Event(event) => {
                    if let MachineEvent::SnapshotTaken { applied, .. } = event {
                        self.replica_mut(pid, group).lifecycle.taken.push(applied);
                    }
                    self.enqueue(pid, Input::Machine(number(group), event));
                }
                Output::AppliedWrite(took) if self.applied_in_original_history(pid, group, &took) => {
                    self.groups[group].history.record_applied(pid, took);
                    self.groups[group].timeline.record_applied(took.index, took.value);
                }
                Output::Advance(advance) => {
                    let expired = self.groups[group].timeline.advanced(pid, self.now, advance);
                    self.counts.add("lease expired", expired as u64);
                }
                Output::Upgraded { version, index } => self.version_reached(pid, group, version, index),
                Output::AppliedWrite(_) => {}
                Output::Write(state) => {
                    let flushes_itself = !self.mix.is_engine;
                    if let Some(disk) = self.disk(pid) {
                        disk.write(crate::environment::disk::Write::Machine(group, state));
                        if flushes_itself && disk.unflushed() > UNFLUSHED_MAX {
                            disk.flush_machines();
                        }
                    }
                }
                Output::Flush(index) => {
                    // Any other state machine has no job for it, and promises nothing.
                    if self.mix.is_engine {
                        self.disk(pid).into_iter().for_each(|disk| disk.flush_machines());
                    }
                    self.report_machine(pid, group, MachineEvent::Flushed(index));
                }
                // A restored state is written like any batch, so a crash soon afterwards leaves the old state.
                Output::Restored => {}
                Output::Answer(token, answer) => self.proposal_answered(pid, group, token, &answer),
                Output::Query(token) => self.query(pid, group, token),
            }
        }
    }

    /// Compresses a chunk if the core has asked for that, as the thread of a snapshot does.
    fn send_chunk(&mut self, pid: Pid, group: usize, upload: u64, plain: Bytes) {
        let is_wanted = self.processes.get(&pid).is_some_and(|it| it.replicas[group].compresses);
        let compressed = if is_wanted { compress(&plain, Some(COMPRESSION_BYTES_MIN)) } else { None };
        self.report_machine(pid, group, MachineEvent::SnapshotChunk { upload, chunk: Chunk { plain, compressed } });
    }

    fn proposal_answered(&mut self, pid: Pid, group: usize, token: Token, answer: &Answer) {
        let purpose = self.answered(group, pid, token);
        self.processes.entry(pid).and_modify(|process| process.backend.has_written = true);
        if self.answers_in_new_history(pid, group, token.0, false) {
            return;
        }
        let end = self.groups[group].mirror.end().index;
        match (purpose, answer) {
            (Purpose::Open { client }, Answer::Opened { session }) => {
                self.groups[group].clients.clients[client as usize] =
                    Client { session: Some(*session), next: 0, settled: 0, ..Client::default() };
            }
            (Purpose::Write { value }, Answer::Machine(bytes)) => {
                self.acknowledge(group, value, answered_index(bytes).expect("the machine answers with an index"), end);
            }
            (Purpose::InSession { client, value, request }, Answer::Machine(bytes)) => {
                let index = answered_index(bytes).expect("the machine answers with an index");
                if self.groups[group].history.writes[&value].acknowledged.is_some() {
                    self.counts.one("applied by a twin attempt once");
                }
                self.acknowledge(group, value, index, end);
                let client = &mut self.groups[group].clients.clients[client as usize];
                if client.session == Some(request.session) {
                    client.open.remove(&request.sequence);
                    client.settled = client.settled.max(request.lowest_open);
                }
            }
            // A late attempt of a request that another attempt has completed.
            (Purpose::InSession { value, .. }, Answer::Superseded { .. }) => {
                let write = &self.groups[group].history.writes[&value];
                assert!(write.acknowledged.is_some(), "value {value} was superseded while its client still wants it");
                self.counts.one("superseded");
            }
            (purpose, answer) => panic!("{pid:?} answered {purpose:?} with {answer:?}"),
        }
    }

    fn acknowledge(&mut self, group: usize, value: u64, index: u64, end: u64) {
        self.groups[group].history.acknowledged(value, index, end);
        self.groups[group].clients.acknowledged += 1;
        self.counts.one("acknowledged");
        if between(self.groups[group].history.writes[&value].key).is_some() {
            self.counts.one("transfer acknowledged");
        }
        self.note(("acknowledged", value, index), || format!("value {value} is acknowledged at {index}"));
    }

    fn query(&mut self, pid: Pid, group: usize, token: Token) {
        let purpose = self.answered(group, pid, token);
        if self.answers_in_new_history(pid, group, token.0, true) {
            return;
        }
        let applied = self.processes[&pid].replicas[group].machine.state_index();
        let (Purpose::Read { known, .. } | Purpose::Scan { known }) = purpose else {
            panic!("{token:?} was answered as a read: {purpose:?}");
        };
        // After a rollback, the state may have everything that the disk knew, and lack what the disk could not know.
        if applied < known.floor && self.follows_new_history(pid, group, applied + 1) {
            return;
        }
        let machine = &self.processes[&pid].replicas[group].machine;
        let Group { history, clients, .. } = &mut self.groups[group];
        clients.answered += 1;
        let key = match purpose {
            Purpose::Read { key, .. } => key,
            _ => {
                let (accounts, lists) = machine.scan();
                history.scan(pid, &known, applied, &lists, &accounts);
                self.counts.one("scan");
                self.note(("scan", applied), || format!("{pid:?} answers a scan at {applied}"));
                return;
            }
        };
        let list = machine.list(key);
        history.read(pid, &known, applied, key, &list);
        if let Some(transcript) = &mut self.transcript {
            transcript.read_answered(self.now, pid, token, applied, &list);
        }
        self.counts.one("read");
        self.note(("read", key, applied), || format!("{pid:?} answers a read of key {key} at {applied}"));
    }
}
