//! Challenge and answer: is a silent leader dead, or only out of sight?
//!
//! A node that hears nothing from a leader writes a challenge below the leader's registration, naming the ballots it
//! doubts. The *cores* of those groups answer, through ZooKeeper, and so a cut between the two nodes moves nothing,
//! while a dead machine stays silent and is replaced. Nothing here is needed for safety: taking a ballot always is safe.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_recovery::keeper::{Op, Outcome, Reason, Reply, Request, Urgency};
use bequest_recovery::path;
use bequest_recovery::record::{self, Answer, Challenge, Doubt, Testimony, Uuid, FORMAT};
use bytes::Bytes;

use crate::replica::context::{hint, ChallengeCall as Call, Context, Owner};
use crate::replica::event::{GroupNumber, NodeId, Now};
use crate::replica::liveness::{Suspect, Verdict};

/// A last look that takes longer than this part of the patience says that ZooKeeper stood still, and not whether its answer
/// would have come.
const SLOW: u32 = 8;
/// Whoever is asked gets so many times as long as a request took, as an answer takes a few; but no more than as many times
/// the patience, or a leader that died would be replaced late.
const MORE: u32 = 4;

/// How many times as long as its least patient group a challenge waits at most.
const PATIENCE_RATIO: u32 = 8;

/// A challenge to this node, to be answered by its cores.
#[derive(Clone, Debug)]
pub(super) struct Question {
    challenger: NodeId,
    pub(super) nonce: u64,
    pub(super) incarnation: u64,
    pub(super) doubts: Vec<Doubt>,
}

#[derive(Debug, Default)]
struct Doubted {
    /// Groups doubted now, with the ballot version and the time an answer may take.
    groups: BTreeMap<GroupNumber, Suspect>,
    /// The holder's incarnation, as the ballot names it.
    incarnation: u64,
    /// The challenge under way.
    asked: Option<Asked>,
    /// When the last one was over, and when the next may follow.
    settled: Now,
    repeat_at: Now,
}

#[derive(Debug)]
struct Asked {
    began: Now,
    nonce: u64,
    record: Bytes,
    groups: BTreeMap<GroupNumber, Suspect>,
    patience: Duration,
    /// Until when an answer may come. Not known before ZooKeeper acknowledged the challenge.
    due: Option<Now>,
    /// That is over, and since then one last look at the answer is under way, which decides.
    last_look: Option<Now>,
    /// How long such looks took at most.
    longest_look: Duration,
}

impl Asked {
    /// How long an answer may take where a request took so long.
    fn time_after(&self, took: Duration) -> Duration {
        took.min(self.patience) * MORE
    }
}

/// How long to wait for an answer about several groups: as long as the most patient of them would, but not many times as long as the least. A
/// group whose leadership moved by mistake is patient for long, and the others must not be replaced as late as that.
fn together(patiences: impl Iterator<Item = Duration>) -> Duration {
    let (least, most) =
        patiences.fold((Duration::MAX, Duration::ZERO), |(least, most), one| (least.min(one), most.max(one)));
    most.min(least.saturating_mul(PATIENCE_RATIO))
}

/// Both sides of all challenges of this node.
#[derive(Debug, Default)]
pub(super) struct Challenges {
    doubted: BTreeMap<NodeId, Doubted>,
    answered: BTreeMap<NodeId, u64>,
    answers: BTreeMap<NodeId, Bytes>,
    polled: Now,
}

impl Challenges {
    fn call(cx: &mut Context<'_>, call: Call, request: Request) {
        cx.call(Owner::Challenge(call), Urgency::Urgent, request);
    }

    /// The group's leader on `peer` is silent under this ballot version. The next tick asks about it, and all others.
    pub(super) fn doubt(&mut self, peer: NodeId, group: GroupNumber, suspect: Suspect) {
        let doubted = self.doubted.entry(peer).or_default();
        doubted.groups.insert(group, suspect);
        doubted.incarnation = doubted.incarnation.max(suspect.incarnation);
        // The last challenge may have been about a more patient group.
        doubted.repeat_at = doubted.repeat_at.min(doubted.settled + suspect.timeout);
    }

    /// The group no longer doubts anybody on `peer`.
    pub(super) fn trust(&mut self, peer: NodeId, group: GroupNumber) {
        if let Some(doubted) = self.doubted.get_mut(&peer) {
            doubted.groups.remove(&group);
        }
    }

