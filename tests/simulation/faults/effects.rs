//! Faults at chosen effects, for `suites/pairs.rs`. The effects of a run are numbered, and a fault gives one of them
//! another outcome.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::str::FromStr;

use bequest::unstable::replica::{DiskEffect, Effect, KeeperEffect, MachineEffect, NodeId, PeerEffect};
use bequest_recovery::keeper::{Op, Request, RequestId};
use bequest_recovery::model::SessionId;
use bytes::Bytes;

use crate::environment::world::{Pid, SimEvent, World};
use crate::faults::crash::Termination;
use crate::faults::hold::HoldPoint;
use crate::faults::mix::{MILLI, Micros};

// The delay of a late message, disk write or job. Two heartbeats overtake it, but it is too short to raise suspicion.
const LATE: Micros = 60 * MILLI;
// A late request stays in its socket until the client has reconnected and has looked for its outcome.
const REQUEST_LATE: Micros = 40 * MILLI;

/// The kind of an effect, which determines its possible faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A transaction that creates or sets something.
    Write,
    /// A transaction that only deletes.
    Deletion,
    /// A read, or a transaction that only checks.
    Look,
    /// A message to another node.
    Message,
    /// A write to the local disk.
    Disk,
    /// A request for a view of the state, for a snapshot.
    View,
    /// Any other job of the state machine.
    Job,
}

/// What a fault does to an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome {
    /// It has no effect: a request or message is dropped, or a power loss undoes a disk write that was reported as
    /// done.
    Lost,
    /// It takes effect, but its response is lost.
    Silent,
    /// It takes effect after a delay.
    Late,
    /// It fails with a definite error.
    Refused,
    /// Its process is killed before it.
    CrashBefore,
    /// Its process is killed right after it.
    CrashAfter,
    /// Like the two crashes, and the disk is deleted too.
    WipeBefore,
    WipeAfter,
}

/// A fault at one effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EffectFault {
    /// The number of the effect, counted from 1.
    pub effect: u64,
    pub outcome: Outcome,
}

/// A run's planned faults, and the effects that it has had.
#[derive(Debug, Default)]
pub struct EffectFaults {
    /// In ascending order of effect.
    pub planned: VecDeque<EffectFault>,
    /// The kinds of the effects so far, beginning with effect 1.
    pub kinds: Vec<Kind>,
    /// No further effects are numbered.
    pub over: bool,
    /// The faults that were injected.
    pub landed: Vec<(Kind, Outcome)>,
    /// The run is scripted, so late requests have a fixed delay.
    pub scripted: bool,
    /// The first request that a fault hit, and the effect number of its retry.
    first: Option<(Pid, Request)>,
    pub again: Option<u64>,
    requests: BTreeMap<(Pid, RequestId), (Outcome, Kind)>,
    writes: BTreeMap<(Pid, u64), Outcome>,
    // One element for each job in a state machine's queue.
    jobs: BTreeMap<Pid, VecDeque<Option<(Outcome, Kind)>>>,
}

/// What the caller must do with an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Proceed,
    /// Skip it. It is lost or delayed.
    Withheld,
    /// Skip it and all later ones. The process is dead.
    Dead,
}

/// The part of a fault that comes some time after its effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DelayedFault {
    /// Ends a hold.
    Release(HoldPoint),
    /// Sends a delayed message.
    Send(NodeId, Bytes),
    /// The power fails, and all unsynced writes are lost.
    PowerLoss,
}

impl Kind {
    pub const ALL: [Self; 7] =
        [Self::Write, Self::Deletion, Self::Look, Self::Message, Self::Disk, Self::View, Self::Job];

    /// Returns `None` for an effect that has no outcome of its own, such as a status report or an order to dial.
    fn of(effect: &Effect) -> Option<Self> {
        Some(match effect {
            Effect::Keeper(KeeperEffect::Submit { request: Request::Multi(ops), .. }) => {
                let writes = |op: &Op| matches!(op, Op::Create { .. } | Op::Set { .. });
                if ops.iter().any(writes) {
                    Self::Write
                } else if ops.iter().any(|op| matches!(op, Op::Delete { .. })) {
                    Self::Deletion
                } else {
                    Self::Look
                }
            }
            Effect::Keeper(KeeperEffect::Submit { .. }) => Self::Look,
            Effect::Peer(PeerEffect::Send { .. }) => Self::Message,
            Effect::Disk(DiskEffect::Persist(..)) => Self::Disk,
            Effect::Machine(_, MachineEffect::SnapshotTake { .. }) => Self::View,
            Effect::Machine(_, MachineEffect::Apply(_))
            | Effect::Machine(_, MachineEffect::Query(_))
            | Effect::Machine(_, MachineEffect::RestoreBegin { .. })
            | Effect::Machine(_, MachineEffect::RestoreChunk { .. })
            | Effect::Machine(_, MachineEffect::RestoreFinish { .. })
            | Effect::Machine(_, MachineEffect::RestoreAbandon { .. })
            | Effect::Machine(_, MachineEffect::Leadership(_)) => Self::Job,
            _ => return None,
        })
    }
}

