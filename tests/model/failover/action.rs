//! The model's actions, and the states in which each is enabled.

use super::rules::{Broken, Rules};
use super::state::{Answer, LATE, PROCESSES, Phase, Process, State, TWIN};
use super::step::merged;
use super::zookeeper::Reply;

/// One transition. Processes are indexes into [`State::processes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// A dead node starts, registers, and reads as an observer.
    Start(usize),
    /// A node is started again on another host, while its first process keeps running.
    StartTwin(usize),
    /// A process crashes and keeps its disk. With `torn`, its last entry was not synced and is lost.
    Kill {
        process: usize,
        torn: bool,
        late: bool,
    },
    /// A process crashes and loses its disk.
    Wipe {
        process: usize,
        late: bool,
    },
    /// A process's connection breaks. Its requests may be served late, and its new session may be on a lagging server.
    Break {
        process: usize,
        late: bool,
        lagging: bool,
    },
    /// A server starts to lag.
    Lag,
    Seal(usize),
    /// ZooKeeper serves a process's oldest unserved request.
    Serve(usize),
    /// A process receives its oldest response.
    Receive(usize),
    /// ZooKeeper serves a request of a dead process or a broken connection.
    Late(usize),
    /// A reader opens its pass with a transaction.
    Open(usize),
    /// A reader takes its next step.
    Read(usize),
    /// A reader has found a gap, and closes its pass with a transaction. The gap counts as corruption only if that
    /// succeeds.
    Close(usize),
    /// A candidate replays what it has read, and becomes the leader. Its term may already be over, which its first
    /// append will reveal.
    Campaign(usize),
    Propose(usize),
    Append(usize),
    Publish(usize),
    Trim(usize),
    /// A leader's entries and commit index reach another node.
    Replicate {
        from: usize,
        to: usize,
    },
    /// A leader sees a later ballot.
    StepDown(usize),
}

impl Action {
    /// The process that this action starts, hits with a fault or makes seal.
    pub fn process(self) -> Option<usize> {
        match self {
            Self::Start(process)
            | Self::StartTwin(process)
            | Self::Kill { process, .. }
            | Self::Wipe { process, .. }
            | Self::Break { process, .. }
            | Self::Seal(process) => Some(process),
            _ => None,
        }
    }
}

impl State {
    /// Adds all enabled actions to `actions`.
    pub fn actions(&self, rules: &Rules, actions: &mut Vec<Action>) {
        for process in 0..PROCESSES {
            self.faults(process, rules, actions);
            self.steps(process, rules, actions);
        }
        if self.budget.lags > 0 && self.behind.is_none() {
            actions.push(Action::Lag);
        }
        actions.extend((0..LATE).filter(|place| self.late[*place].is_some()).map(Action::Late));
        if self.budget.calm {
            // The nodes are symmetric until something happens to one. Without loss of generality, that is the first
            // node.
            actions.retain(|action| action.process().is_none_or(|process| process == 0));
        }
    }

    fn faults(&self, process: usize, rules: &Rules, actions: &mut Vec<Action>) {
        let one = &self.processes[process];
        if one.phase == Phase::Dead {
            if process != TWIN {
                actions.push(Action::Start(process));
            }
            return;
        }
        let unserved = one.queue.iter().flatten().any(|(_, reply)| *reply == Reply::None);
        let room = rules.bounds.late as usize > self.late.iter().flatten().count();
        let late = if unserved && room { &[false, true][..] } else { &[false] };
        for &late in late {
            if self.budget.kills > 0 {
                actions.push(Action::Kill { process, torn: false, late });
                if process != TWIN && one.log.last() > 0 {
                    actions.push(Action::Kill { process, torn: true, late });
                }
            }
            if self.budget.wipes > 0 && process != TWIN {
                actions.push(Action::Wipe { process, late });
            }
            let busy = one.in_flight() > 0 || one.open;
            if self.budget.breaks > 0 && (busy || self.behind.is_some()) {
                actions.push(Action::Break { process, late, lagging: false });
                if self.behind.is_some() {
                    actions.push(Action::Break { process, late, lagging: true });
                }
            }
        }
        if self.budget.twins > 0 && process != TWIN && self.processes[TWIN].phase == Phase::Dead {
            actions.push(Action::StartTwin(process));
        }
    }

    fn steps(&self, process: usize, rules: &Rules, actions: &mut Vec<Action>) {
        let one = &self.processes[process];
        if one.queue.iter().flatten().any(|(_, reply)| *reply == Reply::None) {
            actions.push(Action::Serve(process));
        }
        if one.queue[0].is_some_and(|(_, reply)| reply != Reply::None) {
            actions.push(Action::Receive(process));
        }
        match one.phase {
            Phase::Dead | Phase::Sealing => {}
            Phase::Follower if self.zookeeper.ballot.term < rules.bounds.terms => actions.push(Action::Seal(process)),
            Phase::Follower => {}
            Phase::Reading => {
                let needed = !rules.broken(Broken::BelieveAnyServer) && !rules.broken(Broken::ReadBeforeSeal);
                if !one.open && needed {
                    actions.push(Action::Open(process));
                } else if one.step < one.term {
                    actions.push(Action::Read(process));
                } else if one.gap {
                    actions.push(Action::Close(process));
                } else {
                    actions.push(Action::Campaign(process));
                }
            }
            Phase::Leader => self.leading(process, rules, actions),
        }
    }

    fn leading(&self, process: usize, rules: &Rules, actions: &mut Vec<Action>) {
        let one = &self.processes[process];
        let room = one.in_flight() < usize::from(rules.bounds.window);
        let asked = self.answers.iter().filter(|answer| **answer != Answer::Unasked).count();
        if asked < usize::from(rules.bounds.proposals) && one.acknowledged > one.begin {
            actions.push(Action::Propose(process));
        }
        if room && one.sent < one.log.last() {
            actions.push(Action::Append(process));
        }
        if room && !one.has_snapshot_work() && one.acknowledged > one.begin {
            if self.budget.snapshots > 0 && one.commit > self.zookeeper.tree.newest {
                actions.push(Action::Publish(process));
            }
            if self.zookeeper.trimmable(one.term, self.covered(one, rules)).is_some() {
                actions.push(Action::Trim(process));
            }
        }
        for (to, other) in self.processes.iter().enumerate().take(2) {
            let listens = match other.phase {
                Phase::Follower => other.term <= one.term,
                Phase::Leader => other.term < one.term,
                _ => false,
            };
            let news = merged(other.log, one.log).0 != other.log || other.commit < one.commit || other.term < one.term;
            if listens && other.node != one.node && news {
                actions.push(Action::Replicate { from: process, to });
            }
        }
        if self.zookeeper.ballot.term > one.term {
            actions.push(Action::StepDown(process));
        }
    }

    pub fn covered(&self, one: &Process, rules: &Rules) -> u8 {
        if rules.broken(Broken::TrimByApplied) { one.commit } else { self.zookeeper.tree.previous }
    }
}