    /// Deletes a former peer's challenge and its answer, which every poll would read. They are only hints.
    pub(super) fn forget_peer(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        self.doubted.remove(&peer);
        self.answered.remove(&peer);
        if self.answers.remove(&peer).is_some() {
            let paths = [path::challenge, path::answer].map(|path| path(cx.config.node.0, peer.0));
            Self::call(cx, Call::Cleanup, Request::Multi(paths.map(|path| Op::Delete { path, version: None }).into()));
        }
    }

    fn ask(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        let Some(doubted) = self.doubted.get_mut(&peer) else { return };
        let nonce = cx.random.next();
        let patience = together(doubted.groups.values().map(|suspect| suspect.timeout));
        let groups = doubted.groups.clone();
        let record = record::seal(&Challenge {
            format: FORMAT,
            uuid: Uuid([0; 16]).to_bytes(),
            nonce,
            incarnation: doubted.incarnation,
            doubts: groups
                .values()
                .map(|suspect| Doubt { group: suspect.group.to_bytes(), version: suspect.version })
                .collect(),
        });
        let longest_look = Duration::ZERO;
        let began = cx.now;
        doubted.asked =
            Some(Asked { began, nonce, record, groups, patience, due: None, last_look: None, longest_look });
        self.write(cx, peer, true);
        let answer = path::answer(peer.0, cx.config.node.0);
        Self::call(cx, Call::Watch(peer), Request::Exists { path: answer, watch: true });
    }

    fn write(&self, cx: &mut Context<'_>, peer: NodeId, replace: bool) {
        let Some(asked) = self.doubted.get(&peer).and_then(|doubted| doubted.asked.as_ref()) else { return };
        let request = hint::put(path::challenge(peer.0, cx.config.node.0), asked.record.clone(), replace);
        Self::call(cx, Call::Write { peer, nonce: asked.nonce, replace }, request);
    }

    /// A session is there, or back: look for challenges, and forget what was under way.
    pub(super) fn connected(&mut self, cx: &mut Context<'_>) {
        for doubted in self.doubted.values_mut() {
            doubted.asked = None;
        }
        self.list(cx);
    }

    fn list(&mut self, cx: &mut Context<'_>) {
        self.polled = cx.now;
        let path = path::challenges(cx.config.node.0);
        cx.call(Owner::Challenge(Call::List), Urgency::Normal, Request::Children { path, watch: true });
    }

    pub(super) fn changed(&mut self, cx: &mut Context<'_>, changed: &str) {
        let own = cx.config.node.0;
        if changed == path::challenges(own) {
            self.list(cx);
        }
        let Some((parent, name)) = changed.rsplit_once('/') else { return };
        let Some(number) = path::number(name, 20) else { return };
        if parent == path::challenges(own) {
            self.look(cx, NodeId(number));
        } else if number == own {
            let peers: Vec<_> = self.doubted.keys().copied().collect();
            for peer in peers.into_iter().filter(|peer| changed == path::answer(peer.0, own)) {
                self.read(cx, peer);
            }
        }
    }

    fn look(&self, cx: &mut Context<'_>, challenger: NodeId) {
        let path = path::challenge(cx.config.node.0, challenger.0);
        Self::call(cx, Call::Question(challenger), Request::Get { path, watch: true });
    }

    fn read(&self, cx: &mut Context<'_>, peer: NodeId) {
        let path = path::answer(peer.0, cx.config.node.0);
        Self::call(cx, Call::Read(peer), Request::Get { path, watch: true });
    }

    /// Lets time pass; returns the doubts that got no answer.
    pub(super) fn tick(&mut self, cx: &mut Context<'_>) {
        if !cx.facts.usable() {
            return;
        }
        if cx.now.since(self.polled) >= cx.config.poll {
            self.list(cx);
        }
        let due: Vec<_> = self
            .doubted
            .iter()
            .filter(|(_, doubted)| doubted.asked.is_none() && !doubted.groups.is_empty() && cx.now >= doubted.repeat_at)
            .map(|(peer, _)| *peer)
            .collect();
        for peer in due {
            self.ask(cx, peer);
        }
        let mut late = Vec::new();
        for (peer, doubted) in &mut self.doubted {
            if let Some(asked) = &mut doubted.asked {
                if asked.last_look.is_none() && asked.due.is_some_and(|due| cx.now >= due) {
                    asked.last_look = Some(cx.now);
                    late.push((*peer, asked.nonce));
                }
            }
        }
        for (peer, nonce) in late {
            // A watch may have been missed; silence is only believed after a look. An answer may also wait for ZooKeeper's disk:
            // then this look waits for that too, behind it.
            if let Some(own) = cx.facts.registered {
                let check = Op::Check { path: path::node(cx.config.node.0), version: own.version };
                Self::call(cx, Call::Probe, Request::Multi(vec![check]));
            }
            let path = path::answer(peer.0, cx.config.node.0);
            Self::call(cx, Call::LastLook { peer, nonce }, Request::Get { path, watch: true });
        }
    }

