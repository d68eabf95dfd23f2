//! Tests a state machine by comparing several instances with one reference run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tempfile::TempDir;

use crate::limits::CHUNK_BYTES_MAX;
use crate::{RowChange, StateMachine};

/// The library's own entries leave gaps between the indexes of commands.
const INDEX_STEP: u64 = 2;
/// The group time between two commands.
const TIME_STEP: Duration = Duration::from_millis(10);
/// How many deadlines are reached after the last command. A periodic state machine never runs out of them.
const DEADLINES_MAX: usize = 16;

/// A part of the [`StateMachine`] contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rule {
    /// The check could not run.
    Setup,
    /// The same commands give the same answers and state, in any batches and in any role.
    Determinism,
    /// A reopened state is exactly that of the index that `recover` returns.
    Recover,
    /// `recover` returns the library's rows as `commit` and `Restore::finish` left them at that index.
    Rows,
    /// A snapshot has valid chunks, and does not change when later commands are applied.
    Snapshot,
    /// A restore replaces the whole state, and only when it is finished.
    Restore,
    /// A state machine with deadlines uses time, and its next deadline is part of its state.
    Time,
}

/// The first defect that [`check_state_machine`] found.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("state machine check failed: rule={rule:?}: {detail}")]
#[non_exhaustive]
pub struct Violation {
    /// The rule that does not hold.
    pub rule: Rule,
    /// What was expected and what was found.
    pub detail: String,
}

/// The result of a successful [`check_state_machine`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Conformance {
    /// Whether committed state survived reopening. Losing it is allowed, so assert this for a durable state machine.
    pub is_durable: bool,
}

/// Checks a state machine's determinism, recovery, rows, snapshots and restores.
///
/// `open` creates an instance that keeps any durable state in the given directory. States are compared through
/// `queries`, so these should cover everything that `commands` change; include overwrites and deletions. An instance is
/// dropped before it is reopened, so the check does not simulate a power failure.
///
/// If the state machine [uses time](StateMachine::uses_time), 10 ms pass before each command. After the last one, the
/// time advances to each of the next 16 deadlines.
///
/// # Errors
/// The first violation, or [`Rule::Setup`] with fewer than two commands or if no query shows their effect.
pub fn check_state_machine<M: StateMachine>(
    open: impl Fn(&Path) -> M,
    commands: &[impl AsRef<[u8]>],
    queries: &[impl AsRef<[u8]>],
) -> Result<Conformance, Violation> {
    let commands: Vec<_> = commands.iter().map(|command| Bytes::copy_from_slice(command.as_ref())).collect();
    let (end, queries) = (commands.len(), queries.iter().map(AsRef::as_ref).collect());
    let mut check = Check { open: &open, steps: Vec::new(), queries, answers: Vec::new(), states: Vec::new() };
    check.record_reference(commands)?;
    check.determinism()?;
    let points = BTreeSet::from([0, 1, end / 2, end - 1, end, check.steps.len()]);
    let mut is_durable = false;
    for &done in &points {
        is_durable |= check.recovery(done)?;
    }
    for &done in &points {
        for &behind in points.range(..done) {
            check.restore(behind, done)?;
        }
    }
    check.snapshot_isolation(end / 2)?;
    Ok(Conformance { is_durable })
}

#[derive(PartialEq)]
struct State {
    /// The answer to each query, or `None` for an error, whose text may differ between instances.
    answers: Vec<Option<Bytes>>,
    next_deadline: Option<Duration>,
}

/// A tick, a command, or a tick and then a command.
struct Step {
    now: Option<Duration>,
    command: Option<Bytes>,
}

struct Check<'a, M> {
    open: &'a dyn Fn(&Path) -> M,
    steps: Vec<Step>,
    queries: Vec<&'a [u8]>,
    /// The reference run's answer in each step.
    answers: Vec<Option<Bytes>>,
    /// Its state after each number of steps, from zero.
    states: Vec<State>,
}

struct Instance<M> {
    machine: M,
    /// The number of steps in its state.
    done: usize,
    dir: TempDir,
}

