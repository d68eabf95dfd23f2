//! Tests a state machine by comparing several instances with one reference run.

mod step;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tempfile::TempDir;

use self::step::{Effect, Step};
use crate::limits::CHUNK_BYTES_MAX;
use crate::state_machine::traits::CopyIndex;
use crate::state_machine::version::FIRST_VERSION;
use crate::{Recovered, RowChange, StateMachine};

/// The library's own entries leave gaps between the indexes of commands.
const INDEX_STEP: u64 = 2;
/// The group time between two commands.
const TIME_STEP: Duration = Duration::from_millis(10);
/// How many deadlines are reached after the last command. A periodic state machine never runs out of them.
const DEADLINES_MAX: usize = 16;
/// The commands run at the oldest supported version, and at this many of the newest.
const NEWEST_VERSIONS: usize = 3;
/// Enough for a clock with a resolution of one second to advance, even if it is updated only every few milliseconds.
const CLOCK_PAUSE: Duration = Duration::from_millis(1_020);
/// The index of a later entry without a command. It is round, for a state machine that digests every so many entries.
const DIGEST_INDEX: u64 = (1 << 24) * 15_625 * 9 * 7;

/// A part of the [`StateMachine`] contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rule {
    /// The check could not run.
    Setup,
    /// The same commands give the same answers and state, in any batches, in any role and at any time.
    Determinism,
    /// A reopened state is exactly that of the index that `recover` returns.
    Recover,
    /// `recover` returns the library's rows as `commit` and `Restore::finish` left them at that index.
    Rows,
    /// A snapshot has valid chunks, and does not change when later commands are applied. A copy that is
    /// declared as late may have those commands, if it has their rows too.
    Snapshot,
    /// A restore replaces the whole state and the applied index, and only when it is finished.
    Restore,
    /// A state machine with deadlines uses time, and its next deadline is part of its state.
    Time,
    /// Equal states have equal digests, however they were reached.
    Digest,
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

/// Checks a state machine's determinism, recovery, rows, snapshots, restores and digests.
///
/// `open` creates an instance that keeps any durable state in the given directory. States are compared through
/// `queries`, so these should cover everything that `commands` change; include overwrites and deletions. An instance is
/// dropped before it is reopened, so the check does not simulate a power failure.
///
/// If the state machine [uses time](StateMachine::uses_time), 10 ms pass before each command. After the last one, the
/// time advances to each of the next 16 deadlines. If it [uses stamps](StateMachine::uses_stamps), each command gets
/// one, and their times sometimes go back. If it supports several [versions](StateMachine::supported_versions), it is
/// upgraded through all of them, and the commands run at the oldest and at each of the three newest.
///
/// The check blocks for at least a second, to detect a state machine that reads a clock.
///
/// # Errors
/// The first violation, or [`Rule::Setup`] with fewer than two commands or if no query shows their effect.
pub fn check_state_machine<M: StateMachine>(
    open: impl Fn(&Path) -> M,
    commands: &[impl AsRef<[u8]>],
    queries: &[impl AsRef<[u8]>],
) -> Result<Conformance, Violation> {
    let commands: Vec<_> = commands.iter().map(|command| Bytes::copy_from_slice(command.as_ref())).collect();
    let queries = queries.iter().map(AsRef::as_ref).collect();
    let mut check = Check { open: &open, steps: Vec::new(), queries, effects: Vec::new(), states: Vec::new() };
    let end = check.record_reference(&commands)?;
    check.determinism()?;
    let mut points = BTreeSet::from([0, 1, end / 2, end - 1, end, check.steps.len()]);
    if let Some(upgrade) = check.steps.iter().rposition(|step| matches!(step, Step::Upgrade(_))) {
        points.extend([upgrade, upgrade + 1]);
    }
    let mut is_durable = false;
    for &done in &points {
        let has_survived = check.recovery(done)?;
        if has_survived {
            is_durable = true;
        }
    }
    for &done in &points {
        for &behind in points.range(..done) {
            check.restore(behind, done)?;
        }
    }
    check.snapshot_isolation(end / 2)?;
    check.restore_arguments(end)?;
    Ok(Conformance { is_durable })
}

