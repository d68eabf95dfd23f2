//! Challenges the peers whose groups are silent. One challenge covers all such groups of a peer.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_recovery::keeper::{Op, Outcome, Reason, Reply, Request, Stat};
use bequest_recovery::path;
use bequest_recovery::record::{self, Answer, Challenge, FORMAT, ProbeQuestion, Uuid};
use bytes::Bytes;

use super::wait::Wait;
use super::{Call, Judged, send};
use crate::replica::context::{Context, hint};
use crate::replica::liveness::{Suspect, Verdict};
use crate::replica::{GroupNumber, NodeId, Now};

/// A shared challenge waits at most this many times the shortest timeout of its groups.
const TIMEOUT_RATIO_MAX: u32 = 8;

#[derive(Debug, Default)]
struct Suspected {
    groups: BTreeMap<GroupNumber, Suspect>,
    /// The peer's incarnation, as the ballots name it.
    incarnation: u64,
    running: Option<Running>,
    /// When the last challenge ended, and when the next may start.
    ended_at: Now,
    repeat_at: Now,
}

#[derive(Debug)]
struct Running {
    nonce: u64,
    record: Bytes,
    groups: BTreeMap<GroupNumber, Suspect>,
    wait: Wait,
}

#[derive(Debug, Default)]
pub(crate) struct Asking {
    peers: BTreeMap<NodeId, Suspected>,
}

impl Asking {
    /// Records that the group's leader on `peer` is silent. The next tick challenges that peer.
    pub(crate) fn suspect(&mut self, peer: NodeId, group: GroupNumber, suspect: Suspect) {
        let suspected = self.peers.entry(peer).or_default();
        suspected.groups.insert(group, suspect);
        suspected.incarnation = suspected.incarnation.max(suspect.incarnation);
        // The last challenge may have been for a group with a longer timeout.
        suspected.repeat_at = suspected.repeat_at.min(suspected.ended_at + suspect.timeout);
    }

    /// The group no longer suspects a leader on `peer`.
    pub(crate) fn trust(&mut self, peer: NodeId, group: GroupNumber) {
        if let Some(suspected) = self.peers.get_mut(&peer) {
            suspected.groups.remove(&group);
        }
    }

