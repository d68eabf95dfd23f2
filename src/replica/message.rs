//! The messages that nodes exchange over their links (peer protocol 2).

use bequest_recovery::path::WalName;
use bequest_recovery::reader::Place;
use bytes::Bytes;
use prost::Message as _;

use crate::replica::Incarnation;
use crate::state_machine::digest::EntryDigest;

/// The feature bits of every supported release: forwarding, peer reports, and substitutes behind a load balancer.
pub(crate) const FEATURES: u64 = 1 | 2 | 4;

/// One message on a link.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Envelope {
    /// Incarnation of the sender.
    #[prost(uint64, tag = "1")]
    pub(crate) from: u64,
    /// Incarnation of the receiver, as the sender knows it.
    #[prost(uint64, tag = "2")]
    pub(crate) to: u64,
    #[prost(oneof = "Body", tags = "3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13")]
    pub(crate) body: Option<Body>,
    /// Has the bits of [`FEATURES`].
    #[prost(uint64, tag = "15")]
    pub(crate) features: u64,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum Body {
    /// A heartbeat, with the ballots that the sender holds.
    #[prost(message, tag = "3")]
    Heartbeat(Heartbeat),
    /// A Raft message of one group.
    #[prost(message, tag = "4")]
    Raft(RaftBytes),
    /// The first message on every link: the sender's groups, and the last index of each.
    #[prost(message, tag = "5")]
    Hello(Hello),
    /// The leader asks the receiver to seal.
    #[prost(message, tag = "6")]
    TransferRequest(TransferRequest),
    /// The leader's log starts after the receiver's ends, so the receiver must restore the stored snapshot.
    #[prost(message, tag = "7")]
    Fetch(GroupVersion),
    /// A call that a follower forwards, or the leader's answer.
    #[prost(message, tag = "8")]
    Forward(Forward),
    /// The leader cannot write to the snapshot store, and asks whether the receiver can.
    #[prost(message, tag = "9")]
    StoreCheck(StoreCheck),
    /// A follower answers a `StoreCheck`: it has tried to write to the snapshot store, and says whether that worked.
    #[prost(message, tag = "10")]
    StoreChecked(StoreChecked),
    /// A follower that is nearer to ZooKeeper, or leads fewer groups, asks for the leadership.
    #[prost(message, tag = "11")]
    LeadRequest(LeadRequest),
    /// The condition of the sender's replica.
    #[prost(message, tag = "12")]
    Report(ReplicaReport),
    /// Digests of the entries that the sender has applied. Sent only once the receiver's report has arrived.
    #[prost(message, tag = "13")]
    Digests(EntryDigests),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ReplicaReport {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) group: Bytes,
    /// The sender has no report from the receiver, and so none of its digests.
    #[prost(bool, tag = "2")]
    pub(crate) wants_report: bool,
    /// Why the sender's replica has stopped, if it has.
    #[prost(string, optional, tag = "3")]
    pub(crate) stopped: Option<String>,
    /// The highest version that the sender's state machine supports, and that no operator holds back.
    #[prost(uint32, tag = "4")]
    pub(crate) version_max: u32,
    /// The first index at which the sender knows the receiver to differ.
    #[prost(uint64, optional, tag = "5")]
    pub(crate) diverged_at: Option<u64>,
    /// The state digests differ at that index, rather than the answers.
    #[prost(bool, tag = "6")]
    pub(crate) diverged_in_state: bool,
    /// The index of the snapshot that the sender's state derives from, or 0.
    #[prost(uint64, tag = "7")]
    pub(crate) restored: u64,
    /// The indexes of the last snapshots that the sender has taken since that restore.
    #[prost(uint64, repeated, tag = "8")]
    pub(crate) taken: Vec<u64>,
    /// Whether the sender could take over.
    #[prost(message, required, tag = "9")]
    pub(crate) standing: Standing,
    /// The sender's commit index. A change of `commit` or `applied` alone is no reason to send a report.
    #[prost(uint64, tag = "10")]
    pub(crate) commit: u64,
    /// The sender's applied index.
    #[prost(uint64, tag = "11")]
    pub(crate) applied: u64,
    /// The name of a published object that the sender cannot read.
    #[prost(string, optional, tag = "12")]
    pub(crate) unreadable_object: Option<String>,
}