    pub(super) fn wake_at(&self, poll: Duration) -> Option<Now> {
        let asked = self.doubted.values().filter_map(|doubted| match &doubted.asked {
            Some(asked) if asked.last_look.is_none() => asked.due,
            Some(_) => None,
            None => (!doubted.groups.is_empty()).then_some(doubted.repeat_at),
        });
        asked.chain([self.polled + poll]).min()
    }

    /// Takes an outcome; returns what was learned: verdicts on doubts, or a question for the cores.
    pub(super) fn outcome(
        &mut self,
        cx: &mut Context<'_>,
        call: Call,
        outcome: Outcome,
    ) -> (Vec<(GroupNumber, i32, Verdict)>, Option<Question>) {
        match (call, outcome) {
            (Call::Write { peer, nonce, .. }, Outcome::Ok(_)) => {
                if let Some(asked) = self.asked(peer).filter(|asked| asked.nonce == nonce) {
                    // ZooKeeper may have stood still until now. Then the holder has as much to catch up with as this took.
                    let took = cx.now.since(asked.began);
                    // The last look takes as long as this write did, which is no stall on a distant ensemble.
                    asked.longest_look = took.min(asked.patience / 2);
                    asked.due = Some(cx.now + asked.patience.max(asked.time_after(took) - asked.longest_look));
                }
            }
            (Call::Write { peer, nonce, replace }, Outcome::Refused(refusal)) => {
                let again = matches!(refusal.reason, Reason::NoNode | Reason::NodeExists) && refusal.op == 0;
                match self.asked(peer).filter(|asked| asked.nonce == nonce) {
                    Some(asked) if again && (replace || refusal.reason == Reason::NodeExists) => {
                        asked.began = cx.now;
                        self.write(cx, peer, !replace);
                    }
                    // The peer never registered, or access is denied: there is nobody to answer.
                    Some(asked) => asked.due = Some(cx.now + asked.patience),
                    None => {}
                }
            }
            (Call::Write { peer, nonce, .. }, Outcome::Unknown(_))
                if self.asked(peer).is_some_and(|asked| asked.nonce == nonce) =>
            {
                self.settle(cx, peer);
            }
            (Call::Read(peer), Outcome::Ok(Reply::Data(data))) => {
                return (self.answer_read(cx, peer, data, false), None)
            }
            (Call::LastLook { peer, nonce }, outcome) if self.asked(peer).is_some_and(|asked| asked.nonce == nonce) => {
                if let Outcome::Ok(Reply::Data(data)) = outcome {
                    return (self.answer_read(cx, peer, data, true), None);
                }
                // Not even a look was possible: no verdict, ask again.
                self.settle(cx, peer);
            }
            (Call::List, Outcome::Ok(Reply::Children(Some(names)))) => {
                for challenger in names.iter().filter_map(|name| path::number(name, 20)) {
                    self.look(cx, NodeId(challenger));
                }
            }
            (Call::Question(challenger), Outcome::Ok(Reply::Data(Some((bytes, _))))) => {
                return (Vec::new(), self.question(challenger, &bytes));
            }
            (Call::Answer { peer, replace }, Outcome::Refused(refusal)) if refusal.op == 0 => {
                // Where nothing can be created, as what lies above is gone, there is no other way.
                if matches!((replace, refusal.reason), (true, Reason::NoNode) | (false, Reason::NodeExists)) {
                    self.put_answer(cx, peer, !replace);
                }
            }
            (Call::Answer { peer, .. }, Outcome::Unknown(_)) => {
                // Answered again when it is looked at again.
                self.answered.remove(&peer);
            }
            _ => {}
        }
        (Vec::new(), None)
    }

    fn asked(&mut self, peer: NodeId) -> Option<&mut Asked> {
        self.doubted.get_mut(&peer)?.asked.as_mut()
    }

    /// Ends the challenge under way; the next one may follow after a while.
    fn settle(&mut self, cx: &Context<'_>, peer: NodeId) {
        if let Some(doubted) = self.doubted.get_mut(&peer) {
            let asked = doubted.asked.take();
            // Groups that were told of more lately are doubted a little later, and were not asked about.
            let is_missing = |group| asked.as_ref().is_some_and(|asked| !asked.groups.contains_key(group));
            let pause = match &asked {
                _ if doubted.groups.keys().any(is_missing) => Duration::ZERO,
                Some(asked) => asked.patience,
                None => cx.config.election_timeout,
            };
            (doubted.settled, doubted.repeat_at) = (cx.now, cx.now + pause);
        }
    }