type Rows = BTreeMap<Bytes, Bytes>;

struct State {
    /// The answer to each query, or `None` for an error, whose text may differ between instances.
    answers: Vec<Option<Bytes>>,
    next_deadline: Option<Duration>,
    digest: Option<u64>,
}

struct Check<'a, M> {
    open: &'a dyn Fn(&Path) -> M,
    steps: Vec<Step>,
    queries: Vec<&'a [u8]>,
    /// The effect of each step in the reference run.
    effects: Vec<Effect>,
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
    /// Returns the number of steps up to the last command.
    fn record_reference(&mut self, commands: &[Bytes]) -> Result<usize, Violation> {
        let mut instance = self.empty()?;
        let count = commands.len();
        let mut now = instance.machine.uses_time().then_some(Duration::ZERO);
        let uses_stamps = instance.machine.uses_stamps();
        let versions = instance.machine.supported_versions();
        if versions.is_empty() || *versions.start() < FIRST_VERSION || *versions.end() > u16::MAX.into() {
            let remedy = format!("return a range within {FIRST_VERSION}..={}", u16::MAX);
            return Err(Rule::Setup.broken(format!("supported_versions={versions:?}; {remedy}")));
        }
        let tested: BTreeSet<_> = versions.clone().rev().take(NEWEST_VERSIONS).chain([*versions.start()]).collect();
        let mut current = FIRST_VERSION;
        self.states.push(self.state(&instance));
        for version in tested {
            if version > current {
                self.record_step(&mut instance, Step::Upgrade(current + 1..=version))?;
                current = version;
            }
            for (number, data) in commands.iter().cloned().enumerate() {
                now = now.map(|now| now + TIME_STEP);
                let stamp = uses_stamps.then(|| step::stamp(self.steps.len()));
                self.record_step(&mut instance, Step::Command { number, data, now, stamp })?;
            }
        }
        let end = self.steps.len();
        if now.is_none() && self.states.iter().any(|state| state.next_deadline.is_some()) {
            return Err(Rule::Time.broken("next_deadline returned a deadline, but uses_time returned false"));
        }
        for _ in 0..DEADLINES_MAX {
            let Some(deadline) = instance.machine.next_deadline() else { break };
            let reached = deadline.max(now.unwrap_or_default());
            now = Some(reached);
            self.record_step(&mut instance, Step::Tick(reached))?;
        }
        if count < 2 || self.states.iter().all(|state| state.answers == self.states[0].answers) {
            let counts = format!("commands={count} queries={}", self.queries.len());
            return Err(
                Rule::Setup.broken(format!("{counts}; pass at least 2 commands, and a query that shows their effect"))
            );
        }
        Ok(end)
    }

    fn record_step(&mut self, instance: &mut Instance<M>, step: Step) -> Result<(), Violation> {
        self.steps.push(step);
        self.effects.push(self.apply_next(instance, Rule::Setup)?);
        instance.commit(instance.done - 1, Rule::Setup)?;
        self.states.push(self.state(instance));
        Ok(())
    }

    fn determinism(&self) -> Result<(), Violation> {
        let mut stepwise = self.empty()?;
        let mut leader = self.empty()?;
        for done in 1..=self.steps.len() {
            self.advance(&mut stepwise, done, Rule::Determinism)?;
        }
        leader.machine.leadership(true);
        self.advance(&mut leader, self.steps.len(), Rule::Determinism)?;

        // The instances that are open during the pause expose a state machine that measures time from its start, or
        // between commands.
        let waiting = [self.empty()?, self.at(1)?, self.at(self.steps.len() / 2)?, leader];
        #[expect(clippy::disallowed_methods, reason = "the passing of real time is what is tested")]
        std::thread::sleep(CLOCK_PAUSE);
        let opened_later = self.empty()?;
        for mut late in waiting.into_iter().chain([opened_later]) {
            self.advance(&mut late, self.steps.len(), Rule::Determinism).map_err(|Violation { rule, detail }| {
                rule.broken(format!("{detail}, one second later; use stamps or group time instead of a clock"))
            })?;
        }
        Ok(())
    }

    /// Reopens after `done` commands and an unfinished batch. Returns whether any state survived.
    fn recovery(&self, done: usize) -> Result<bool, Violation> {
        let mut instance = self.at(done)?;
        let flush = instance.machine.begin_flush();
        let is_flushed = flush.is_some();
        if let Some(job) = flush {
            job().map_err(|error| Rule::Recover.broken(format!("flush: {error}")))?;
        }
        if done < self.steps.len() {
            self.apply_next(&mut instance, Rule::Recover)?;
        }
        let mut instance = self.reopen(instance, done)?;
        if is_flushed {
            Rule::Recover.expect("the index after a flush and reopening", &index(done), &index(instance.done))?;
        }
        let survived = instance.done > 0;
        self.advance(&mut instance, self.steps.len(), Rule::Recover)?;
        Ok(survived)
    }

    /// Restores a snapshot of `done` commands into instances that have `behind`.
    fn restore(&self, behind: usize, done: usize) -> Result<(), Violation> {
        let chunks = self.snapshot(done, done)?;
        let rule = Rule::Restore;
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

    /// Finishes restores with other rows and another index than the snapshot's source had. A snapshot that is a copy of
    /// a database contains the source's, which may bind it to another group.
    fn restore_arguments(&self, done: usize) -> Result<(), Violation> {
        let chunks = self.snapshot(done, done)?;
        for applied in [index(done), index(done) + 1] {
            let mut target = self.empty()?;
            let rows = rows(done + 1);
            match target.restore_as(&chunks, Some((applied, &rows))) {
                // A state machine that compares the index with the one in its snapshot does not ignore it.
                Err(_) if applied != index(done) => continue,
                result => result?,
            }
            let (_, recovered) = self.recover(target)?;
            if recovered != Recovered::default() {
                let what = |what| format!("{what} after reopening, which Restore::finish must take from its arguments");
                Rule::Restore.expect(what("the applied index"), &applied, &recovered.applied)?;
                Rule::Rows.expect(what("the rows"), &rows, &recovered.rows.into_iter().collect())?;
            }
        }
        Ok(())
    }

    fn snapshot_isolation(&self, done: usize) -> Result<(), Violation> {
        let rule = Rule::Snapshot;
        let chunks = self.snapshot(done, self.steps.len())?;
        let mut target = self.empty()?;
        let mut restore = target.machine.restore().map_err(|error| rule.broken(error))?;
        for chunk in chunks {
            restore.write(chunk).map_err(|error| rule.broken(error))?;
        }
        // The later commands were one batch, so a late copy has all of them.
        let mut copied = done;
        let mut choose = |own: CopyIndex| {
            if own.check(index(done))?.is_some() {
                copied = self.steps.len();
            }
            Ok(Recovered { applied: index(copied), rows: Vec::from_iter(rows(copied)) })
        };
        restore.finish_choosing(&mut choose).map_err(|error| rule.broken(error))?;
        target.done = copied;
        self.expect_state(&target, rule, "in a snapshot that was written out after later commands")
    }

    /// Takes a snapshot after `taken` commands, and writes it out after `written`.
    fn snapshot(&self, taken: usize, written: usize) -> Result<Vec<Bytes>, Violation> {
        let mut source = self.at(taken)?;
        let mut chunks = Vec::new();
        let rule = Rule::Snapshot;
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
        for step in 1..=done {
            self.advance(&mut instance, step, Rule::Determinism)?;
        }
        Ok(instance)
    }

    /// Drops the state machine, and opens another in its directory.
    fn recover(&self, instance: Instance<M>) -> Result<(Instance<M>, Recovered), Violation> {
        let Instance { machine, done, dir } = instance;
        drop(machine);
        let mut machine = (self.open)(dir.path());
        let recovered = machine.recover().map_err(|error| Rule::Recover.broken(error))?;
        Ok((Instance { machine, done, dir }, recovered))
    }

    /// Reopens an instance and checks what it has recovered. The state may go back to any commit, but not beyond the
    /// last one, which had `committed` commands.
    fn reopen(&self, instance: Instance<M>, committed: usize) -> Result<Instance<M>, Violation> {
        let (instance, recovered) = self.recover(instance)?;
        let Some(done) = (0..=committed).find(|done| index(*done) == recovered.applied) else {
            return Err(
                Rule::Recover.broken(format!("recovered index {} was never passed to commit", recovered.applied))
            );
        };
        let instance = Instance { done, ..instance };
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
        for (step, expected) in self.steps[before..done].iter().zip(&self.effects[before..done]) {
            let found = self.apply_next(instance, rule)?;
            rule.expect(format!("the answer to {step}"), &expected.answer, &found.answer)?;
            expect_digest(format!("after {step}"), expected.digest, found.digest)?;
        }
        if before < done {
            instance.commit(before, rule)?;
        }
        self.expect_state(instance, rule, "after a commit")
    }

    fn apply_next(&self, instance: &mut Instance<M>, rule: Rule) -> Result<Effect, Violation> {
        let step = &self.steps[instance.done];
        instance.done += 1;
        step.apply(&mut instance.machine, index(instance.done)).map_err(|error| rule.broken(format!("{step}: {error}")))
    }

    fn state(&self, instance: &Instance<M>) -> State {
        let answers = self.queries.iter().map(|query| instance.machine.query(query).ok()).collect();
        let next_deadline = instance.machine.next_deadline();
        let digest = instance.machine.state_digest(DIGEST_INDEX);
        State { answers, next_deadline, digest }
    }

    fn expect_state(&self, instance: &Instance<M>, rule: Rule, when: &str) -> Result<(), Violation> {
        let done = instance.done;
        let found = self.state(instance);
        let expected = &self.states[done];
        let when = format!("at {}, {when}", step::describe(&self.steps[..done]));
        for (number, (expected, found)) in expected.answers.iter().zip(&found.answers).enumerate() {
            rule.expect(format!("queries[{number}] {when}"), expected, found)?;
        }
        Rule::Time.expect(format!("next_deadline {when}"), &expected.next_deadline, &found.next_deadline)?;
        expect_digest(when, expected.digest, found.digest)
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
        self.done = finish_at.unwrap_or(self.done);
        let rows = rows(self.done);
        self.restore_as(chunks, finish_at.map(|done| (index(done), &rows)))
    }

    fn restore_as(&mut self, chunks: &[Bytes], finish: Option<(u64, &Rows)>) -> Result<(), Violation> {
        let failed = |error| Rule::Restore.broken(error);
        let mut restore = self.machine.restore().map_err(failed)?;
        for chunk in chunks {
            restore.write(chunk.clone()).map_err(failed)?;
        }
        let Some((applied, rows)) = finish else { return Ok(()) };
        restore.finish(applied, &Vec::from_iter(rows.clone())).map_err(failed)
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

/// Like replicas, compares digests only where both sides have one.
fn expect_digest(when: String, expected: Option<u64>, found: Option<u64>) -> Result<(), Violation> {
    let Some((expected, found)) = expected.zip(found) else { return Ok(()) };
    Rule::Digest.expect(format!("state_digest {when}"), &expected, &found)
}

fn index(done: usize) -> u64 {
    done as u64 * INDEX_STEP
}

/// The rows after `done` commands. Each batch keeps one, overwrites one, and replaces one. None is valid UTF-8.
fn rows(done: usize) -> Rows {
    if done == 0 {
        return Rows::new();
    }
    let bytes = |kind: u8, number: usize| Bytes::from([&[kind, 0xff, b'\n'][..], &number.to_be_bytes()].concat());
    Rows::from([(bytes(0, 0), bytes(0, 0)), (bytes(1, 0), bytes(1, done)), (bytes(2, done), bytes(2, 0))])
}
