//! Watches for challenges to this node, and writes the answers of its replicas.

use std::collections::BTreeMap;

use bequest_recovery::keeper::{Op, Outcome, Reason, Reply, Request, Urgency};
use bequest_recovery::path;
use bequest_recovery::record::{self, Answer, Challenge, FORMAT, ProbeAnswer, ProbeQuestion, Uuid};
use bytes::Bytes;

use super::{Call, send};
use crate::replica::context::{Context, Owner, hint};
use crate::replica::{NodeId, Now};

/// A challenge to this node, which its replicas must answer.
#[derive(Clone, Debug)]
pub(crate) struct Question {
    challenger: NodeId,
    nonce: u64,
    /// The incarnation of this node that the challenger suspects.
    pub(crate) incarnation: u64,
    /// The ballots that the challenger asks about.
    pub(crate) ballots: Vec<ProbeQuestion>,
}

#[derive(Debug, Default)]
pub(crate) struct Answering {
    /// The nonce of each peer's last challenge that has been answered.
    answered: BTreeMap<NodeId, u64>,
    /// The encoded answer to each peer's last challenge.
    answers: BTreeMap<NodeId, Bytes>,
    polled_at: Now,
}

impl Answering {
    /// Deletes a former peer's challenge and its answer, which every poll would read. They are only hints.
    pub(super) fn forget_peer(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        self.answered.remove(&peer);
        let has_answer = self.answers.remove(&peer).is_some();
        if has_answer {
            let paths = [path::challenge, path::answer].map(|path| path(cx.config.node.0, peer.0));
            send(cx, Call::Cleanup, Request::Multi(paths.map(|path| Op::Delete { path, version: None }).into()));
        }
    }

    pub(super) fn polled_at(&self) -> Now {
        self.polled_at
    }

    pub(super) fn tick(&mut self, cx: &mut Context<'_>) {
        if cx.now.since(self.polled_at) >= cx.config.poll {
            self.list(cx);
        }
    }

    pub(super) fn list(&mut self, cx: &mut Context<'_>) {
        self.polled_at = cx.now;
        let path = path::challenges(cx.config.node.0);
        cx.call(Owner::Challenge(Call::List), Urgency::Normal, Request::Children { path, watch: true });
    }

    pub(super) fn changed(&mut self, cx: &mut Context<'_>, changed: &str) {
        let challenges = path::challenges(cx.config.node.0);
        if changed == challenges {
            self.list(cx);
        } else if let Some((parent, name)) = changed.rsplit_once('/')
            && parent == challenges
        {
            read_challenge(cx, name);
        }
    }

    pub(super) fn listed(cx: &mut Context<'_>, outcome: Outcome) {
        if let Outcome::Ok(Reply::Children(Some(names))) = outcome {
            for name in &names {
                read_challenge(cx, name);
            }
        }
    }

    /// Returns the challenge that has been read, unless it has been answered before.
    pub(super) fn question(&mut self, challenger: NodeId, outcome: Outcome) -> Option<Question> {
        let Outcome::Ok(Reply::Data(Some((bytes, _)))) = outcome else { return None };
        let Challenge { nonce, incarnation, doubts, .. } = record::open(&bytes, None).ok()?;
        let is_new = self.answered.insert(challenger, nonce) != Some(nonce);
        is_new.then_some(Question { challenger, nonce, incarnation, ballots: doubts })
    }

    pub(crate) fn answer(&mut self, cx: &mut Context<'_>, question: &Question, answers: Vec<ProbeAnswer>) {
        let answer =
            Answer { format: FORMAT, uuid: Uuid([0; 16]).to_bytes(), nonce: question.nonce, testimonies: answers };
        self.answers.insert(question.challenger, record::seal(&answer));
        self.write(cx, question.challenger, true);
    }

    pub(super) fn write_ended(&mut self, cx: &mut Context<'_>, peer: NodeId, replace: bool, outcome: &Outcome) {
        match outcome {
            // Retry in the other form if `replace` was wrong. A creation that finds no parent is not repeated.
            Outcome::Refused(refusal) if refusal.op == 0 => {
                if matches!((replace, refusal.reason), (true, Reason::NoNode) | (false, Reason::NodeExists)) {
                    self.write(cx, peer, !replace);
                }
            }
            // The next poll answers again.
            Outcome::Unknown(_) => {
                self.answered.remove(&peer);
            }
            _ => {}
        }
    }

    fn write(&self, cx: &mut Context<'_>, peer: NodeId, replace: bool) {
        if let Some(record) = self.answers.get(&peer) {
            let request = hint::put(path::answer(cx.config.node.0, peer.0), record.clone(), replace);
            send(cx, Call::Answer { peer, replace }, request);
        }
    }
}

fn read_challenge(cx: &mut Context<'_>, name: &str) {
    if let Some(challenger) = path::number(name, 20) {
        let path = path::challenge(cx.config.node.0, challenger);
        send(cx, Call::Question(NodeId(challenger)), Request::Get { path, watch: true });
    }
}
