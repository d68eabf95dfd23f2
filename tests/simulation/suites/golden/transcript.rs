//! The transcript of a run, in the protocol's terms. Each step of a core is one line: its inputs, an arrow, and its
//! effects in order.
//!
//! The transcript omits heartbeats, polls that find nothing new, and unimportant inputs. It also omits the peer reports,
//! the digests and the notes, which have their own suites. It omits no other change to ZooKeeper, a disk or a state
//! machine, and no reply to a client. A transaction whose response never reaches its sender gets a line of its own.

use std::collections::BTreeMap;

use bequest::unstable::replica::status::{Mode, ReplicaRole, StatusUpdate};
use bequest::unstable::replica::{
    Answer, DiskEffect, DiskEvent, Effect, GroupEffect, GroupInput, Input, Join, KeeperEffect, LinkEvent,
    MachineEffect, MachineEvent, NodeEffect, PeerEffect, Persist, Token,
};
use bequest_recovery::keeper::{KeeperEvent, Op, Outcome, Reply, Request, RequestId};
use bequest_recovery::model::{Change, ZooModel};

use super::decode::{Decoder, Kind, is_about_notes, span};
use super::line::{EffectText, Importance, Line, push_once, render};
use super::peers;
use crate::environment::apply_thread::Output;
use crate::environment::clients::Purpose;
use crate::environment::machine::answered_index;
use crate::environment::world::{Pid, Place, World};
use crate::faults::mix::Micros;

#[derive(Debug)]
struct PendingRequest {
    words: String,
    kind: Kind,
    request: Request,
    at: (usize, usize),
}

/// The transcript so far.
#[derive(Debug, Default)]
pub struct Transcript {
    decoder: Decoder,
    lines: Vec<Line>,
    /// The time of the last line that is more than a read.
    pub last_at: Micros,
    now: Micros,
    current: Option<Pid>,
    /// Each process's name and nonce.
    names: BTreeMap<Pid, (String, u64)>,
    tokens: BTreeMap<Token, String>,
    reads: u64,
    asked: BTreeMap<(Pid, RequestId), PendingRequest>,
    /// The last result of each process's polls.
    seen: BTreeMap<(Pid, String), String>,
    roles: BTreeMap<Pid, (ReplicaRole, Mode)>,
    /// The transactions whose responses have not arrived, each with the index of its line.
    unanswered: Vec<(Pid, Vec<Op>, usize)>,
    followed: usize,
    generation: u64,
}

impl Transcript {
    /// Creates a transcript that omits ZooKeeper's earlier transactions.
    pub fn behind(zoo: &ZooModel) -> Self {
        Self { followed: zoo.log().len(), generation: zoo.generation(), ..Self::default() }
    }

    /// The current position, for [`Self::between`].
    pub fn mark(&self) -> usize {
        self.lines.len()
    }

    /// Formats the lines between two positions.
    pub fn between(&self, from: usize, to: usize) -> Vec<String> {
        render(&self.lines[from..to])
    }

    /// Registers a process that has started.
    pub fn process_started(&mut self, pid: Pid, place: Place, nonce: u64) {
        let name = format!("n{}{}", place.node, if place.host == 0 { "" } else { "'" });
        self.names.insert(pid, (name, nonce));
    }

    fn name(&self, pid: Pid) -> String {
        self.names.get(&pid).map(|(name, _)| name.clone()).unwrap_or_else(|| format!("{pid:?}"))
    }

    /// Names a client's request.
    pub fn asked(&mut self, token: Token, purpose: &Purpose) {
        let name = match purpose {
            Purpose::Write { value } => format!("v{value}"),
            Purpose::InSession { value, request, .. } => {
                format!("v{value} (session {}, request {})", request.session, request.sequence)
            }
            Purpose::Open { .. } => "a session".to_owned(),
            Purpose::Read { .. } | Purpose::Scan { .. } => {
                self.reads += 1;
                format!("read {}", self.reads)
            }
        };
        self.tokens.insert(token, name);
    }

    fn token(&self, token: Token) -> String {
        self.tokens.get(&token).cloned().unwrap_or_else(|| format!("{token:?}"))
    }

    fn line(&mut self, now: Micros, who: String, words: String) {
        self.last_at = now;
        self.lines.push(Line { who, causes: vec![(Importance::High, words)], ..Line::default() });
    }