/// Whether a replica could take over.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Standing {
    /// Why the sender could not take over now, if it could not.
    #[prost(enumeration = "super::status::Unready", optional, tag = "1")]
    pub(crate) unready: Option<i32>,
    /// The sender's takeover time.
    #[prost(uint64, tag = "2")]
    pub(crate) takeover_ms: u64,
    /// The highest version that the sender's state machine supports, even if an operator holds it back.
    #[prost(uint32, tag = "3")]
    pub(crate) version_max: u32,
    /// The version of the notes' znode that the sender has read.
    #[prost(int32, optional, tag = "4")]
    pub(crate) notes_version: Option<i32>,
    /// The sender leads with a bound on the takeover time, and wants to hear of the receiver's progress.
    #[prost(bool, tag = "5")]
    pub(crate) wants_progress: bool,
    /// The sender leads, and its state machine has committed an entry of this term.
    #[prost(bool, tag = "6")]
    pub(crate) is_answering: bool,
    /// The limit that delays or refuses writes while the sender leads.
    #[prost(enumeration = "crate::busy::Busy", optional, tag = "7")]
    pub(crate) bottleneck: Option<i32>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct EntryDigests {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) group: Bytes,
    /// The index of the first of the consecutive entries.
    #[prost(uint64, tag = "2")]
    pub(crate) first: u64,
    /// For each entry, the digest of the state in the high half, and that of the answer, as release 0.1.8 computes it, in the low half.
    #[prost(fixed64, repeated, tag = "3")]
    pub(crate) digests: Vec<u64>,
    /// For each entry, the digest of the answer. Release 0.1.8 omits them.
    #[prost(fixed32, repeated, tag = "4")]
    pub(crate) answers: Vec<u32>,
}

impl EntryDigests {
    pub(crate) fn new(group: Bytes, first: u64, entries: &[EntryDigest]) -> Self {
        let (digests, answers) = entries.iter().map(|entry| entry.to_wire()).unzip();
        Self { group, first, digests, answers }
    }

    pub(crate) fn entries(&self) -> Vec<EntryDigest> {
        let answers = self.answers.iter().copied().chain(std::iter::repeat(0));
        self.digests.iter().zip(answers).map(|(digest, answer)| EntryDigest::from_wire(*digest, answer)).collect()
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct TransferRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) group: Bytes,
    /// The version of the leader's ballot.
    #[prost(int32, tag = "2")]
    pub(crate) version: i32,
    /// The transfer answers a [`LeadRequest`].
    #[prost(bool, tag = "3")]
    pub(crate) is_placement: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LeadRequest {
    /// The receiver's ballots that the sender is ready to take.
    #[prost(message, repeated, tag = "1")]
    pub(crate) ballots: Vec<GroupVersion>,
    /// The median duration of the sender's ZooKeeper transactions, or the maximum if it asks for another reason.
    #[prost(uint64, tag = "2")]
    pub(crate) median_latency_micros: u64,
    /// How many ballots the sender holds or is taking.
    #[prost(uint64, tag = "3")]
    pub(crate) leads: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct StoreCheck {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) group: Bytes,
    /// The version of the leader's ballot.
    #[prost(int32, tag = "2")]
    pub(crate) version: i32,
    /// The size of the object to write.
    #[prost(uint64, tag = "3")]
    pub(crate) bytes: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct StoreChecked {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) group: Bytes,
    /// The version in the [`StoreCheck`] that this message answers.
    #[prost(int32, tag = "2")]
    pub(crate) version: i32,
    #[prost(bool, tag = "3")]
    pub(crate) is_writable: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Forward {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) group: Bytes,
    #[prost(oneof = "ForwardBody", tags = "2, 3, 4, 5, 6, 7, 8")]
    pub(crate) body: Option<ForwardBody>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum ForwardBody {
    #[prost(message, tag = "2")]
    Attempts(Attempts),
    #[prost(message, tag = "3")]
    Refused(Refused),
    #[prost(message, tag = "4")]
    ReadRequest(ReadIndex),
    #[prost(message, tag = "5")]
    ReadReply(ReadIndex),
    #[prost(message, tag = "6")]
    Fragment(Fragment),
    /// Asks the leader for a snapshot to rebuild from. The value is a nonce.
    #[prost(fixed64, tag = "7")]
    SnapshotRequest(u64),
    #[prost(message, tag = "8")]
    SnapshotReply(FreshSnapshot),
}

/// The state of the snapshot that a peer has asked for.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct FreshSnapshot {
    /// The nonce of the request that this message answers.
    #[prost(fixed64, tag = "1")]
    pub(crate) nonce: u64,
    /// The snapshot's index, once it is published.
    #[prost(uint64, optional, tag = "2")]
    pub(crate) index: Option<u64>,
    /// Why the snapshot does not advance.
    #[prost(string, optional, tag = "3")]
    pub(crate) problem: Option<String>,
}

/// Proposals that are valid in one term only, numbered consecutively from `first`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Attempts {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(fixed64, tag = "2")]
    pub(crate) origin: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) first: u64,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub(crate) commands: Vec<Bytes>,
    /// How long each command may wait in the leader's backlog.
    #[prost(uint32, repeated, tag = "5")]
    pub(crate) waits_ms: Vec<u32>,
}

