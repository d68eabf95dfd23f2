//! *Claims*, by which a group distinguishes its own objects in a snapshot store from those of a clone.
//!
//! A clone of ZooKeeper's data has the group's UUID and its store. Each leader therefore keeps storing small objects,
//! its claims, and records each of them in ZooKeeper first. A claim that the record lacks was made with another
//! ZooKeeper.
//!
//! The record is the content of the manifests' parent. No release rewrites that znode, and it outlasts the group's
//! deletion, which needs it.

use bytes::Bytes;
use prost::Message;

use super::epoch::{epoch_of, first_index};
use super::pack::{ObjectName, UploadId};
use super::record::{self, Ballot, COUNT_MAX, FORMAT, Record, RecordError, Uuid};

/// The number of leaders that the record holds.
const LEADERS_MAX: usize = 32;
/// The term in the names of claims and of scratch objects. Release 0.1.8 collects neither.
const RESERVED_TERM: u64 = u64::MAX;

/// One claim of a leader. Claims are ordered by their age.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Claim {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(fixed64, tag = "2")]
    nonce: u64,
    /// Rises with each claim. It is odd in an *objection*, which is the claim of a leader that has found a clone.
    #[prost(uint32, tag = "3")]
    number: u32,
}

impl Claim {
    /// Returns what precedes the first claim under a ballot.
    pub fn start(ballot: &Ballot) -> Self {
        Self { term: ballot.term, nonce: ballot.nonce, number: 0 }
    }

    /// Returns the same leader's next claim.
    #[must_use]
    pub fn next(self, is_objection: bool) -> Self {
        Self { number: (self.number & !1).saturating_add(2) | u32::from(is_objection), ..self }
    }

    /// Whether its leader has found a clone.
    pub fn is_objection(self) -> bool {
        self.number % 2 == 1
    }

    /// Returns the claim that an object is, if it is one. A scratch object has 0 in the place of the leader's term.
    pub fn of_object(name: &ObjectName) -> Option<Self> {
        let UploadId { term, nonce, number } = name.upload;
        (term == RESERVED_TERM && number > 0).then_some(Self { term: number, nonce, number: name.pack })
    }

    /// The name of its object.
    pub fn object(self, group: Uuid) -> ObjectName {
        let upload = UploadId { term: RESERVED_TERM, nonce: self.nonce, number: self.term };
        ObjectName { group, upload, pack: self.number }
    }
}

/// What a group's ZooKeeper knows about the writers of its store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claims {
    /// The last claim of each of the last leaders, oldest first.
    leaders: Vec<Claim>,
    /// A foreign object that a leader has found. Nothing is deleted until an operator reclaims the store.
    pub foreign: Option<ObjectName>,
}

impl Claims {
    /// Records the current leader's next claim.
    pub fn record(&mut self, claim: Claim) {
        self.leaders.retain(|known| known.term < claim.term);
        self.leaders.push(claim);
        self.leaders.drain(..self.leaders.len().saturating_sub(LEADERS_MAX));
    }

    /// Whether an object was written with another ZooKeeper. The record and `holder`, which is any claim under the
    /// current ballot, must have been current at some time after the object was listed.
    pub fn is_foreign(&self, holder: Claim, name: &ObjectName) -> bool {
        match Claim::of_object(name) {
            Some(claim) => !self.knows(claim) && !self.may_have_forgotten(claim),
            None => self.contradicts(holder, name.upload),
        }
    }

    fn knows(&self, claim: Claim) -> bool {
        self.leader(claim.term).is_some_and(|last| last.nonce == claim.nonce && claim.number <= last.number)
    }

    /// An old claim may have arrived late. A clone that starts with such an old term finds the newer claims, and
    /// objects.
    fn may_have_forgotten(&self, claim: Claim) -> bool {
        self.leaders.len() >= LEADERS_MAX && claim.term < self.leaders[0].term && !claim.is_objection()
    }

    /// Whether an upload names a ballot that cannot have existed. A lower term that the record lacks proves nothing,
    /// because a leader may upload before its first claim, and one of release 0.1.8 makes none.
    fn contradicts(&self, holder: Claim, UploadId { term, nonce, .. }: UploadId) -> bool {
        // Each run of a restore has its own nonce, and the first term of the epoch, which no leader has.
        if term == RESERVED_TERM || term == first_index(epoch_of(term)) {
            return false;
        }
        let known = if term == holder.term { Some(holder) } else { self.leader(term) };
        term > holder.term || known.is_some_and(|known| known.nonce != nonce)
    }

    fn leader(&self, term: u64) -> Option<Claim> {
        self.leaders.iter().copied().find(|known| known.term == term)
    }

    /// Encodes the record of `group`.
    pub fn encode_for(&self, group: Uuid) -> Bytes {
        let foreign = self.foreign.map(|name| name.to_string());
        record::seal(&Stored { format: FORMAT, uuid: group.to_bytes(), leaders: self.leaders.clone(), foreign })
    }

    /// Decodes the record of `group`. One that is absent, corrupt or of an earlier group knows no claim, so it can only
    /// make more objects foreign.
    ///
    /// # Errors
    /// If a newer release has written it.
    pub fn decode_for(bytes: &Bytes, group: Uuid) -> Result<Self, RecordError> {
        match record::open(bytes, Some(group)) {
            Ok(Stored { leaders, foreign, .. }) => {
                Ok(Self { leaders, foreign: foreign.as_deref().and_then(ObjectName::parse) })
            }
            Err(error @ RecordError::UnsupportedFormat { .. }) => Err(error),
            Err(_) => Ok(Self::default()),
        }
    }
}

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(bytes = "bytes", tag = "2")]
    uuid: Bytes,
    #[prost(message, repeated, tag = "3")]
    leaders: Vec<Claim>,
    #[prost(string, optional, tag = "4")]
    foreign: Option<String>,
}

