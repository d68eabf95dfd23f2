//! The priorities of a group's members, which say who should lead, and who never does.

use std::collections::BTreeMap;

/// The priority of a member that was given none.
pub const PRIORITY_DEFAULT: u32 = 1;
/// The priority of a *copy*: a member that never leads.
pub const PRIORITY_OF_COPY: u32 = 0;

/// By member, the priorities that are not the default. A group without any has an older ballot format.
pub type Priorities = BTreeMap<u64, u32>;

/// Returns a member's priority.
pub fn of(priorities: &Priorities, node: u64) -> u32 {
    priorities.get(&node).copied().unwrap_or(PRIORITY_DEFAULT)
}

/// Drops the defaults, and the priorities of nodes that are not among `members`.
pub fn trimmed(priorities: &Priorities, members: &[u64]) -> Priorities {
    let mut kept = priorities.clone();
    kept.retain(|node, priority| members.contains(node) && *priority != PRIORITY_DEFAULT);
    kept
}

/// Returns whether one of the members may lead. No group may be without one.
pub fn has_candidate(priorities: &Priorities, members: &[u64]) -> bool {
    members.iter().any(|node| of(priorities, *node) != PRIORITY_OF_COPY)
}

/// Returns the priorities of a restored group. If only copies are left, they become ordinary members.
pub fn restored(priorities: &Priorities, members: &[u64]) -> Priorities {
    if has_candidate(priorities, members) { trimmed(priorities, members) } else { Priorities::new() }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::format::configuration::Configuration;
    use crate::format::record::{self, Ballot, Limits, RecordError, Uuid};
    use crate::genesis::first_ballot;

    fn ballot(priorities: &[(u64, u32)]) -> Ballot {
        let plain = Configuration::new(&[1, 2, 3], Limits { wal_bytes: 1, wal_segments: 2, state_bytes: 3 });
        let config = Configuration { priorities: priorities.iter().copied().collect(), is_compressed: true, ..plain };
        first_ballot(Uuid([7; 16]), config, 0)
    }

    #[test]
    fn a_stored_ballot_has_its_priorities() {
        let stored = Bytes::from_static(include_bytes!("fixtures/ballot-6.bin"));
        assert_eq!(record::seal(&ballot(&[(1, 5), (3, 0)])), stored);
        let found: Ballot = record::open(&stored, None).expect("it is valid");
        assert_eq!([1, 2, 3].map(|node| found.priority(node)), [5, 1, 0]);
    }

    #[test]
    fn a_ballot_needs_a_candidate_and_the_format_of_its_priorities() {
        assert_eq!(ballot(&[]).format, 4);
        let only_copies = ballot(&[(1, 0), (2, 0), (3, 0)]);
        for bad in [only_copies, Ballot { format: 4, ..ballot(&[(3, 0)]) }, Ballot { format: 6, ..ballot(&[]) }] {
            let error = RecordError::Field { kind: "ballot", field: "priorities" };
            assert_eq!(record::open::<Ballot>(&record::seal(&bad), None), Err(error));
        }
    }

    #[test]
    fn a_restore_keeps_the_priorities_of_its_members_unless_none_could_lead() {
        let stored = Priorities::from([(1, 5), (3, 0)]);
        assert_eq!(restored(&stored, &[1, 2, 3]), stored);
        assert_eq!(restored(&stored, &[3, 4]), Priorities::from([(3, 0)]));
        assert_eq!(restored(&stored, &[3]), Priorities::new());
    }
}