impl<M: StateMachine> Check<'_, M> {
    fn record_reference(&mut self, commands: Vec<Bytes>) -> Result<(), Violation> {
        let (mut instance, count) = (self.empty()?, commands.len());
        let mut now = instance.machine.uses_time().then_some(Duration::ZERO);
        self.states.push(self.state(&instance));
        for command in commands {
            now = now.map(|now| now + TIME_STEP);
            self.record_step(&mut instance, Step { now, command: Some(command) })?;
        }
        if now.is_none() && self.states.iter().any(|state| state.next_deadline.is_some()) {
            return Err(Rule::Time.broken("next_deadline returned a deadline, but uses_time returned false"));
        }
        for _ in 0..DEADLINES_MAX {
            let Some(deadline) = instance.machine.next_deadline() else { break };
            now = now.max(Some(deadline));
            self.record_step(&mut instance, Step { now, command: None })?;
        }
        if count < 2 || self.states.iter().all(|state| state.answers == self.states[0].answers) {
            let counts = format!("commands={count} queries={}", self.queries.len());
            return Err(
                Rule::Setup.broken(format!("{counts}; pass at least 2 commands, and a query that shows their effect"))
            );
        }
        Ok(())
    }

    fn record_step(&mut self, instance: &mut Instance<M>, step: Step) -> Result<(), Violation> {
        self.steps.push(step);
        self.answers.push(self.apply_next(instance, Rule::Setup)?);
        instance.commit(instance.done - 1, Rule::Setup)?;
        self.states.push(self.state(instance));
        Ok(())
    }

    fn determinism(&self) -> Result<(), Violation> {
        let (mut stepwise, mut leader) = (self.empty()?, self.empty()?);
        (1..=self.steps.len()).try_for_each(|done| self.advance(&mut stepwise, done, Rule::Determinism))?;
        leader.machine.leadership(true);
        self.advance(&mut leader, self.steps.len(), Rule::Determinism)
    }

    /// Reopens after `done` commands and an unfinished batch. Returns whether any state survived.
    fn recovery(&self, done: usize) -> Result<bool, Violation> {
        let mut instance = self.at(done)?;
        if done < self.steps.len() {
            self.apply_next(&mut instance, Rule::Recover)?;
        }
        let mut instance = self.reopen(instance, done)?;
        let survived = instance.done > 0;
        self.advance(&mut instance, self.steps.len(), Rule::Recover)?;
        Ok(survived)
    }

    /// Restores a snapshot of `done` commands into instances that have `behind`.
    fn restore(&self, behind: usize, done: usize) -> Result<(), Violation> {
        let (chunks, rule) = (self.snapshot(done, done)?, Rule::Restore);
        let mut target = self.at(behind)?;
        target.restore(&chunks, None)?;
        self.expect_state(&target, rule, "after an abandoned restore")?;
        target.restore(&chunks, Some(done))?;
        self.expect_state(&target, rule, "after a restore")?;
        self.advance(&mut target, self.steps.len(), rule)?;

        let mut target = self.at(behind)?;
        target.restore(&chunks, Some(done))?;
        self.reopen(target, done).map(drop)
    }

    fn snapshot_isolation(&self, done: usize) -> Result<(), Violation> {
        let mut target = self.empty()?;
        target.restore(&self.snapshot(done, self.steps.len())?, Some(done))?;
        self.expect_state(&target, Rule::Snapshot, "in a snapshot that was written out after later commands")
    }

    /// Takes a snapshot after `taken` commands, and writes it out after `written`.
    fn snapshot(&self, taken: usize, written: usize) -> Result<Vec<Bytes>, Violation> {
        let (mut source, mut chunks, rule) = (self.at(taken)?, Vec::new(), Rule::Snapshot);
        let snapshot = source.machine.snapshot().map_err(|error| rule.broken(error))?;
        self.advance(&mut source, written, rule)?;
        let mut collect = |chunk| {
            chunks.push(chunk);
            Ok(())
        };
        snapshot.write_to(&mut collect).map_err(|error| rule.broken(error))?;
        match chunks.iter().map(Bytes::len).find(|size| !(1..=CHUNK_BYTES_MAX).contains(size)) {
            Some(size) => Err(rule.broken(format!("a chunk has {size} bytes; write 1 to {CHUNK_BYTES_MAX} at a time"))),
            None => Ok(chunks),
        }
    }

    fn empty(&self) -> Result<Instance<M>, Violation> {
        let dir = TempDir::with_prefix("bequest-check-").map_err(|error| Rule::Setup.broken(error))?;
        let mut machine = (self.open)(dir.path());
        let recovered = machine.recover().map_err(|error| Rule::Recover.broken(error))?;
        Rule::Recover.expect("the result of recover in an empty directory", &Default::default(), &recovered)?;
        Ok(Instance { machine, done: 0, dir })
    }

    /// Returns a new instance that has committed `done` commands one by one.
    fn at(&self, done: usize) -> Result<Instance<M>, Violation> {
        let mut instance = self.empty()?;
        (1..=done).try_for_each(|done| self.advance(&mut instance, done, Rule::Determinism))?;
        Ok(instance)
    }

    /// The state may go back to any commit, but not beyond the last one, which had `committed` commands.
    fn reopen(&self, instance: Instance<M>, committed: usize) -> Result<Instance<M>, Violation> {
        let Instance { machine, dir, .. } = instance;
        drop(machine);
        let mut machine = (self.open)(dir.path());
        let recovered = machine.recover().map_err(|error| Rule::Recover.broken(error))?;
        let Some(done) = (0..=committed).find(|done| index(*done) == recovered.applied) else {
            return Err(
                Rule::Recover.broken(format!("recovered index {} was never passed to commit", recovered.applied))
            );
        };
        let instance = Instance { machine, done, dir };
        self.expect_state(&instance, Rule::Recover, "after reopening")?;
        Rule::Rows.expect(
            format!("the rows at index {}", index(done)),
            &rows(done),
            &recovered.rows.into_iter().collect(),
        )?;
        Ok(instance)
    }

    /// Applies commands as one batch until `done` are in the state, and compares the results with the reference.
    fn advance(&self, instance: &mut Instance<M>, done: usize, rule: Rule) -> Result<(), Violation> {
        let before = instance.done;
        for number in before..done {
            let answer = self.apply_next(instance, rule)?;
            rule.expect(format!("the answer to commands[{number}]"), &self.answers[number], &answer)?;
        }
        if before < done {
            instance.commit(before, rule)?;
        }
        self.expect_state(instance, rule, "after a commit")
    }

    fn apply_next(&self, instance: &mut Instance<M>, rule: Rule) -> Result<Option<Bytes>, Violation> {
        let Step { now, command } = &self.steps[instance.done];
        instance.done += 1;
        let (machine, index) = (&mut instance.machine, index(instance.done));
        if let Some(now) = *now {
            // A command follows its tick, and the call is repeated for it.
            let first = index - u64::from(command.is_some());
            (first..=index)
                .try_for_each(|index| machine.advance_time(index, now))
                .map_err(|error| rule.broken(error))?;
        }
        command
            .as_ref()
            .map(|command| machine.try_apply(index, command))
            .transpose()
            .map_err(|error| rule.broken(error))
    }

    fn state(&self, instance: &Instance<M>) -> State {
        let answers = self.queries.iter().map(|query| instance.machine.query(query).ok()).collect();
        State { answers, next_deadline: instance.machine.next_deadline() }
    }

    fn expect_state(&self, instance: &Instance<M>, rule: Rule, when: &str) -> Result<(), Violation> {
        let (done, found) = (instance.done, self.state(instance));
        let (expected, commands) = (&self.states[done], self.answers[..done].iter().flatten().count());
        let when = match done - commands {
            0 => format!("at {commands} commands, {when}"),
            deadlines => format!("at {commands} commands and {deadlines} deadlines, {when}"),
        };
        for (number, (expected, found)) in expected.answers.iter().zip(&found.answers).enumerate() {
            rule.expect(format!("queries[{number}] {when}"), expected, found)?;
        }
        Rule::Time.expect(format!("next_deadline {when}"), &expected.next_deadline, &found.next_deadline)
    }
}