impl Outcome {
    pub const ALL: [Self; 8] = [
        Self::Lost,
        Self::Silent,
        Self::Late,
        Self::Refused,
        Self::CrashBefore,
        Self::CrashAfter,
        Self::WipeBefore,
        Self::WipeAfter,
    ];

    /// Whether this outcome is possible for such an effect, and differs from its other outcomes.
    ///
    /// - A deletion or a read is never refused. Quotas limit only what is created or set, and a denial by an ACL stops
    ///   the group on purpose.
    /// - A read changes nothing. A lost response, a delay or a crash after it is equivalent to losing it or crashing
    ///   before it.
    /// - A message has no response that could be lost. Refusing it breaks its link. A crash after it is a crash before
    ///   the next effect.
    /// - The disk thread dies only with its process, so a lost response is a crash after the write. A refused write
    ///   stops the node, like a crash before the write.
    /// - The same holds for the apply thread, where only a view can fail.
    pub fn applies_to(self, kind: Kind) -> bool {
        use Outcome::*;
        match kind {
            Kind::Write => true,
            Kind::Deletion => self != Refused,
            Kind::Look => matches!(self, Lost | CrashBefore | WipeBefore),
            Kind::Message => matches!(self, Lost | Late | Refused | CrashBefore | WipeBefore),
            Kind::Disk => matches!(self, Lost | Late | CrashBefore | CrashAfter | WipeBefore | WipeAfter),
            Kind::View => matches!(self, Late | Refused | CrashBefore | CrashAfter | WipeBefore | WipeAfter),
            Kind::Job => matches!(self, Late | CrashBefore | CrashAfter | WipeBefore | WipeAfter),
        }
    }

    /// Whether the fault also deletes the disk.
    pub fn wipes(self) -> bool {
        matches!(self, Self::WipeBefore | Self::WipeAfter)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Write => "transaction that writes",
            Self::Deletion => "transaction that deletes",
            Self::Look => "read or check",
            Self::Message => "message",
            Self::Disk => "disk write",
            Self::View => "view of the state",
            Self::Job => "other machine job",
        })
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lost => "lost",
            Self::Silent => "silent",
            Self::Late => "late",
            Self::Refused => "refused",
            Self::CrashBefore => "crash-before",
            Self::CrashAfter => "crash-after",
            Self::WipeBefore => "wipe-before",
            Self::WipeAfter => "wipe-after",
        })
    }
}

impl fmt::Display for EffectFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.effect, self.outcome)
    }
}

impl FromStr for EffectFault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("no strike: {text:?}; one is like 17:late");
        let (effect, outcome) = text.split_once(':').ok_or_else(wrong)?;
        let effect = effect.parse().map_err(|_| wrong())?;
        let outcome = Outcome::ALL.into_iter().find(|one| one.to_string() == outcome).ok_or_else(wrong)?;
        Ok(Self { effect, outcome })
    }
}

impl EffectFaults {
    /// Detects the retry of the first request that a fault hit.
    fn watch(&mut self, pid: Pid, request: &Request, hit: Option<Outcome>) {
        match &self.first {
            None if hit.is_some() => self.first = Some((pid, request.clone())),
            Some(first) if self.again.is_none() && (first.0, &first.1) == (pid, request) && !self.over => {
                self.again = Some(self.kinds.len() as u64);
            }
            _ => {}
        }
    }
}

impl World {
    /// Numbers an effect before it is executed. Injects its fault now if possible, and otherwise saves the fault for
    /// later.
    pub fn number_effect(&mut self, pid: Pid, effect: &Effect) -> Verdict {
        let Some(kind) = Kind::of(effect) else { return Verdict::Proceed };
        let outcome = self.next_effect_fault(kind);
        if let Effect::Keeper(KeeperEffect::Submit { request, .. }) = effect {
            self.effect_faults.watch(pid, request, outcome);
        }
        if let Some(outcome @ (Outcome::CrashBefore | Outcome::WipeBefore)) = outcome {
            self.record_effect_fault(outcome, kind);
            self.kill_now(pid, outcome.wipes());
            return Verdict::Dead;
        }
        match effect {
            Effect::Keeper(KeeperEffect::Submit { id, .. }) => {
                outcome.and_then(|outcome| self.effect_faults.requests.insert((pid, *id), (outcome, kind)));
            }
            Effect::Disk(DiskEffect::Persist(_, persist)) => match outcome {
                Some(Outcome::Late) => self.slow_down(pid, HoldPoint::Disk, kind),
                Some(outcome) => {
                    self.effect_faults.writes.insert((pid, persist.number), outcome);
                }
                None => {}
            },
            Effect::Peer(PeerEffect::Send { peer, message }) => {
                let Some(outcome) = outcome else { return Verdict::Proceed };
                self.record_effect_fault(outcome, kind);
                if outcome == Outcome::Late {
                    self.after(LATE, SimEvent::DelayedFault(pid, DelayedFault::Send(*peer, message.clone())));
                } else if let (Outcome::Refused, Some(process)) = (outcome, self.processes.get(&pid)) {
                    self.unlink(process.place.node, peer.0);
                }
                return Verdict::Withheld;
            }
            _ if outcome == Some(Outcome::Late) => {
                self.slow_down(pid, HoldPoint::Machine, kind);
                self.effect_faults.jobs.entry(pid).or_default().push_back(None);
            }
            _ => {
                let hit = outcome.map(|outcome| (outcome, kind));
                self.effect_faults.jobs.entry(pid).or_default().push_back(hit);
            }
        }
        Verdict::Proceed
    }