    pub(super) fn forget_peer(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    pub(super) fn connected(&mut self) {
        for suspected in self.peers.values_mut() {
            suspected.running = None;
        }
    }

    pub(super) fn changed(&self, cx: &mut Context<'_>, changed: &str) {
        let own = cx.config.node.0;
        // Most changes concern groups, so this avoids building paths for them.
        if changed.rsplit_once('/').and_then(|(_, name)| path::number(name, 20)) != Some(own) {
            return;
        }
        for peer in self.peers.keys().filter(|peer| changed == path::answer(peer.0, own)) {
            send(cx, Call::Read(*peer), Request::Get { path: changed.to_owned(), watch: true });
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Context<'_>) {
        for (peer, suspected) in &mut self.peers {
            if suspected.running.is_none() && !suspected.groups.is_empty() && cx.now >= suspected.repeat_at {
                suspected.start(cx, *peer);
            }
        }
        for (peer, Suspected { running, .. }) in &mut self.peers {
            let Some(running) = running else { continue };
            // A watch can be lost, so only a read shows that there is no answer.
            if running.wait.start_look(cx.now) {
                if let Some(own) = cx.facts.registered {
                    let check = Op::Check { path: path::node(cx.config.node.0), version: own.version };
                    send(cx, Call::Probe, Request::Multi(vec![check]));
                }
                if cx.facts.link_awaited_until(cx.now, *peer).is_some() {
                    send(cx, Call::Live(*peer), Request::Exists { path: path::live(peer.0), watch: false });
                }
                let read = Request::Get { path: path::answer(peer.0, cx.config.node.0), watch: true };
                send(cx, Call::LastLook { peer: *peer, nonce: running.nonce }, read);
            }
        }
    }

    pub(super) fn wake_at(&self) -> Option<Now> {
        let due = |suspected: &Suspected| match &suspected.running {
            Some(running) => running.wait.due_at(),
            None => (!suspected.groups.is_empty()).then_some(suspected.repeat_at),
        };
        self.peers.values().filter_map(due).min()
    }

    pub(super) fn write_ended(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        nonce: u64,
        replace: bool,
        outcome: &Outcome,
    ) {
        let Some(suspected) = self.peers.get_mut(&peer) else { return };
        let Some(running) = suspected.running.as_mut().filter(|running| running.nonce == nonce) else { return };
        match outcome {
            Outcome::Ok(_) => running.wait.written(cx.now),
            Outcome::Refused(refusal) => match (refusal.op, refusal.reason, replace) {
                (0, Reason::NoNode, true) | (0, Reason::NodeExists, _) => {
                    running.wait.rewriting(cx.now);
                    running.write(cx, peer, !replace);
                }
                // The peer has never registered, or access is denied.
                _ => running.wait.refused(cx.now),
            },
            Outcome::Unknown(_) => suspected.end(cx),
        }
    }

    /// Handles the read that a watch has caused. Returns the verdicts, or none if the challenge is not answered yet.
    pub(super) fn read_ended(&mut self, cx: &Context<'_>, peer: NodeId, outcome: Outcome) -> Vec<Judged> {
        let (Some(suspected), Outcome::Ok(Reply::Data(data))) = (self.peers.get_mut(&peer), outcome) else {
            return Vec::new();
        };
        let answer = suspected.running.as_ref().and_then(|running| running.answer_in(data));
        let Some(answer) = answer else { return Vec::new() };
        suspected.judge(cx, Some(&answer))
    }

    /// Handles the read at the end of the wait. Returns the verdicts, or none if the wait goes on or the read has
    /// failed.
    pub(super) fn last_look_ended(
        &mut self,
        cx: &Context<'_>,
        peer: NodeId,
        nonce: u64,
        outcome: Outcome,
    ) -> Vec<Judged> {
        let Some(suspected) = self.peers.get_mut(&peer) else { return Vec::new() };
        let Some(running) = suspected.running.as_mut().filter(|running| running.nonce == nonce) else {
            return Vec::new();
        };
        let Outcome::Ok(Reply::Data(data)) = outcome else {
            suspected.end(cx);
            return Vec::new();
        };
        let answer = running.answer_in(data);
        if answer.is_none() {
            if !running.wait.is_over(cx.now) {
                return Vec::new();
            }
            if let Some(until) = cx.facts.link_awaited_until(cx.now, peer) {
                running.wait.extend(cx.now, until);
                return Vec::new();
            }
        }
        suspected.judge(cx, answer.as_ref())
    }
}

impl Suspected {
    fn start(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        let nonce = cx.random.next();
        let incarnation = self.incarnation;
        let groups = self.groups.clone();
        let asked = |suspect: &Suspect| ProbeQuestion { group: suspect.group.to_bytes(), version: suspect.version };
        let uuid = Uuid([0; 16]).to_bytes();
        let ballots = groups.values().map(asked).collect();
        let record = record::seal(&Challenge { format: FORMAT, uuid, nonce, incarnation, doubts: ballots });
        let timeout = shared_timeout(groups.values().map(|suspect| suspect.timeout));
        let wait = Wait::new(cx.now, timeout, cx.facts.was_silent_through_outage(cx.now, cx.config, peer));
        let running = Running { nonce, record, groups, wait };
        running.write(cx, peer, true);
        self.running = Some(running);
        send(cx, Call::Watch(peer), Request::Exists { path: path::answer(peer.0, cx.config.node.0), watch: true });
    }

    /// Ends the running challenge with a verdict for each of its groups.
    fn judge(&mut self, cx: &Context<'_>, answer: Option<&Answer>) -> Vec<Judged> {
        let mut answered = BTreeMap::new();
        if let Some(answer) = answer {
            for ballot in &answer.testimonies {
                // Of several answers on one ballot, the first counts.
                answered.entry((&ballot.group[..], ballot.version)).or_insert(Verdict::from(ballot));
            }
        }
        let unanswered = if answer.is_some() { Verdict::No } else { Verdict::Silent };
        let mut verdicts = Vec::new();
        if let Some(running) = &self.running {
            for (group, suspect) in &running.groups {
                let verdict = answered.get(&(&suspect.group.0[..], suspect.version)).copied();
                verdicts.push((*group, suspect.version, verdict.unwrap_or(unanswered)));
            }
        }
        self.end(cx);
        verdicts
    }

    fn end(&mut self, cx: &Context<'_>) {
        let Some(ended) = self.running.take() else { return };
        // A group that fell silent after the challenge began does not wait for the next one.
        let has_new_groups = self.groups.keys().any(|group| !ended.groups.contains_key(group));
        let pause = if has_new_groups { Duration::ZERO } else { ended.wait.timeout() };
        self.ended_at = cx.now;
        self.repeat_at = cx.now + pause;
    }
}

impl Running {
    fn write(&self, cx: &mut Context<'_>, peer: NodeId, replace: bool) {
        let request = hint::put(path::challenge(peer.0, cx.config.node.0), self.record.clone(), replace);
        send(cx, Call::Write { peer, nonce: self.nonce, replace }, request);
    }

    /// Decodes the answer znode. Returns `None` if it is missing, is corrupt, or answers another challenge.
    fn answer_in(&self, data: Option<(Bytes, Stat)>) -> Option<Answer> {
        let (bytes, _) = data?;
        record::open::<Answer>(&bytes, None).ok().filter(|answer| answer.nonce == self.nonce)
    }
}

/// The longest of the timeouts, within a limit. A group that has flapped has a long one, which must not delay the others.
fn shared_timeout(timeouts: impl Iterator<Item = Duration>) -> Duration {
    let (least, most) =
        timeouts.fold((Duration::MAX, Duration::ZERO), |(least, most), one| (least.min(one), most.max(one)));
    most.min(least.saturating_mul(TIMEOUT_RATIO_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_challenge_with_a_long_timeout_does_not_delay_the_next_groups() {
        let at = |millis| Now(Duration::from_millis(millis));
        let mut asking = Asking::default();
        let peer = NodeId(1);
        let suspect = |timeout| Suspect { group: Uuid([1; 16]), version: 7, incarnation: 1, timeout };
        asking.suspect(peer, GroupNumber(1), suspect(Duration::from_secs(30)));
        let suspected = asking.peers.get_mut(&peer).expect("it is suspected");
        suspected.ended_at = at(1_000);
        suspected.repeat_at = at(31_000);
        asking.trust(peer, GroupNumber(1));
        assert_eq!(asking.wake_at(), None);
        asking.suspect(peer, GroupNumber(2), suspect(Duration::from_millis(150)));
        assert_eq!(asking.wake_at(), Some(at(1_150)));
    }

    #[test]
    fn one_long_timeout_does_not_delay_the_failover_of_other_groups() {
        let wait = |millis: &[u64]| shared_timeout(millis.iter().copied().map(Duration::from_millis)).as_millis();
        assert_eq!(wait(&[30_000]), 30_000);
        assert_eq!(wait(&[150, 300, 150]), 300);
        assert_eq!(wait(&[150, 30_000, 150]), 1_200);
    }
}