impl<M: StateMachine> Instance<M> {
    /// Commits the batch that started after `before` commands.
    fn commit(&mut self, before: usize, rule: Rule) -> Result<(), Violation> {
        let (old, new) = (rows(before), rows(self.done));
        let changed: BTreeSet<_> = old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).collect();
        let changes: Vec<RowChange> = changed.into_iter().map(|key| (key.clone(), new.get(key).cloned())).collect();
        self.machine.commit(index(self.done), &changes).map_err(|error| rule.broken(error))
    }

    /// Writes the chunks, and then finishes the restore at `finish_at` commands or abandons it.
    fn restore(&mut self, chunks: &[Bytes], finish_at: Option<usize>) -> Result<(), Violation> {
        let failed = |error| Rule::Restore.broken(error);
        let mut restore = self.machine.restore().map_err(failed)?;
        chunks.iter().try_for_each(|chunk| restore.write(chunk.clone())).map_err(failed)?;
        let Some(done) = finish_at else { return Ok(()) };
        self.done = done;
        restore.finish(index(done), &Vec::from_iter(rows(done))).map_err(failed)
    }
}

impl Rule {
    fn broken(self, detail: impl Display) -> Violation {
        Violation { rule: self, detail: detail.to_string() }
    }

    fn expect<T: PartialEq + Debug>(self, what: impl Display, expected: &T, found: &T) -> Result<(), Violation> {
        if expected == found {
            return Ok(());
        }
        Err(self.broken(format!(
            "{what}: expected {:.300}, found {:.300}",
            format!("{expected:?}"),
            format!("{found:?}")
        )))
    }
}

fn index(done: usize) -> u64 {
    done as u64 * INDEX_STEP
}

/// The rows after `done` commands. Each batch keeps one, overwrites one, and replaces one. None is valid UTF-8.
fn rows(done: usize) -> BTreeMap<Bytes, Bytes> {
    let bytes = |kind: u8, number: usize| Bytes::from([&[kind, 0xff, b'\n'][..], &number.to_be_bytes()].concat());
    let rows = [(bytes(0, 0), bytes(0, 0)), (bytes(1, 0), bytes(1, done)), (bytes(2, done), bytes(2, 0))];
    rows.into_iter().filter(|_| done > 0).collect()
}
