//! Decides which group the gateway serves, and which endpoints belong to it. It uses no clock and no I/O.
//!
//! An address can pass to a node of another cluster, so only a node's answer counts:
//!
//! - The gateway begins to serve once every endpoint has been polled, and no two that have answered disagree.
//! - From then on, an endpoint that names another UUID is refused.
//! - The gateway follows a restore once every endpoint has named the new UUID.
//!
//! A node of release 0.1.6 or earlier names no UUID. It belongs to the group if it serves under the same leader as an
//! admitted node, and that holds for as long as its status connection lasts. If no admitted node serves, it is presumed to
//! belong, unless its endpoint has named a UUID or another leader, or is new to a group whose UUID is known.

use std::fmt;

use bequest_recovery::epoch::epoch_of;

use super::report::{Claim, Status};

/// What an endpoint has said in one poll.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    /// Numbers the endpoint's status connections. Answers on the same one come from the same process.
    pub(super) connection: u64,
    pub(super) claim: Claim,
    pub(super) status: Option<Status>,
}

/// Whether clients may use an endpoint, as of its last poll.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It belongs to the group.
    Own,
    /// It does not answer, and the gateway knows of no group that it could be mistaken for.
    Unchecked,
    /// It does not answer, or cannot show its group yet.
    #[default]
    Unknown,
    Refused(Refusal),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The gateway has no group yet, and the endpoints disagree.
    Disputed,
    OtherUuid {
        served: String,
        found: String,
    },
    OtherLeader,
    /// It cannot be compared by its UUID, and no admitted node confirms it.
    Unconfirmed,
    Unreadable,
}

/// What the polls have shown. Endpoints are numbered by their position in `--endpoints`.
#[derive(Debug)]
pub(super) struct Identities {
    endpoints: Vec<Endpoint>,
    /// The number of polls so far.
    polls: u64,
    has_started: bool,
    /// `None` until an admitted node has named a UUID.
    group: Option<Group>,
}

#[derive(Debug)]
struct Group {
    uuid: String,
    epoch: u64,
}

#[derive(Clone, Debug, Default)]
struct Endpoint {
    /// The number of its last poll, or 0.
    polled_at: u64,
    /// Its answer to the last poll, or `None` if that poll failed.
    answer: Option<Answer>,
    /// Its last answer while it ran a group. That answer is its vote on which group to serve, and still counts if the
    /// endpoint falls silent.
    vote: Option<Answer>,
    /// The leader under which it last served.
    leader: Option<String>,
    /// How it was last admitted, if it ever was.
    trust: Option<Trust>,
    history: History,
    verdict: Verdict,
}

/// Why the process at the other end of a status connection counts as a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trust {
    /// It has named the group's UUID, or has served under the same leader as an admitted node.
    Confirmed { connection: u64 },
    /// No admitted node has confirmed it, and nothing has contradicted it.
    Presumed { connection: u64 },
}

/// What an endpoint has shown in earlier polls. With anything but `Blank`, it is admitted only on evidence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum History {
    #[default]
    Blank,
    NamedTheUuid,
    Foreign,
}

impl Identities {
    pub(super) fn new(endpoints: usize) -> Self {
        Self { endpoints: vec![Endpoint::default(); endpoints], polls: 0, has_started: false, group: None }
    }

    /// The UUID of the group that the gateway serves, if it is known.
    pub(super) fn uuid(&self) -> Option<&str> {
        self.group.as_ref().map(|group| group.uuid.as_str())
    }

    pub(super) fn verdict(&self, at: usize) -> &Verdict {
        &self.endpoints[at].verdict
    }

    pub(super) fn are_all_polled(&self) -> bool {
        self.endpoints.iter().all(|endpoint| endpoint.polled_at > 0)
    }

