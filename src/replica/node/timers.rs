//! The timer queue of all replicas, so that a step visits only those that are due.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::replica::context::plan::Plan;
use crate::replica::{GroupNumber, Now};

/// The highest group number, as the upper bound of a range.
const LAST: GroupNumber = GroupNumber(u32::MAX);

/// The plans of all replicas, indexed by time.
#[derive(Debug, Default)]
pub(super) struct TimerQueue {
    plans: BTreeMap<GroupNumber, Plan>,
    /// The replicas with a [`Plan::Tick`], by the time at which they are due.
    timed: BTreeSet<(Now, GroupNumber)>,
    /// The replicas that are also due after a gap between two steps, by the length of that gap.
    idle: BTreeSet<(Duration, GroupNumber)>,
    /// The replicas with a [`Plan::Rest`].
    blocked: BTreeSet<GroupNumber>,
    /// The blocked replicas that become due even without an event, by that time.
    blocked_timed: BTreeSet<(Now, GroupNumber)>,
    /// The number of blocked replicas that still keep the core waking up.
    waking: usize,
    /// The time of the last step.
    stepped: Now,
}

impl TimerQueue {
    /// Records the time of the step that has just ended.
    pub(super) fn set_stepped(&mut self, now: Now) {
        self.stepped = now;
    }

    /// Replaces the replica's plan.
    pub(super) fn set(&mut self, group: GroupNumber, plan: Plan) {
        let before = self.plans.insert(group, plan);
        if before == Some(plan) {
            return;
        }
        self.unindex(group, before);
        match plan {
            Plan::Tick { at, idle } => {
                self.timed.insert((at, group));
                if let Some(idle) = idle {
                    self.idle.insert((idle, group));
                }
            }
            Plan::Rest { from: _, timer_at, wakes } => {
                self.blocked.insert(group);
                if let Some(at) = timer_at {
                    self.blocked_timed.insert((at, group));
                }
                self.waking += usize::from(wakes);
            }
        }
    }

    pub(super) fn remove(&mut self, group: GroupNumber) {
        let before = self.plans.remove(&group);
        self.unindex(group, before);
    }

    fn unindex(&mut self, group: GroupNumber, before: Option<Plan>) {
        match before {
            None => {}
            Some(Plan::Tick { at, idle }) => {
                self.timed.remove(&(at, group));
                if let Some(idle) = idle {
                    self.idle.remove(&(idle, group));
                }
            }
            Some(Plan::Rest { from: _, timer_at, wakes }) => {
                self.blocked.remove(&group);
                if let Some(at) = timer_at {
                    self.blocked_timed.remove(&(at, group));
                }
                self.waking -= usize::from(wakes);
            }
        }
    }

    /// The time from which the replica is due, as planned in the last step.
    pub(super) fn due_from(&self, group: GroupNumber) -> Now {
        match self.plans.get(&group) {
            Some(Plan::Tick { at, idle }) => idle.map_or(*at, |idle| (self.stepped + idle).min(*at)),
            Some(Plan::Rest { from, .. }) => *from,
            None => Now::default(),
        }
    }

    /// The groups to tick now, in ascending order. `touched` holds those that received an event in this step.
    pub(super) fn due(&self, now: Now, touched: &BTreeSet<GroupNumber>) -> Vec<GroupNumber> {
        let gap = now.since(self.stepped);
        let timed = self.timed.range(..=(now, LAST)).map(|(_, group)| *group);
        let idle = self.idle.range(..=(gap, LAST)).map(|(_, group)| *group);
        let blocked_timed = self.blocked_timed.range(..=(now, LAST)).map(|(_, group)| *group);
        let woken = self.blocked.intersection(touched).copied().filter(|group| self.due_from(*group) <= now);
        let mut due: Vec<_> = timed.chain(idle).chain(blocked_timed).chain(woken).collect();
        due.sort_unstable();
        due.dedup();
        due
    }

    /// The blocked replicas that would be due if they were not blocked.
    pub(super) fn blocked(&self, now: Now) -> impl Iterator<Item = GroupNumber> + '_ {
        self.blocked.iter().copied().filter(move |group| self.due_from(*group) <= now)
    }

    /// When the core must wake up next. That time may have passed.
    pub(super) fn wake_at(&self) -> Option<Now> {
        let timed = self.timed.first().map(|(at, _)| *at);
        let idle = self.idle.first().map(|(idle, _)| self.stepped + *idle);
        let waking = (self.waking > 0).then_some(self.stepped);
        [timed, idle, waking].into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::context::Random;

    fn at(millis: u64) -> Now {
        Now(Duration::from_millis(millis))
    }

    fn some_plan(random: &mut Random, now: u64) -> Plan {
        let soon = |random: &mut Random| at(now + random.next() % 40);
        let maybe = random.next().is_multiple_of(2);
        match random.next() % 3 {
            0 => Plan::Tick { at: soon(random), idle: None },
            1 => Plan::Tick { at: soon(random), idle: maybe.then(|| Duration::from_millis(10 + random.next() % 20)) },
            _ => {
                let from = soon(random);
                let timer_at = maybe.then(|| soon(random).max(from));
                Plan::Rest { from, timer_at, wakes: random.next().is_multiple_of(2) }
            }
        }
    }

    /// The naive model: whether one plan is due.
    fn asked(plan: Plan, now: Now, stepped: Now, touched: bool) -> bool {
        match plan {
            Plan::Tick { at, idle } => at <= now || idle.is_some_and(|idle| now.since(stepped) >= idle),
            Plan::Rest { from, timer_at, .. } => from <= now && (touched || timer_at.is_some_and(|at| at <= now)),
        }
    }

    #[test]
    fn the_timer_queue_agrees_with_a_scan_of_all_plans() {
        let mut random = Random::new(7);
        for _ in 0..200 {
            let mut timers = TimerQueue::default();
            let mut plans = BTreeMap::new();
            let mut now = 0;
            for _ in 0..60 {
                let stepped = at(now);
                now += random.next() % 25;
                let mut touched = BTreeSet::new();
                for group in (0..12).map(GroupNumber) {
                    if random.next().is_multiple_of(4) {
                        touched.insert(group);
                    }
                }
                let due = timers.due(at(now), &touched);
                let all = plans.iter().filter(|(group, plan)| asked(**plan, at(now), stepped, touched.contains(group)));
                assert_eq!(due, all.map(|(group, _)| *group).collect::<Vec<_>>());
                for group in touched.into_iter().chain(due) {
                    let plan = some_plan(&mut random, now);
                    timers.set(group, plan);
                    plans.insert(group, plan);
                }
                timers.set_stepped(at(now));
                let wakes = plans.values().filter_map(|plan| match *plan {
                    Plan::Tick { at: time, idle } => Some(idle.map_or(time, |idle| time.min(at(now) + idle))),
                    Plan::Rest { wakes, .. } => wakes.then_some(at(now)),
                });
                assert_eq!(timers.wake_at(), wakes.min());
            }
        }
    }
}