    /// Begins the line for a step of a core, with its inputs.
    pub fn record_inputs(&mut self, now: Micros, pid: Pid, inputs: &[Input]) {
        self.now = now;
        self.current = Some(pid);
        let mut causes = Vec::new();
        for input in inputs {
            if let Some(cause) = self.cause(pid, input) {
                push_once(&mut causes, cause);
            }
        }
        self.lines.push(Line { who: self.name(pid), causes, ..Line::default() });
    }

    /// Adds the effects to the step that was begun last.
    pub fn record_effects(&mut self, effects: &[Effect]) {
        let Some(pid) = self.current.take() else { return };
        for effect in effects {
            let at = (self.lines.len() - 1, self.lines[self.lines.len() - 1].effect_texts.len());
            let effect_text = match effect {
                Effect::Keeper(KeeperEffect::Submit { request, .. }) if is_about_notes(request) => None,
                Effect::Keeper(KeeperEffect::Submit { id, request, .. }) => {
                    let (words, kind) = self.decoder.request(request);
                    let read = matches!(kind, Kind::Read | Kind::Poll);
                    let asked = PendingRequest { words: words.clone(), kind, request: request.clone(), at };
                    self.asked.insert((pid, *id), asked);
                    Some(EffectText { words, read, dropped: false })
                }
                other => self.effect(pid, other).map(|words| EffectText { words, read: false, dropped: false }),
            };
            if let (Some(effect_text), Some(line)) = (effect_text, self.lines.last_mut()) {
                // Equal consecutive messages to a peer are shown once. Other effects are never merged, because
                // repeating one changes the outcome.
                let is_message = matches!(effect, Effect::Peer(PeerEffect::Send { .. }));
                if !is_message || line.effect_texts.last().is_none_or(|last| last.words != effect_text.words) {
                    line.effect_texts.push(effect_text);
                }
            }
        }
        let line = self.lines.last();
        if line.is_some_and(|line| line.text().is_some() && !line.only_reads()) {
            self.last_at = self.now;
        }
    }

    fn cause(&mut self, pid: Pid, input: &Input) -> Option<(Importance, String)> {
        use Importance::{High, Low, Normal};
        Some(match input {
            Input::Tick => (Low, "tick".to_owned()),
            Input::Keeper(event) => return self.zookeeper_cause(pid, event),
            Input::Link(peer, LinkEvent::Up { incarnation }) => {
                (High, format!("link to {}.i{} up", peers::node(*peer), incarnation.0))
            }
            Input::Link(peer, LinkEvent::Down) => (High, format!("link to {} down", peers::node(*peer))),
            Input::Link(peer, LinkEvent::Refused) => (Normal, format!("{} refuses a connection", peers::node(*peer))),
            Input::Link(peer, LinkEvent::Message(bytes)) => {
                let (words, is_routine) = peers::message(bytes);
                (if is_routine { Low } else { Normal }, format!("{} says {words}", peers::node(*peer)))
            }
            Input::Probed { nonce } => {
                let own = self.names.get(&pid).map(|(_, own)| *own);
                let answer = match nonce {
                    None => "unanswered",
                    Some(_) if *nonce == own => "answered by itself",
                    Some(_) => "answered by another process",
                };
                (High, format!("probe {answer}"))
            }
            Input::Disk(_, DiskEvent::Persisted(_)) => (Normal, "written".to_owned()),
            Input::Disk(_, DiskEvent::Fetched(entries)) => {
                let index = |entry: Option<&bequest_recovery::entry::Entry>| entry.map_or(0, |entry| entry.index);
                (Normal, format!("log fetched {}", span(index(entries.first()), index(entries.last()))))
            }
            Input::Machine(_, event) => return machine_cause(event),
            Input::Join(join) => {
                let Join { local, applied, .. } = &**join;
                let log = local.as_ref().map_or("no log".to_owned(), |log| {
                    format!(
                        "log {}..{} commit {} known {}",
                        log.entries.base().index + 1,
                        log.entries.last().index,
                        log.commit,
                        log.known.position.index
                    )
                });
                (High, format!("joins with {log}, machine at {applied}"))
            }
            Input::Group(_, GroupInput::Propose { token, .. }) => (High, format!("propose {}", self.token(*token))),
            Input::Group(_, GroupInput::Read(token)) => (High, self.token(*token)),
            Input::Group(_, GroupInput::HandOver) => (High, "asked to hand over".to_owned()),
            Input::ShutDown => (High, "asked to shut down".to_owned()),
            Input::Group(_, GroupInput::Submit { token, .. }) => (High, format!("submit {}", self.token(*token))),
            Input::Group(_, GroupInput::Query { token, .. }) => (High, self.token(*token)),
            other => (High, format!("{other:?}")),
        })
    }

