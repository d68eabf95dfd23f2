//! A link that is being set up is a reason to wait for a silent leader.
//!
//! A link takes up to six round trips until its first heartbeat, and an answer to a challenge takes up to four. Neither
//! fits the timeouts of a node that is much nearer to ZooKeeper than the leader is.
//!
//! Only an accepted connection begins the wait, so a host that is silent or refuses delays no failover. The kernel also
//! accepts connections for a frozen process, so each step earns a limited time, and only once between two heartbeats.

use std::time::Duration;

use crate::replica::Now;

/// The time in which the next step, or the first heartbeat, must follow.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// What the driver has found out about a peer to which it has no link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkProgress {
    /// Its host has accepted a connection.
    Accepted,
    /// A process has answered there, and is expected to dial this node.
    Answered,
    /// An attempt to connect has failed.
    Failed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    #[default]
    None,
    Accepted,
    Answered,
    Linked,
}

/// How far the link to one incarnation of a peer has got since that peer's last heartbeat.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkSetup {
    furthest: Step,
    deadline: Option<Now>,
}

impl LinkSetup {
    pub(crate) fn progressed(&mut self, now: Now, progress: LinkProgress) {
        match progress {
            LinkProgress::Accepted => self.reach(now, Step::Accepted),
            LinkProgress::Answered => self.reach(now, Step::Answered),
            // Both nodes may dial, so a failed attempt says nothing about a link that is up.
            LinkProgress::Failed if self.furthest == Step::Linked => {}
            LinkProgress::Failed => self.give_up(),
        }
    }

    pub(crate) fn linked(&mut self, now: Now) {
        self.reach(now, Step::Linked);
    }

    /// Ends the wait. Only a further step begins another.
    pub(crate) fn give_up(&mut self) {
        self.deadline = None;
    }

    /// Until when the link is worth waiting for, if it still is.
    pub(crate) fn awaited_until(&self, now: Now) -> Option<Now> {
        self.deadline.filter(|deadline| now < *deadline)
    }

    fn reach(&mut self, now: Now, step: Step) {
        if step > self.furthest {
            self.furthest = step;
            self.deadline = Some(now + STEP_TIMEOUT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::LinkProgress::{Accepted, Answered, Failed};
    use super::*;

    fn at(millis: u64) -> Now {
        Now(Duration::from_millis(millis))
    }

    #[test]
    fn a_repeated_step_earns_no_more_time() {
        let mut setup = LinkSetup::default();
        setup.progressed(at(0), Accepted);
        setup.progressed(at(900), Accepted);
        assert_eq!(setup.awaited_until(at(900)), Some(at(1_000)));
        setup.progressed(at(900), Answered);
        assert_eq!(setup.awaited_until(at(900)), Some(at(1_900)));
        setup.linked(at(1_000));
        setup.linked(at(1_500));
        assert_eq!(setup.awaited_until(at(1_999)), Some(at(2_000)));
        assert_eq!(setup.awaited_until(at(2_000)), None);
    }

    #[test]
    fn a_proxy_that_accepts_and_closes_is_not_awaited() {
        let mut setup = LinkSetup::default();
        for progress in [Accepted, Failed, Accepted] {
            setup.progressed(at(0), progress);
        }
        assert_eq!(setup.awaited_until(at(0)), None);
    }
}
