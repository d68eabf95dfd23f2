//! The index of one pool, and the balancing rule.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

pub(super) type Name = Arc<str>;

#[derive(Debug)]
pub(super) struct Assignment {
    pub(super) worker: Name,
    pub(super) lease: i64,
    pub(super) token: i64,
    /// The worker has been asked to release it.
    pub(super) stopping: bool,
}

/// An assignment to create, or to ask back.
#[derive(Debug)]
pub(super) struct Decision<'a> {
    pub(super) worker: &'a str,
    pub(super) task: &'a str,
    pub(super) lease: i64,
    pub(super) stop: bool,
}

#[derive(Debug, Default)]
pub(super) struct Pool {
    /// The lease of each worker.
    workers: BTreeMap<Name, i64>,
    /// The revision at which each task was last written.
    tasks: BTreeMap<Name, i64>,
    /// By task.
    assignments: BTreeMap<Name, Assignment>,
    /// The tasks of all assignments, by worker.
    held: BTreeMap<Name, BTreeSet<Name>>,
    /// The tokens and tasks of the assignments that may continue, by worker.
    running: BTreeMap<Name, BTreeSet<(i64, Name)>>,
    /// Tasks whose assignment must be asked back, because the task or the worker has changed.
    obsolete: BTreeSet<Name>,
    unassigned: BTreeSet<Name>,
}

impl Pool {
    pub(super) fn has_worker(&self, name: &str) -> bool {
        self.workers.contains_key(name)
    }

    pub(super) fn has_task(&self, name: &str) -> bool {
        self.tasks.contains_key(name)
    }

    pub(super) fn workers(&self) -> usize {
        self.workers.len()
    }

    pub(super) fn entries(&self) -> usize {
        self.workers.len() + self.tasks.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries() == 0 && self.assignments.is_empty()
    }

    pub(super) fn set_worker(&mut self, name: &str, lease: Option<i64>) {
        if set(&mut self.workers, name.into(), lease) == lease {
            return;
        }
        for task in self.held.get(name).cloned().unwrap_or_default() {
            self.unindex(&task);
            self.index(task);
        }
    }

    pub(super) fn set_task(&mut self, name: &str, revision: Option<i64>) {
        let task = Name::from(name);
        self.unindex(&task);
        set(&mut self.tasks, task.clone(), revision);
        self.index(task);
    }

    pub(super) fn set_assignment(&mut self, task: &str, assignment: Option<Assignment>) {
        let task = Name::from(task);
        self.unindex(&task);
        set(&mut self.assignments, task.clone(), assignment);
        self.index(task);
    }

    /// Returns at most `limit` decisions, for distinct tasks. Tasks that do not run come first.
    pub(super) fn plan(&self, limit: usize) -> Vec<Decision<'_>> {
        let obsolete = self.obsolete.iter().map(|task| self.stop(task));
        self.assign().chain(obsolete).chain(self.excess().map(|task| self.stop(task))).take(limit).collect()
    }

    /// Gives each unassigned task to the worker that has the fewest.
    fn assign(&self) -> impl Iterator<Item = Decision<'_>> {
        let mut loads: BinaryHeap<_> =
            self.workers.iter().map(|(name, lease)| Reverse((self.load(name), name, *lease))).collect();
        self.unassigned.iter().map_while(move |task| {
            let Reverse((load, worker, lease)) = loads.pop()?;
            loads.push(Reverse((load + 1, worker, lease)));
            Some(Decision { worker, task, lease, stop: false })
        })
    }

    /// Returns the newest tasks of each worker that has more than its share.
    ///
    /// If the tasks do not divide evenly, the larger shares go to the busiest workers, which saves moves. `assign` never
    /// takes a worker beyond its share, so the two do not undo each other.
    fn excess(&self) -> impl Iterator<Item = &Name> {
        let workers = self.workers.len().max(1);
        let share = self.tasks.len() / workers;
        let larger = self.tasks.len() % workers;
        let mut busy: Vec<_> = self.running.values().filter(|tasks| tasks.len() > share).collect();
        busy.sort_by_key(|tasks| Reverse(tasks.len()));
        busy.into_iter().enumerate().flat_map(move |(rank, tasks)| {
            tasks.iter().rev().take(tasks.len() - share - usize::from(rank < larger)).map(|(_, task)| task)
        })
    }

    fn stop<'a>(&'a self, task: &'a str) -> Decision<'a> {
        let assignment = &self.assignments[task];
        Decision { worker: &assignment.worker, task, lease: assignment.lease, stop: true }
    }

    fn load(&self, worker: &str) -> usize {
        self.running.get(worker).map_or(0, BTreeSet::len)
    }

    /// Adds a task to the derived sets.
    fn index(&mut self, task: Name) {
        let written = self.tasks.get(&task);
        let Some(assignment) = self.assignments.get(&task) else {
            if written.is_some() {
                self.unassigned.insert(task);
            }
            return;
        };
        self.held.entry(assignment.worker.clone()).or_default().insert(task.clone());
        if assignment.stopping {
            return;
        }
        let is_current = written.is_some_and(|revision| *revision < assignment.token);
        if is_current && self.workers.get(&assignment.worker) == Some(&assignment.lease) {
            self.running.entry(assignment.worker.clone()).or_default().insert((assignment.token, task));
        } else {
            self.obsolete.insert(task);
        }
    }

    /// Removes a task from the derived sets.
    fn unindex(&mut self, task: &Name) {
        self.unassigned.remove(task);
        self.obsolete.remove(task);
        if let Some(assignment) = self.assignments.get(task) {
            remove(&mut self.held, &assignment.worker, task);
            remove(&mut self.running, &assignment.worker, &(assignment.token, task.clone()));
        }
    }
}

fn set<V>(map: &mut BTreeMap<Name, V>, name: Name, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert(name, value),
        None => map.remove(&name),
    }
}

fn remove<T: Ord>(sets: &mut BTreeMap<Name, BTreeSet<T>>, name: &str, item: &T) {
    if sets.get_mut(name).is_some_and(|set| set.remove(item) && set.is_empty()) {
        sets.remove(name);
    }
}