    fn zookeeper_cause(&mut self, pid: Pid, event: &KeeperEvent) -> Option<(Importance, String)> {
        use Importance::{High, Low, Normal};
        Some(match event {
            KeeperEvent::Connected { session, .. } => (High, format!("connected, session {}", session.0)),
            KeeperEvent::Disconnected { .. } => (High, "disconnected from zookeeper".to_owned()),
            KeeperEvent::Expired { .. } => (High, "session expired".to_owned()),
            KeeperEvent::Trouble(what) => (High, format!("zookeeper trouble: {what}")),
            KeeperEvent::Changed { path } => (Low, format!("{} changed", self.decoder.path(path))),
            KeeperEvent::Outcome { id, outcome, .. } => {
                let asked = self.asked.remove(&(pid, *id))?;
                let words = format!("{}: {}", asked.words, self.decoder.outcome(&asked.request, outcome));
                match (asked.kind, outcome) {
                    (Kind::Read | Kind::Poll, Outcome::Ok(reply)) => {
                        let fresh = asked.kind == Kind::Poll && self.record_poll(pid, &asked, reply);
                        let missing = matches!(reply, Reply::Data(None) | Reply::Stat(None) | Reply::Children(None));
                        let words = match (&asked.request, reply) {
                            _ if missing => format!("{} missing", asked.words),
                            (Request::Get { path, .. }, Reply::Data(Some((data, _)))) if fresh => {
                                format!("{} read", self.decoder.content(path, data))
                            }
                            _ => format!("{} read", asked.words),
                        };
                        (if missing || fresh { Normal } else { Low }, words)
                    }
                    (Kind::Check, Outcome::Ok(_)) => (Normal, words),
                    (Kind::Write, Outcome::Ok(_)) => {
                        self.answered(pid, &asked.request);
                        (High, words)
                    }
                    (Kind::Read | Kind::Poll, _) => (Normal, format!("read of {words}")),
                    (Kind::Write | Kind::Check, _) => (High, words),
                }
            }
        })
    }

    /// Hides a poll that has the same result as the previous one. Returns whether the result is new.
    fn record_poll(&mut self, pid: Pid, asked: &PendingRequest, reply: &Reply) -> bool {
        let seen = format!("{reply:?}");
        let before = self.seen.insert((pid, format!("{:?}", asked.request)), seen.clone());
        let fresh = before != Some(seen);
        self.lines[asked.at.0].effect_texts[asked.at.1].dropped = !fresh;
        fresh
    }

    /// Hides a transaction's own line, because its sender has received the response.
    fn answered(&mut self, pid: Pid, request: &Request) {
        let Request::Multi(ops) = request else { return };
        let place = self.unanswered.iter().position(|(asker, open, _)| *asker == pid && open == ops);
        if let Some(place) = place {
            let (_, _, line) = self.unanswered.remove(place);
            self.lines[line].dropped = true;
        }
    }