    /// Records a poll of endpoint `at`, and judges that endpoint. `answer` is `None` if the poll failed.
    pub(super) fn record(&mut self, at: usize, answer: Option<Answer>) {
        self.polls += 1;
        let endpoint = &mut self.endpoints[at];
        let previous_poll = std::mem::replace(&mut endpoint.polled_at, self.polls);
        if answer.as_ref().is_some_and(|answer| answer.claim != Claim::Pending) {
            endpoint.vote.clone_from(&answer);
        }
        endpoint.answer = answer;
        if let Some(leader) = endpoint.serving_leader() {
            endpoint.leader = Some(leader.to_owned());
        }
        self.endpoints[at].verdict = if !self.are_all_polled() {
            Verdict::Unknown
        } else if !self.has_started && self.is_disputed() {
            Verdict::Refused(Refusal::Disputed)
        } else {
            self.start();
            self.follow_common_change();
            self.judge(at, previous_poll)
        };
    }

    /// Whether two endpoints disagree about the group: by their UUIDs if both have named one, or else by their leaders.
    fn is_disputed(&self) -> bool {
        let disagree = |one: &Endpoint, other: &Endpoint| match (one.voted_uuid(), other.voted_uuid()) {
            (Some(one), Some(other)) => one != other,
            _ => one.leader.is_some() && other.leader.is_some() && one.leader != other.leader,
        };
        self.endpoints.iter().any(|one| self.endpoints.iter().any(|other| disagree(one, other)))
    }

    fn start(&mut self) {
        if !self.has_started {
            self.has_started = self.endpoints.iter().any(|endpoint| endpoint.vote.is_some());
            self.group = self.endpoints.iter().find_map(|endpoint| Group::of(endpoint.vote.as_ref()?));
        }
    }

    /// Follows a change that every endpoint has made: a restore, a downgrade, or a new demand for TLS or credentials.
    fn follow_common_change(&mut self) {
        let votes: Option<Vec<_>> = self.endpoints.iter().map(|endpoint| endpoint.vote.as_ref()).collect();
        let Some(votes) = votes else { return };
        if votes.iter().any(|vote| vote.claim != votes[0].claim) {
            return;
        }
        // Agreement needs several nodes. A single node does not count, even if it answers at every endpoint.
        let id = |vote: &Answer| vote.status.as_ref().map(|status| status.id);
        let are_several = votes.iter().skip(1).any(|vote| id(vote).is_none() || id(vote) != id(votes[0]));
        // A restore raises the epoch.
        let is_restored = |new: &Group| self.group.as_ref().is_some_and(|old| new.epoch > old.epoch);
        match Group::of(votes[0]) {
            Some(new) if self.uuid() != Some(&new.uuid) && (are_several || is_restored(&new)) => self.group = Some(new),
            None if are_several => {
                let are_hidden = votes[0].claim == Claim::Hidden;
                if are_hidden || self.endpoints.iter().all(|endpoint| endpoint.history == History::NamedTheUuid) {
                    for endpoint in &mut self.endpoints {
                        if endpoint.history == History::NamedTheUuid {
                            endpoint.history = History::Blank;
                        }
                    }
                }
            }
            _ => {}
        }
    }

