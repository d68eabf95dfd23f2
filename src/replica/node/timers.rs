//! The timer queue of all replicas, so that a step visits only those that are due.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::replica::context::plan::Plan;
use crate::replica::event::{GroupNumber, Now};

/// The highest group number, as the upper bound of a range.
const LAST: GroupNumber = GroupNumber(u32::MAX);

/// The plans of all replicas, indexed by time.
#[derive(Debug, Default)]
pub(super) struct TimerQueue {
    plans: BTreeMap<GroupNumber, Plan>,
    timed: BTreeSet<(Now, GroupNumber)>,
    idle: BTreeSet<(Duration, GroupNumber)>,
    resting: BTreeSet<GroupNumber>,
    alone: BTreeSet<(Now, GroupNumber)>,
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
                self.idle.extend(idle.map(|idle| (idle, group)));
            }
            Plan::Rest { from: _, alone, wakes } => {
                self.resting.insert(group);
                self.alone.extend(alone.map(|at| (at, group)));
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
            Some(Plan::Rest { from: _, alone, wakes }) => {
                self.resting.remove(&group);
                if let Some(at) = alone {
                    self.alone.remove(&(at, group));
                }
                self.waking -= usize::from(wakes);
            }
        }
    }

    /// The time from which the replica is due, as planned in the last step.
    pub(super) fn from(&self, group: GroupNumber) -> Now {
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
        let alone = self.alone.range(..=(now, LAST)).map(|(_, group)| *group);
        let woken = self.resting.intersection(touched).copied().filter(|group| self.from(*group) <= now);
        let mut due: Vec<_> = timed.chain(idle).chain(alone).chain(woken).collect();
        due.sort_unstable();
        due.dedup();
        due
    }

    /// The blocked replicas that would otherwise be due.
    pub(super) fn resting(&self, now: Now) -> impl Iterator<Item = GroupNumber> + '_ {
        self.resting.iter().copied().filter(move |group| self.from(*group) <= now)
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
                let alone = maybe.then(|| soon(random).max(from));
                Plan::Rest { from, alone, wakes: random.next().is_multiple_of(2) }
            }
        }
    }

    /// The naive model: whether one plan is due.
    fn asked(plan: Plan, now: Now, stepped: Now, touched: bool) -> bool {
        match plan {
            Plan::Tick { at, idle } => at <= now || idle.is_some_and(|idle| now.since(stepped) >= idle),
            Plan::Rest { from, alone, .. } => from <= now && (touched || alone.is_some_and(|at| at <= now)),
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
                let touched: BTreeSet<_> =
                    (0..12).map(GroupNumber).filter(|_| random.next().is_multiple_of(4)).collect();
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
