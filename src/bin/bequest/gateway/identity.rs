//! Decides which group the gateway serves, and which endpoints belong to it. It uses no clock and no I/O.
//!
//! An address can pass to a node of another cluster, so only a node's answer counts:
//!
//! - The gateway begins to serve once every endpoint has been polled, and no two that have answered disagree.
//! - From then on, an endpoint that names another UUID is refused.
//! - The gateway follows a restore once every endpoint has named the new UUID, but never back to a lower epoch.
//! - A gateway that remembers its group starts as if every endpoint had named it.

use std::fmt;

use bequest::admin::AdminError;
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
    /// The group is served from nodes with an unreadable status, so nothing can be compared with its UUID.
    Unconfirmed,
    Outdated {
        node: u64,
    },
    Unreadable,
}

/// What the polls have shown. Endpoints are numbered by their position in `--endpoints`.
#[derive(Debug)]
pub(super) struct Identities {
    endpoints: Vec<Endpoint>,
    has_started: bool,
    /// `None` until an admitted node has named a UUID.
    group: Option<Group>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) uuid: String,
    /// The highest that its nodes have shown.
    pub(super) epoch: u64,
}

#[derive(Clone, Debug, Default)]
struct Endpoint {
    is_polled: bool,
    /// Its last answer while it ran a group. That answer is its vote on which group to serve, and still counts if the
    /// endpoint falls silent.
    vote: Option<Answer>,
    /// The status connection on which it last named the group's UUID.
    confirmed_on: Option<u64>,
    history: History,
    verdict: Verdict,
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
        Self { endpoints: vec![Endpoint::default(); endpoints], has_started: false, group: None }
    }

    /// Continues with the group that the gateway served before its restart.
    pub(super) fn resume(endpoints: usize, group: Group) -> Self {
        let endpoint = Endpoint { history: History::NamedTheUuid, ..Endpoint::default() };
        Self { endpoints: vec![endpoint; endpoints], has_started: true, group: Some(group) }
    }

    pub(super) fn group(&self) -> Option<&Group> {
        self.group.as_ref()
    }

    /// The UUID of the group that the gateway serves, if it is known.
    pub(super) fn uuid(&self) -> Option<&str> {
        self.group.as_ref().map(|group| group.uuid.as_str())
    }

    pub(super) fn verdict(&self, at: usize) -> &Verdict {
        &self.endpoints[at].verdict
    }

    pub(super) fn are_all_polled(&self) -> bool {
        self.endpoints.iter().all(|endpoint| endpoint.is_polled)
    }

    /// Records a poll of endpoint `at`, and judges that endpoint. `answer` is `None` if the poll failed.
    pub(super) fn record(&mut self, at: usize, answer: Option<Answer>) {
        let endpoint = &mut self.endpoints[at];
        endpoint.is_polled = true;
        if answer.as_ref().is_some_and(|answer| matches!(answer.claim, Claim::Uuid(_) | Claim::Hidden)) {
            endpoint.vote.clone_from(&answer);
        }
        self.endpoints[at].verdict = if !self.are_all_polled() {
            Verdict::Unknown
        } else if !self.has_started && self.is_disputed() {
            Verdict::Refused(Refusal::Disputed)
        } else {
            self.start();
            self.follow_common_change();
            self.judge(at, answer.as_ref())
        };
    }

    /// Whether two endpoints have named different UUIDs.
    fn is_disputed(&self) -> bool {
        let mut uuids = self.endpoints.iter().filter_map(Endpoint::voted_uuid);
        uuids.next().is_some_and(|first| uuids.any(|other| other != first))
    }

    fn start(&mut self) {
        if !self.has_started {
            self.has_started = self.endpoints.iter().any(|endpoint| endpoint.vote.is_some());
            self.group = self.endpoints.iter().find_map(|endpoint| Group::of(endpoint.vote.as_ref()?));
        }
    }

    /// Follows a change that every endpoint has made: a restore, or a new demand for TLS or credentials.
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
        let may_follow = |new: &Group| match &self.group {
            Some(old) => new.uuid != old.uuid && (new.epoch > old.epoch || (new.epoch == old.epoch && are_several)),
            None => are_several,
        };
        match Group::of(votes[0]) {
            Some(new) if may_follow(&new) => self.group = Some(new),
            None if are_several => {
                for endpoint in &mut self.endpoints {
                    if endpoint.history == History::NamedTheUuid {
                        endpoint.history = History::Blank;
                    }
                }
            }
            _ => {}
        }
    }

    /// Judges endpoint `at` by its answer. The first row that matches decides.
    ///
    /// | Answer | Condition | Verdict |
    /// |---|---|---|
    /// | None | Its history is blank, and the group's UUID is unknown. | `Unchecked` |
    /// | None, or `Pending` | | `Unknown` |
    /// | `Outdated` | | Refused: `Outdated` |
    /// | `Hidden` | It has named the group's UUID on this connection, or the gateway's settings may hide every status. | `Own` |
    /// | `Hidden` | | Refused: `Unreadable` |
    /// | A UUID | It is the group's. | `Own` |
    /// | A UUID | The group has another. | Refused: `OtherUuid` |
    /// | A UUID | A hidden endpoint is admitted. | Refused: `Unconfirmed` |
    /// | A UUID | | `Own`. Once the node serves, its UUID is the group's. |
    fn judge(&mut self, at: usize, answer: Option<&Answer>) -> Verdict {
        let is_blank = self.endpoints[at].history == History::Blank;
        let Some(answer) = answer else {
            return if is_blank && self.group.is_none() { Verdict::Unchecked } else { Verdict::Unknown };
        };
        let was_confirmed = self.endpoints[at].confirmed_on == Some(answer.connection);
        let may_all_be_hidden = self.group.is_none() || self.endpoints.iter().all(Endpoint::voted_hidden);
        let admits_hidden = self.endpoints.iter().any(|it| it.verdict == Verdict::Own && it.voted_hidden());
        match (&answer.claim, &mut self.group) {
            (Claim::Pending, _) => Verdict::Unknown,
            (Claim::Outdated(node), _) => Verdict::Refused(Refusal::Outdated { node: *node }),
            (Claim::Hidden, _) if was_confirmed || (is_blank && may_all_be_hidden) => Verdict::Own,
            (Claim::Hidden, _) => Verdict::Refused(Refusal::Unreadable),
            (Claim::Uuid(found), Some(group)) if *found == group.uuid => {
                group.epoch = group.epoch.max(epoch(answer));
                self.endpoints[at].confirm(answer);
                Verdict::Own
            }
            (Claim::Uuid(found), Some(group)) => {
                self.endpoints[at].history = History::Foreign;
                Verdict::Refused(Refusal::OtherUuid { served: group.uuid.clone(), found: found.clone() })
            }
            (Claim::Uuid(_), None) if admits_hidden => Verdict::Refused(Refusal::Unconfirmed),
            (Claim::Uuid(_), None) => {
                if answer.status.as_ref().is_some_and(|status| status.serves) {
                    self.group = Group::of(answer);
                    self.endpoints[at].confirm(answer);
                }
                Verdict::Own
            }
        }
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
    /// Records that this answer has named the group's UUID.
    fn confirm(&mut self, answer: &Answer) {
        self.history = History::NamedTheUuid;
        self.confirmed_on = Some(answer.connection);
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
        matches!(self, Self::Refused(Refusal::OtherUuid { .. }))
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
                 endpoint; otherwise {REMEDY}; to serve that group instead, first delete the state file"
            ),
            Self::Outdated { node } => AdminError::OlderRelease { node: *node }.fmt(formatter),
            Self::Unconfirmed => write!(
                formatter,
                "the /status of the group's other nodes is unreadable, so nothing confirms that it is a member; check \
                 --cacert and the credentials, {REMEDY}"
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
