//! Finds the members to which the gateway could not fail over, because no endpoint reaches them.

use std::collections::BTreeSet;

use super::report::Status;

#[derive(Debug)]
pub(super) struct Coverage {
    /// The member that last answered at each endpoint.
    reached: Vec<Option<u64>>,
    /// The last status that listed the members.
    latest: Option<Status>,
    /// The members that [`Self::record`] has returned as unreached, and that no endpoint has reached since.
    reported: BTreeSet<u64>,
    /// The running members that no endpoint had reached at each endpoint's previous poll.
    missed: Vec<BTreeSet<u64>>,
}

impl Coverage {
    pub(super) fn new(endpoints: usize) -> Self {
        let missed = vec![BTreeSet::new(); endpoints];
        Self { reached: vec![None; endpoints], latest: None, reported: BTreeSet::new(), missed }
    }

    /// Records a member's status at endpoint `at`, or a poll that failed. Returns each unreached member once.
    pub(super) fn record(&mut self, at: usize, status: Option<&Status>) -> Vec<u64> {
        if let Some(status) = status {
            self.reached[at] = Some(status.id);
            self.reported.remove(&status.id);
            if status.serves {
                self.latest = Some(status.clone());
            }
        }
        let Some(latest) = &self.latest else { return Vec::new() };
        let members = latest.members.iter().copied();
        let mut unreached: BTreeSet<_> = members.filter(|id| !self.reached.contains(&Some(*id))).collect();
        let unused = Vec::from_iter((0..self.reached.len()).filter(|at| self.reached[*at].is_none()));
        // An endpoint that has never answered may be that of a member that is down, but not of one that runs.
        if unreached.len() <= unused.len() {
            let running: BTreeSet<_> = unreached.iter().copied().filter(|id| latest.is_linked_to(*id)).collect();
            unreached.retain(|id| running.contains(id) && unused.iter().all(|at| self.missed[*at].contains(id)));
            self.missed[at] = running;
        }
        let newly_unreached = Vec::from_iter(unreached.difference(&self.reported).copied());
        self.reported.extend(&newly_unreached);
        newly_unreached
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: [u64; 0] = [];

    fn status(id: u64, members: &[u64], lost: &[u64]) -> Status {
        Status { id, serves: true, members: members.to_vec(), lost: lost.to_vec(), ..Status::default() }
    }

    #[test]
    fn a_new_member_is_reported_once() {
        let mut coverage = Coverage::new(2);
        for (at, id) in [(0, 1), (1, 2), (0, 1)] {
            assert_eq!(coverage.record(at, Some(&status(id, &[1, 2], &[]))), NONE);
        }
        assert_eq!(coverage.record(1, None), NONE);
        assert_eq!(coverage.record(0, Some(&status(1, &[1, 2, 3], &[3]))), [3]);
        assert_eq!(coverage.record(0, Some(&status(1, &[1, 3], &[]))), NONE);
    }

    #[test]
    fn endpoints_that_all_reach_one_node_leave_the_other_unreached() {
        assert_eq!(Coverage::new(1).record(0, Some(&status(1, &[1, 2], &[]))), [2]);
        let mut coverage = Coverage::new(2);
        assert_eq!(coverage.record(0, Some(&status(1, &[1, 2], &[]))), NONE);
        assert_eq!(coverage.record(1, Some(&status(1, &[1, 2], &[]))), [2]);
    }

    #[test]
    fn a_silent_endpoint_stands_only_for_a_member_that_is_down() {
        let mut coverage = Coverage::new(2);
        for _ in 0..3 {
            assert_eq!(coverage.record(0, Some(&status(1, &[1, 2], &[2]))), NONE);
            assert_eq!(coverage.record(1, None), NONE);
        }
        assert_eq!(coverage.record(0, Some(&status(1, &[1, 2], &[]))), NONE);
        assert_eq!(coverage.record(1, None), NONE);
        assert_eq!(coverage.record(1, None), [2]);
    }
}