    /// Records that a fault is injected.
    fn record_effect_fault(&mut self, outcome: Outcome, kind: Kind) {
        assert!(outcome.applies_to(kind), "{outcome} does not suit a {kind}");
        self.effect_faults.landed.push((kind, outcome));
        self.note(("strike", outcome), || format!("strike: {kind}: {outcome}"));
    }

    fn next_effect_fault(&mut self, kind: Kind) -> Option<Outcome> {
        let effect_faults = &mut self.effect_faults;
        if effect_faults.over {
            return None;
        }
        effect_faults.kinds.push(kind);
        let number = effect_faults.kinds.len() as u64;
        let fault = effect_faults.planned.front().copied().filter(|fault| fault.effect == number)?;
        effect_faults.planned.pop_front();
        Some(fault.outcome)
    }

    fn slow_down(&mut self, pid: Pid, part: HoldPoint, kind: Kind) {
        self.record_effect_fault(Outcome::Late, kind);
        self.hold(pid, part);
        self.after(LATE, SimEvent::DelayedFault(pid, DelayedFault::Release(part)));
    }

    /// Injects the fault, if any, of the oldest request in a connection. Returns `true` if the request must not be
    /// served normally.
    pub fn inject_into_request(&mut self, pid: Pid, session: SessionId) -> bool {
        let Some(id) = self.zoo.oldest(session) else { return false };
        let Some((outcome, kind)) = self.effect_faults.requests.remove(&(pid, id)) else { return false };
        self.record_effect_fault(outcome, kind);
        match outcome {
            Outcome::Lost => self.break_connection(pid, 0),
            Outcome::Silent => {
                self.zoo.serve(session);
                self.break_connection(pid, 0);
            }
            Outcome::Late => {
                let waiting = self.zoo.waiting(session);
                self.break_connection(pid, waiting);
            }
            Outcome::Refused => self.zoo.refuse(session),
            Outcome::CrashAfter | Outcome::WipeAfter => {
                self.zoo.serve(session);
                self.kill_now(pid, outcome.wipes());
            }
            Outcome::CrashBefore | Outcome::WipeBefore => unreachable!("decided when the request was made"),
        }
        self.deliver_responses();
        true
    }

    /// In a scripted run, how long requests stay in the socket of a broken connection.
    pub fn scripted_socket_delay(&self) -> Option<Micros> {
        self.effect_faults.scripted.then_some(REQUEST_LATE)
    }

    /// Injects the fault, if any, of a write that has reached the disk. Returns `true` if the process has died.
    pub fn inject_into_write(&mut self, pid: Pid, number: u64) -> bool {
        let Some(outcome) = self.effect_faults.writes.remove(&(pid, number)) else { return false };
        self.record_effect_fault(outcome, Kind::Disk);
        if outcome == Outcome::Lost {
            // The power fails after the core has learned of the write.
            self.after(MILLI, SimEvent::DelayedFault(pid, DelayedFault::PowerLoss));
            return false;
        }
        self.kill_now(pid, outcome.wipes());
        true
    }

    /// Returns the fault, if any, of the job that a state machine is about to run.
    pub fn inject_into_job(&mut self, pid: Pid) -> Option<Outcome> {
        let (outcome, kind) = self.effect_faults.jobs.get_mut(&pid)?.pop_front().flatten()?;
        self.record_effect_fault(outcome, kind);
        Some(outcome)
    }

    pub fn delayed_fault(&mut self, pid: Pid, delayed_fault: DelayedFault) {
        match delayed_fault {
            DelayedFault::Release(part) => {
                self.release(pid, part, None);
            }
            DelayedFault::Send(peer, bytes) => self.send(pid, peer, bytes),
            DelayedFault::PowerLoss => {
                let Some(place) = self.processes.get(&pid).map(|process| process.place) else { return };
                self.tear_next_writes(pid, Termination::Power);
                self.disks.entry(place).or_default().lose_power(0);
                self.kill(pid, Termination::Power);
            }
        }
    }
}