    /// Judges endpoint `at` by its last answer. The first row that matches decides.
    ///
    /// | Answer | Condition | Verdict |
    /// |---|---|---|
    /// | None | Its history is blank, and the group's UUID is unknown. | `Unchecked` |
    /// | None, or `Pending` | | `Unknown` |
    /// | A UUID | It is the group's. | `Own` |
    /// | A UUID | The group has another, and no admitted node confirms the endpoint. | Refused: `OtherUuid` |
    /// | `Hidden` | It was confirmed on this connection, or its history is blank and [all may be hidden](Self::may_all_be_hidden). | `Own` |
    /// | `Hidden` | | Refused: `Unreadable` |
    /// | A UUID, or `Unpublished` | It [is confirmed](Self::is_confirmed), or was on this connection. | `Own`, and its UUID, if any, becomes the group's |
    /// | A UUID, or `Unpublished` | | See [`Self::judge_unconfirmed`] |
    fn judge(&mut self, at: usize, previous_poll: u64) -> Verdict {
        let is_blank = self.endpoints[at].history == History::Blank;
        let Some(answer) = self.endpoints[at].answer.clone() else {
            return if is_blank && self.group.is_none() { Verdict::Unchecked } else { Verdict::Unknown };
        };
        let is_confirmed = self.is_confirmed(at);
        let confirmed = Trust::Confirmed { connection: answer.connection };
        let was_confirmed = self.endpoints[at].trust == Some(confirmed);
        let may_be_hidden = was_confirmed || (is_blank && self.may_all_be_hidden(at));
        match (&answer.claim, &mut self.group) {
            (Claim::Pending, _) => Verdict::Unknown,
            (Claim::Uuid(found), Some(group)) if *found == group.uuid => {
                group.epoch = group.epoch.max(epoch(&answer));
                self.endpoints[at].history = History::NamedTheUuid;
                self.endpoints[at].trust = Some(confirmed);
                Verdict::Own
            }
            (Claim::Uuid(found), Some(group)) if !is_confirmed => {
                self.endpoints[at].history = History::Foreign;
                Verdict::Refused(Refusal::OtherUuid { served: group.uuid.clone(), found: found.clone() })
            }
            (Claim::Hidden, _) if may_be_hidden => Verdict::Own,
            (Claim::Hidden, _) => Verdict::Refused(Refusal::Unreadable),
            // An earlier confirmation on this connection still counts, because two members name different leaders
            // during a transfer, and while a deposed leader is cut off.
            _ if is_confirmed || was_confirmed => self.trust(at, &answer, confirmed),
            _ => self.judge_unconfirmed(at, &answer, previous_poll),
        }
    }

    /// Whether an admitted node serves under the same leader as endpoint `at`. If both have named a UUID, only the
    /// UUIDs count, so a common leader confirms nothing.
    fn is_confirmed(&self, at: usize) -> bool {
        let endpoint = &self.endpoints[at];
        let is_comparable = |peer: &&Endpoint| peer.voted_uuid().is_none() || endpoint.voted_uuid().is_none();
        let mut leaders = self.admitted_peers(at).filter(is_comparable).filter_map(Endpoint::serving_leader);
        leaders.any(|leader| endpoint.serving_leader() == Some(leader))
    }

    /// Whether an unreadable status is explained by the gateway's settings rather than by a foreign node.
    fn may_all_be_hidden(&self, at: usize) -> bool {
        if self.group.is_none() {
            return self.admitted_peers(at).all(|peer| peer.serving_leader().is_none());
        }
        self.endpoints.iter().all(Endpoint::voted_hidden)
    }

    /// Judges an endpoint that cannot be compared by its UUID, and that no admitted node confirms. The first row that
    /// matches decides.
    ///
    /// | Condition | If it serves | If it does not serve |
    /// |---|---|---|
    /// | It has been foreign before, or an admitted node contradicts it by serving under another leader. | Refused: `OtherLeader` | The same, if it has been foreign |
    /// | It was presumed to belong on this connection. | `Own` | `Own` |
    /// | It needs evidence: an admitted node serves or is hidden, or it is new to a group with a known UUID, or it has named that UUID before. | Refused: `Unconfirmed` | `Unknown` |
    /// | Otherwise | `Own`, and presumed to belong from now on | `Own` |
    fn judge_unconfirmed(&mut self, at: usize, answer: &Answer, previous_poll: u64) -> Verdict {
        let endpoint = &self.endpoints[at];
        let presumed = Trust::Presumed { connection: answer.connection };
        let was_presumed = endpoint.trust == Some(presumed);
        let contradicts = |peer: &Endpoint| {
            // A peer that has not been polled since this endpoint's previous poll may be a leader that has been
            // replaced.
            let is_recent = peer.polled_at > previous_poll;
            let outweighs_presumption = peer.voted_uuid().is_some();
            let both_serve = peer.serving_leader().is_some() && endpoint.serving_leader().is_some();
            is_recent && both_serve && (!was_presumed || outweighs_presumption)
        };
        if endpoint.history == History::Foreign || self.admitted_peers(at).any(contradicts) {
            self.endpoints[at].history = History::Foreign;
            return Verdict::Refused(Refusal::OtherLeader);
        }
        if was_presumed {
            return Verdict::Own;
        }
        let has_alternative = self.admitted_peers(at).any(|it| it.serving_leader().is_some() || it.voted_hidden());
        let is_newcomer = self.group.is_some() && endpoint.trust.is_none();
        let needs_evidence = has_alternative || is_newcomer || endpoint.history == History::NamedTheUuid;
        // A node that does not serve yet is judged again when it does.
        match (endpoint.serving_leader().is_some(), needs_evidence) {
            (true, true) => Verdict::Refused(Refusal::Unconfirmed),
            (true, false) => self.trust(at, answer, presumed),
            (false, true) => Verdict::Unknown,
            (false, false) => Verdict::Own,
        }
    }

