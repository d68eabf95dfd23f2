//! Asks through ZooKeeper whether the registered process of this node still runs.
//!
//! The starting process challenges it as a peer would, with no question. It repeats that until an answer arrives or
//! the `live` znode is gone. One request is in flight at a time.

use bequest_recovery::keeper::{Op, Outcome, Reason, Reply, Request, SessionNumber, Urgency};
use bequest_recovery::path::{self, OUTSIDER};
use bequest_recovery::record::{self, Answer, Challenge, FORMAT, Uuid};
use bytes::Bytes;

use crate::replica::context::{Context, Owner, RegistryCall, hint};
use crate::replica::{Effect, NodeEffect, Now};

/// A `live` znode that outlasts this many session timeouts without an answer is ignored. It is only a hint, and must
/// not keep a node from starting for good.
const SESSION_TIMEOUTS_MAX: u32 = 2;

/// What became of the registered process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Running,
    Gone,
    /// A request has failed, or the session has changed.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    FindingSession,
    Asking { replace: bool },
    Waiting(Now),
    ReadingAnswer,
    CleaningUp(Fate),
}

#[derive(Debug)]
pub(crate) struct Predecessor {
    step: Step,
    incarnation: u64,
    /// A session that has completed a transaction, so that its reads do not lag.
    session: SessionNumber,
    /// The nonce of the first challenge. Each further one has the next number.
    first_nonce: u64,
    /// The number of challenges that ZooKeeper has stored.
    asked: u32,
}

impl Predecessor {
    pub(crate) fn new(cx: &mut Context<'_>, incarnation: u64, session: SessionNumber) -> Self {
        let first_nonce = cx.random.next();
        let mut predecessor = Self { step: Step::FindingSession, incarnation, session, first_nonce, asked: 0 };
        predecessor.find_session(cx);
        predecessor
    }

    pub(crate) fn wake_at(&self) -> Option<Now> {
        let Step::Waiting(at) = self.step else { return None };
        Some(at)
    }

    pub(crate) fn tick(&mut self, cx: &mut Context<'_>) {
        if self.wake_at().is_some_and(|at| at <= cx.now) {
            let path = path::answer(cx.config.node.0, OUTSIDER);
            self.send(cx, Step::ReadingAnswer, Request::Get { path, watch: false });
        }
    }

    /// Takes the outcome of the last request. Returns `None` while the inquiry goes on.
    pub(crate) fn outcome(&mut self, cx: &mut Context<'_>, session: SessionNumber, outcome: Outcome) -> Option<Fate> {
        let node = cx.config.node.0;
        let is_overdue = cx.config.election_timeout * self.asked > cx.facts.session_timeout * SESSION_TIMEOUTS_MAX;
        match (self.step, outcome) {
            (Step::CleaningUp(fate), _) => return Some(fate),
            _ if session != self.session => return Some(Fate::Unknown),
            (Step::FindingSession, Outcome::Ok(Reply::Stat(Some(_)))) if !is_overdue => self.ask(cx, self.asked > 0),
            (Step::FindingSession, Outcome::Ok(_)) if self.asked == 0 => return Some(Fate::Gone),
            (Step::FindingSession, Outcome::Ok(_)) => {
                self.clean_up(cx, Fate::Gone, [path::challenge(node, OUTSIDER)]);
            }
            (Step::Asking { .. }, Outcome::Ok(_)) => {
                if self.asked == 0 {
                    cx.push(Effect::Node(NodeEffect::AwaitsPredecessor));
                }
                self.asked += 1;
                self.wait(cx);
            }
            (Step::Asking { replace }, Outcome::Refused(refusal)) => match (replace, refusal.reason) {
                (true, Reason::NoNode) | (false, Reason::NodeExists) => self.ask(cx, !replace),
                _ => self.wait(cx),
            },
            (Step::ReadingAnswer, Outcome::Ok(Reply::Data(Some((bytes, _))))) if self.is_answer(&bytes) => {
                self.clean_up(cx, Fate::Running, [path::challenge(node, OUTSIDER), path::answer(node, OUTSIDER)]);
            }
            (Step::ReadingAnswer, Outcome::Ok(_)) => self.find_session(cx),
            _ => return Some(Fate::Unknown),
        }
        None
    }

    fn find_session(&mut self, cx: &mut Context<'_>) {
        let path = path::live(cx.config.node.0);
        self.send(cx, Step::FindingSession, Request::Exists { path, watch: false });
    }

    /// Writes a new challenge each time, because another starting process may have replaced the last one.
    fn ask(&mut self, cx: &mut Context<'_>, replace: bool) {
        let nonce = self.first_nonce.wrapping_add(self.asked.into());
        let uuid = Uuid([0; 16]).to_bytes();
        let challenge = Challenge { format: FORMAT, uuid, nonce, incarnation: self.incarnation, doubts: Vec::new() };
        let request = hint::put(path::challenge(cx.config.node.0, OUTSIDER), record::seal(&challenge), replace);
        self.send(cx, Step::Asking { replace }, request);
    }

    fn wait(&mut self, cx: &Context<'_>) {
        self.step = Step::Waiting(cx.now + cx.config.election_timeout);
    }

    /// Whether this is the answer to any of this inquiry's challenges.
    fn is_answer(&self, bytes: &Bytes) -> bool {
        let answer = record::open::<Answer>(bytes, None);
        answer.is_ok_and(|answer| answer.nonce.wrapping_sub(self.first_nonce) < u64::from(self.asked))
    }

    /// Deletes the inquiry's znodes, because the node would read its challenge at every poll. A failure does no harm.
    fn clean_up<const N: usize>(&mut self, cx: &mut Context<'_>, fate: Fate, paths: [String; N]) {
        let ops = paths.map(|path| Op::Delete { path, version: None });
        self.send(cx, Step::CleaningUp(fate), Request::Multi(ops.into()));
    }

    fn send(&mut self, cx: &mut Context<'_>, step: Step, request: Request) {
        self.step = step;
        cx.call(Owner::Registry(RegistryCall::Predecessor), Urgency::Normal, request);
    }
}