impl Record for Stored {
    const KIND: &'static str = "claims";

    fn head(&self) -> (u32, &Bytes) {
        (self.format, &self.uuid)
    }

    fn invalid_field(&self) -> Option<&'static str> {
        let ascend = self.leaders.is_sorted_by(|a, b| a.term < b.term);
        let checks = [
            ("leaders", ascend && self.leaders.iter().all(|claim| claim.term <= COUNT_MAX)),
            ("foreign", self.foreign.as_deref().is_none_or(|name| ObjectName::parse(name).is_some())),
        ];
        checks.into_iter().find(|(_, is_valid)| !is_valid).map(|(field, _)| field)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const GROUP: Uuid = Uuid([7; 16]);
    const FIXTURE: &[u8] = include_bytes!("fixtures/claims-1.bin");

    fn upload(term: u64, nonce: u64) -> ObjectName {
        ObjectName { group: GROUP, upload: UploadId { term, nonce, number: 0 }, pack: 0 }
    }

    /// One copy of a group, with everything that it has ever stored.
    #[derive(Clone, Default)]
    struct History {
        claims: Claims,
        holder: Claim,
        objects: Vec<ObjectName>,
    }

    impl History {
        fn seal(&mut self, nonce: u64) {
            self.holder = Claim { term: self.holder.term + 1, nonce, number: 0 };
            self.objects.push(upload(self.holder.term, nonce));
        }

        fn claim(&mut self, is_objection: bool) -> ObjectName {
            self.holder = self.holder.next(is_objection);
            self.claims.record(self.holder);
            self.objects.push(self.holder.object(GROUP));
            self.holder.object(GROUP)
        }

        /// Some of the leaders make no claim.
        fn go_on(&mut self, random: &mut StdRng, terms: usize) {
            for _ in 0..terms {
                self.seal(random.random());
                for _ in 0..random.random_range(0..3) {
                    self.claim(false);
                }
            }
        }

        fn finds(&self, name: &ObjectName) -> bool {
            let stored = Claims::decode_for(&self.claims.encode_for(GROUP), GROUP).expect("the format is known");
            stored.is_foreign(self.holder, name)
        }
    }

    #[test]
    fn no_object_of_the_own_history_is_foreign_however_late_it_arrives() {
        for seed in 0..50 {
            let mut history = History::default();
            history.go_on(&mut StdRng::seed_from_u64(seed), 2 * seed as usize);
            let scratch = upload(u64::MAX, 2);
            let restores = [upload(first_index(3), 1), upload(first_index(3), 2)];
            let mut own = history.objects.iter().chain(&restores).chain([&scratch]);
            assert_eq!(own.find(|name| history.finds(name)), None, "seed {seed}");
            assert!(history.claims.leaders.len() <= LEADERS_MAX);
        }
    }

    #[test]
    fn two_copies_find_each_other_whichever_has_the_higher_term() {
        for seed in 0..200 {
            let random = &mut StdRng::seed_from_u64(seed);
            let mut original = History::default();
            original.go_on(random, 1 + seed as usize % 50);
            let mut clone = original.clone();
            // The original's leader may stay.
            original.go_on(random, seed as usize % 100);
            let claim = original.claim(false);
            clone.go_on(random, 1 + seed as usize % 7);
            assert!(clone.finds(&claim), "seed {seed}");
            assert!(original.finds(&clone.claim(true)), "seed {seed}");
        }
    }

    #[test]
    fn an_upload_without_a_claim_is_foreign_if_its_ballot_cannot_have_existed() {
        let mut history = History::default();
        history.seal(11);
        history.claim(false);
        history.seal(22);
        history.seal(33);
        let found = [(1, 11), (1, 9), (2, 9), (3, 33), (3, 9), (4, 9)].map(|(term, nonce)| upload(term, nonce));
        assert_eq!(found.map(|name| history.finds(&name)), [false, true, false, false, true, true]);
    }

    #[test]
    fn a_stored_record_opens_and_a_corrupt_or_foreign_one_knows_nothing() {
        let leaders = vec![Claim { term: 3, nonce: 9, number: 4 }, Claim { term: 5, nonce: 8, number: 3 }];
        let claims = Claims { leaders, foreign: Some(Claim { term: 4, nonce: 6, number: 2 }.object(GROUP)) };
        assert_eq!(claims.encode_for(GROUP), FIXTURE);
        assert_eq!(Claims::decode_for(&FIXTURE.into(), GROUP), Ok(claims));
        assert_eq!(Claims::decode_for(&FIXTURE.into(), Uuid([8; 16])), Ok(Claims::default()));
        for bit in 0..FIXTURE.len() * 8 {
            let mut bytes = FIXTURE.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Claims::decode_for(&bytes.into(), GROUP), Ok(Claims::default()), "bit {bit}");
        }
        let newer = record::seal(&Stored { format: FORMAT + 1, ..Stored::default() });
        assert!(matches!(Claims::decode_for(&newer, GROUP), Err(RecordError::UnsupportedFormat { .. })));
    }
}