    fn effect(&mut self, pid: Pid, effect: &Effect) -> Option<String> {
        Some(match effect {
            Effect::Peer(PeerEffect::Dial { peer, incarnation, .. }) => {
                format!("dial {}.i{}", peers::node(*peer), incarnation.0)
            }
            Effect::Peer(PeerEffect::Probe { .. }) => "probe".to_owned(),
            Effect::Peer(PeerEffect::Send { peer, message }) => match peers::message(message) {
                (_, true) => return None,
                (words, false) => format!("tell {} {words}", peers::node(*peer)),
            },
            Effect::Disk(DiskEffect::Identity(_)) => "persist the cluster's uuid".to_owned(),
            Effect::Disk(DiskEffect::Persist(_, persist)) => {
                format!("persist #{} ({})", persist.number, persisted(persist))
            }
            Effect::Disk(DiskEffect::Fetch { low, high, .. }) => format!("fetch log {}", span(*low, high - 1)),
            Effect::Machine(_, MachineEffect::Apply(entries)) => {
                let index =
                    |apply: Option<&bequest::unstable::replica::Apply>| apply.map_or(0, |apply| apply.entry.index);
                format!("apply {}", span(index(entries.first()), index(entries.last())))
            }
            Effect::Machine(_, MachineEffect::Query(token)) => format!("query for {}", self.token(*token)),
            Effect::Machine(_, MachineEffect::SnapshotTake { upload, .. }) => format!("take snapshot #{upload}"),
            Effect::Machine(_, MachineEffect::SnapshotCredit { .. }) => return None,
            Effect::Machine(_, MachineEffect::SnapshotAbandon { upload, .. }) => format!("abandon snapshot #{upload}"),
            Effect::Machine(_, MachineEffect::RestoreBegin { restore, .. }) => format!("begin restore #{restore}"),
            Effect::Machine(_, MachineEffect::RestoreChunk { .. }) => "restore a chunk".to_owned(),
            Effect::Machine(_, MachineEffect::RestoreFinish { applied, .. }) => format!("finish restore at {applied}"),
            Effect::Machine(_, MachineEffect::RestoreAbandon { restore, .. }) => format!("abandon restore #{restore}"),
            Effect::Machine(_, MachineEffect::Leadership(leading)) => {
                format!("machine {}", if *leading { "leads" } else { "leads no more" })
            }
            Effect::Answer(token, Answer::ProposalFailed(error)) => format!("answer {}: {error}", self.token(*token)),
            Effect::Answer(token, Answer::ReadFailed(error)) => format!("answer {}: {error}", self.token(*token)),
            Effect::Group(_, GroupEffect::Status(update)) => return self.status(pid, update),
            // The status line shows the error's text as its reason.
            Effect::Group(_, GroupEffect::Stop(error)) => format!("STOP {}", variant(error)),
            Effect::Node(NodeEffect::Stop(error)) => format!("STOP NODE {}: {error}", variant(error)),
            Effect::Node(NodeEffect::Registered { incarnation, .. }) => {
                format!("is registered as incarnation {}", incarnation.0)
            }
            Effect::Node(NodeEffect::AwaitsPredecessor) => "awaits its predecessor".to_owned(),
            Effect::Node(NodeEffect::ShutDown) => "ends".to_owned(),
            // Requests to ZooKeeper have their own form, and the other phases are not shown.
            _ => return None,
        })
    }

    fn status(&mut self, pid: Pid, update: &StatusUpdate) -> Option<String> {
        let status = &update.status;
        let before = self.roles.insert(pid, (status.role, update.mode().clone()));
        let role = (before.as_ref().is_none_or(|(role, _)| *role != status.role)).then(|| {
            let reason = match &status.reason {
                reason if reason.is_empty() => String::new(),
                reason => format!(" ({})", self.decoder.text(reason)),
            };
            format!("is {:?} at term {}{reason}", status.role, status.term)
        });
        let mode = (before.is_none_or(|(_, mode)| mode != *update.mode())).then(|| format!("mode {:?}", update.mode()));
        match (role, mode) {
            (Some(role), Some(mode)) => Some(format!("{role}, {mode}")),
            (role, mode) => role.or(mode),
        }
    }

    /// Records that a write has reached the disk.
    pub fn wrote(&mut self, now: Micros, pid: Pid, number: u64) {
        self.line(now, self.name(pid), format!("disk has #{number}"));
    }

    /// Records a job of a state machine.
    pub fn record_job(&mut self, now: Micros, pid: Pid, applied: (u64, u64), output: &[Output]) {
        let mut words = Vec::new();
        if output.iter().any(|output| matches!(output, Output::Restored)) {
            words.push(format!("machine is restored at {}", applied.1));
        } else if applied.0 != applied.1 {
            words.push(format!("machine applied {}", span(applied.0 + 1, applied.1)));
        }
        for output in output {
            match output {
                Output::AppliedWrite(took) => words.push(format!("v{} at {}", took.value, took.index)),
                Output::Answer(token, bequest::unstable::apply::Answer::Machine(bytes)) => words.push(format!(
                    "answer {}: took effect at {}",
                    self.token(*token),
                    answered_index(bytes).unwrap_or_default()
                )),
                Output::Answer(token, answer) => words.push(format!("answer {}: {answer:?}", self.token(*token))),
                Output::Event(_) | Output::Query(_) | Output::Write(_) | Output::Restored | Output::Flush(_) => {}
                Output::Advance(_) | Output::Upgraded { .. } => {}
            }
        }
        if !words.is_empty() {
            self.line(now, self.name(pid), words.join(", "));
        }
    }