    /// Admits endpoint `at`. If its answer names a UUID, that becomes the group's.
    fn trust(&mut self, at: usize, answer: &Answer, trust: Trust) -> Verdict {
        let endpoint = &mut self.endpoints[at];
        endpoint.trust = Some(trust);
        endpoint.history = History::Blank;
        if let Some(group) = Group::of(answer) {
            endpoint.history = History::NamedTheUuid;
            self.group = Some(group);
        }
        Verdict::Own
    }

    /// The other endpoints that answer and are admitted.
    fn admitted_peers(&self, at: usize) -> impl Iterator<Item = &Endpoint> {
        let others = self.endpoints.iter().enumerate().filter(move |(other, _)| *other != at);
        others.map(|(_, endpoint)| endpoint).filter(|endpoint| endpoint.verdict == Verdict::Own)
    }
}

impl Group {
    fn of(answer: &Answer) -> Option<Self> {
        Some(Self { uuid: answer.claim.uuid()?.to_owned(), epoch: epoch(answer) })
    }
}

fn epoch(answer: &Answer) -> u64 {
    answer.status.as_ref().map_or(0, |status| epoch_of(status.term))
}

impl Endpoint {
    fn status(&self) -> Option<&Status> {
        self.answer.as_ref()?.status.as_ref()
    }

    fn serving_leader(&self) -> Option<&str> {
        self.status().filter(|status| status.serves)?.leader.as_deref()
    }

    fn voted_uuid(&self) -> Option<&str> {
        self.vote.as_ref()?.claim.uuid()
    }

    fn voted_hidden(&self) -> bool {
        self.vote.as_ref().is_some_and(|vote| vote.claim == Claim::Hidden)
    }
}

impl Verdict {
    pub(super) fn admits(&self) -> bool {
        matches!(self, Self::Own | Self::Unchecked)
    }

    /// Whether another group is known to answer there.
    pub(super) fn is_foreign(&self) -> bool {
        matches!(self, Self::Refused(Refusal::OtherUuid { .. } | Refusal::OtherLeader))
    }
}

/// Gives the cause and the remedy.
impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        const REMEDY: &str = "check --endpoints, and restart the gateway";
        match self {
            Self::Disputed => {
                write!(formatter, "the endpoints belong to different groups, so none is served; {REMEDY}")
            }
            Self::OtherUuid { served, found } => write!(
                formatter,
                "it belongs to another group: served={served} found={found}; after a restore, start the node of every \
                 endpoint; otherwise {REMEDY}"
            ),
            Self::OtherLeader => write!(formatter, "it has served under another leader than the group's; {REMEDY}"),
            Self::Unconfirmed => write!(
                formatter,
                "it or the group has no known UUID, and no other node confirms that it is a member; if that lasts, \
                 {REMEDY}"
            ),
            Self::Unreadable => write!(
                formatter,
                "its /status is unreadable, so its group is unknown; check --cacert and the credentials, {REMEDY}"
            ),
        }
    }
}

#[cfg(test)]
mod tests;