    fn answer_read(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        data: Option<(Bytes, bequest_recovery::keeper::Stat)>,
        last_look: bool,
    ) -> Vec<(GroupNumber, i32, Verdict)> {
        let Some(asked) = self.asked(peer) else { return Vec::new() };
        let answer = data
            .and_then(|(bytes, _)| record::open::<Answer>(&bytes, None).ok())
            .filter(|answer| answer.nonce == asked.nonce);
        // Of several testimonies on one ballot the first counts.
        let stands: Option<BTreeMap<_, _>> = answer.as_ref().map(|answer| {
            let testimonies = answer.testimonies.iter().rev();
            testimonies.map(|said| ((&said.group[..], said.version), Verdict::from(said))).collect()
        });
        let verdict = |suspect: &Suspect| match &stands {
            None => Verdict::Silent,
            Some(stands) => stands.get(&(&suspect.group.0[..], suspect.version)).copied().unwrap_or(Verdict::No),
        };
        if answer.is_none() {
            let Some(took) = asked.last_look.filter(|_| last_look).map(|looked| cx.now.since(looked)) else {
                return Vec::new();
            };
            // If ZooKeeper is always so slow, another look takes no longer, and counts.
            if took > asked.patience / SLOW && took > asked.longest_look * 2 {
                (asked.longest_look, asked.last_look) = (took, None);
                asked.due = Some(cx.now + asked.time_after(took));
                return Vec::new();
            }
        }
        let verdicts =
            asked.groups.iter().map(|(group, suspect)| (*group, suspect.version, verdict(suspect))).collect();
        self.settle(cx, peer);
        verdicts
    }

    fn question(&mut self, challenger: NodeId, bytes: &Bytes) -> Option<Question> {
        let challenge: Challenge = record::open(bytes, None).ok()?;
        if self.answered.get(&challenger) == Some(&challenge.nonce) {
            return None;
        }
        self.answered.insert(challenger, challenge.nonce);
        let Challenge { nonce, incarnation, doubts, .. } = challenge;
        Some(Question { challenger, nonce, incarnation, doubts })
    }

    /// Writes the cores' answer.
    pub(super) fn answer(&mut self, cx: &mut Context<'_>, question: &Question, testimonies: Vec<Testimony>) {
        let record = record::seal(&Answer {
            format: FORMAT,
            uuid: Uuid([0; 16]).to_bytes(),
            nonce: question.nonce,
            testimonies,
        });
        self.answers.insert(question.challenger, record);
        self.put_answer(cx, question.challenger, true);
    }

    fn put_answer(&self, cx: &mut Context<'_>, peer: NodeId, replace: bool) {
        let Some(record) = self.answers.get(&peer) else { return };
        let request = hint::put(path::answer(cx.config.node.0, peer.0), record.clone(), replace);
        Self::call(cx, Call::Answer { peer, replace }, request);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_about_a_patient_group_has_no_others_asked_about_late() {
        let at = |millis| Now(Duration::from_millis(millis));
        let peer = NodeId(1);
        let suspect = |timeout| Suspect { group: Uuid([1; 16]), version: 7, incarnation: 1, timeout };
        let mut challenges = Challenges { polled: at(5_000), ..Challenges::default() };
        challenges.doubt(peer, GroupNumber(1), suspect(Duration::from_secs(30)));
        let doubted = challenges.doubted.get_mut(&peer).expect("is doubted");
        (doubted.settled, doubted.repeat_at) = (at(1_000), at(31_000));
        challenges.trust(peer, GroupNumber(1));
        assert_eq!(challenges.wake_at(Duration::from_secs(60)), Some(at(65_000)));
        challenges.doubt(peer, GroupNumber(2), suspect(Duration::from_millis(150)));
        assert_eq!(challenges.wake_at(Duration::from_secs(60)), Some(at(1_150)));
    }

    #[test]
    fn one_patient_group_has_no_others_replaced_late() {
        let wait = |millis: &[u64]| together(millis.iter().map(|millis| Duration::from_millis(*millis))).as_millis();
        assert_eq!(wait(&[30_000]), 30_000);
        assert_eq!(wait(&[150, 300, 150]), 300);
        assert_eq!(wait(&[150, 30_000, 150]), 1_200);
    }
}