    /// Records the reply to a read.
    pub fn read_answered(&mut self, now: Micros, pid: Pid, token: Token, applied: u64, list: &[u64]) {
        let values: Vec<String> = list.iter().map(|value| format!("v{value}")).collect();
        let words = format!("answer {}: [{}] in the state at {applied}", self.token(token), values.join(" "));
        self.line(now, self.name(pid), words);
    }
}

fn machine_cause(event: &MachineEvent) -> Option<(Importance, String)> {
    use Importance::{High, Normal};
    Some(match event {
        MachineEvent::Version(_) | MachineEvent::Digests(_) => return None,
        MachineEvent::Flushed(index) => (Normal, format!("flushed {index}")),
        MachineEvent::Silent => (High, "machine silent".to_owned()),
        MachineEvent::Applied { index, .. } => (Normal, format!("applied {index}")),
        MachineEvent::SnapshotTaken { applied, .. } => (Normal, format!("snapshot taken at {applied}")),
        MachineEvent::SnapshotChunk { .. } => (Normal, "chunk".to_owned()),
        MachineEvent::SnapshotEnd { .. } => (Normal, "last chunk".to_owned()),
        MachineEvent::SnapshotFailed { message, .. } => (High, format!("snapshot failed: {message}")),
        MachineEvent::RestoreTook { .. } => (Normal, "chunk restored".to_owned()),
        MachineEvent::Restored { restore } => (Normal, format!("restored #{restore}")),
        MachineEvent::RestoreFailed { message, .. } => (High, format!("restore failed: {message}")),
        MachineEvent::Failed(message) => (High, format!("machine failed: {message}")),
        other => (High, format!("{other:?}")),
    })
}

fn persisted(persist: &Persist) -> String {
    let Persist { number: _, birth, reset, truncate_from, entries, hard_state, compact, known } = persist;
    let mut words = Vec::new();
    words.extend(birth.as_ref().map(|_| "who the group is".to_owned()));
    words.extend(reset.map(|base| format!("begin anew behind {}", base.index)));
    words.extend(truncate_from.map(|from| format!("drop from {from}")));
    if let (Some((first, _)), Some((last, _))) = (entries.first(), entries.last()) {
        words.push(format!("entries {}", span(first.index, last.index)));
    }
    words.extend(hard_state.map(|(term, commit)| format!("term {term} commit {commit}")));
    words.extend(compact.map(|base| format!("drop up to {}", base.index)));
    words.extend(known.map(|known| format!("known {} under term {}", known.position.index, known.term)));
    words.join(", ")
}

/// The name of an error's variant.
fn variant(error: &impl std::fmt::Debug) -> String {
    format!("{error:?}").chars().take_while(|letter| letter.is_alphanumeric()).collect()
}

impl World {
    /// Records the transactions that ZooKeeper has committed since the last call.
    pub fn transcribe_transactions(&mut self) {
        let Some(transcript) = &mut self.transcript else { return };
        if transcript.generation != self.zoo.generation() {
            (transcript.generation, transcript.followed) = (self.zoo.generation(), 0);
        }
        for transaction in &self.zoo.log()[transcript.followed.min(self.zoo.log().len())..] {
            let owner = self.ensemble.owners.get(&transaction.session).copied();
            let who = owner.map_or_else(|| "an operator".to_owned(), |pid| transcript.name(pid));
            match &transaction.change {
                Change::Multi(ops) => {
                    let request = Request::Multi(ops.clone());
                    let (words, kind) = transcript.decoder.request(&request);
                    if kind == Kind::Write && !is_about_notes(&request) {
                        transcript.line(self.now, "zk".to_owned(), format!("{who}'s {words} takes effect, unanswered"));
                        if let Some(pid) = owner {
                            transcript.unanswered.push((pid, ops.clone(), transcript.lines.len() - 1));
                        }
                    }
                }
                Change::Closed => transcript.line(self.now, "zk".to_owned(), format!("{who}'s session ends")),
                Change::Opened | Change::Refused(_) => {}
            }
        }
        transcript.followed = self.zoo.log().len();
    }
}