/// A piece of an attempt that is too large for one message.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Fragment {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(fixed64, tag = "2")]
    pub(crate) origin: u64,
    /// The number of the attempt.
    #[prost(uint64, tag = "3")]
    pub(crate) number: u64,
    /// The size of the whole command.
    #[prost(uint64, tag = "4")]
    pub(crate) size: u64,
    /// The position of `data` in the command.
    #[prost(uint64, tag = "5")]
    pub(crate) offset: u64,
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) data: Bytes,
    /// As in [`Attempts::waits_ms`].
    #[prost(uint32, optional, tag = "7")]
    pub(crate) wait_ms: Option<u32>,
}

/// The attempts from `first` to `last` will never commit.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Refused {
    #[prost(fixed64, tag = "1")]
    pub(crate) origin: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) first: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) last: u64,
    /// The limit on a proposal's size, if the attempt `first` exceeds it. Otherwise the leader is busy.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) size_limit: Option<u64>,
    /// The attempts have waited for the rate cap for as long as they may, and need no retry.
    #[prost(bool, tag = "5")]
    pub(crate) is_capped: bool,
    /// Why the leader is busy.
    #[prost(enumeration = "crate::busy::Busy", optional, tag = "6")]
    pub(crate) busy: Option<i32>,
}

/// A request for the index at which a linearizable read may run, or the reply with that index.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ReadIndex {
    #[prost(fixed64, tag = "1")]
    pub(crate) origin: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) index: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Heartbeat {
    /// The ballots under which the sender leads.
    #[prost(message, repeated, tag = "1")]
    pub(crate) leading: Vec<GroupVersion>,
    /// The ballots under which the sender is a candidate, or leads but still applies entries of earlier terms.
    #[prost(message, repeated, tag = "2")]
    pub(crate) recovering: Vec<GroupVersion>,
    /// The silence after which the sender may be challenged, in microseconds, if it uses fast timers.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) fast_timeout_micros: Option<u64>,
    /// The duration of the sender's fastest recent ZooKeeper transaction, if it places leaders near ZooKeeper.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) best_latency_micros: Option<u64>,
    /// A rising number, which the receiver repeats so that the sender can time the link.
    #[prost(uint64, optional, tag = "5")]
    pub(crate) number: Option<u64>,
    /// The last number that the sender has received from the receiver.
    #[prost(uint64, optional, tag = "6")]
    pub(crate) echo: Option<u64>,
    /// The ballots in `recovering` for which the sender must copy the state before it can lead.
    #[prost(message, repeated, tag = "7")]
    pub(crate) restoring: Vec<GroupVersion>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RaftBytes {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) group: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) message: Bytes,
    /// From a leader: the end of its WAL, so that a future candidate can read ahead.
    #[prost(message, optional, tag = "3")]
    pub(crate) end: Option<WalEnd>,
    /// In an append: the hash of the leader's log at the message's index.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) before: Bytes,
    /// From a leader: the index of its previous snapshot. No log needs older entries, and a follower without ZooKeeper
    /// has no other way to learn this index.
    #[prost(uint64, tag = "5")]
    pub(crate) trimmed: u64,
}

/// The last consecutive places in the sender's WAL. This is only a hint, which speeds up a read pass if it is right.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct WalEnd {
    /// The ordinal of the first place.
    #[prost(uint64, tag = "1")]
    pub(crate) ordinal: u64,
    /// The index of the first entry at each place.
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) firsts: Vec<u64>,
}

/// More places would be useless: a candidate that is so far behind has to list the WAL anyway.
const WAL_END_MAX: usize = 8;

impl WalEnd {
    pub(crate) fn new(places: impl Iterator<Item = Place>) -> Self {
        let mut places = places.take(WAL_END_MAX).peekable();
        let ordinal = places.peek().map_or(0, |first| first.ordinal);
        Self { ordinal, firsts: places.map(|place| place.index).collect() }
    }

    /// Returns the places, given the WAL that they belong to.
    pub(crate) fn places(&self, wal: WalName) -> Vec<Place> {
        let ordinals = (0..WAL_END_MAX as u64).map_while(|at| self.ordinal.checked_add(at));
        self.firsts.iter().zip(ordinals).map(|(index, ordinal)| Place { wal, ordinal, index: *index }).collect()
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Hello {
    #[prost(message, repeated, tag = "1")]
    pub(crate) groups: Vec<GroupLast>,
    /// The groups that the sender is still starting: it must read their WALs before it can follow.
    #[prost(message, repeated, tag = "2")]
    pub(crate) starting: Vec<GroupLast>,
}

/// A group and the last index of its log.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct GroupLast {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) group: Bytes,
    #[prost(uint64, tag = "2")]
    pub(crate) last: u64,
}

/// A group and a version of its ballot.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct GroupVersion {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) group: Bytes,
    #[prost(int32, tag = "2")]
    pub(crate) version: i32,
}

impl Envelope {
    pub(crate) fn new(from: Incarnation, to: Incarnation, body: Body) -> Self {
        Self { from: from.0, to: to.0, body: Some(body), features: FEATURES }
    }

    pub(crate) fn encoded(&self) -> Bytes {
        self.encode_to_vec().into()
    }
}
