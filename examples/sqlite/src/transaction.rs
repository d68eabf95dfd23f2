//! Runs the statements of one transaction within its limits.

use bequest::Stamp;
use rusqlite::limits::Limit;
use rusqlite::{CachedStatement, Connection, ErrorCode, StatementStatus};

use crate::foreign_keys::ForeignKeys;
use crate::limits::Limits;
use crate::sandbox::Sandbox;
use crate::sql::{self, Error, Outcome, Room, Statement, VALUE_BYTES_MAX, has_code};

const RESULT_BYTES_MAX: usize = 512 << 10;
/// Preparing a statement takes steps only if it is not cached, so they are not counted. This is far more than it needs.
const PREPARE_STEPS_MAX: i64 = 2_000_000;
/// The interrupt is imprecise, so it only ends what is well past the limit. The statement's own count decides.
const INTERRUPT_MARGIN_STEPS: i64 = 5000;

pub(crate) struct Transaction {
    pub(crate) statements: Vec<Statement>,
    pub(crate) stamp: Stamp,
    pub(crate) limits: Limits,
}

impl Transaction {
    /// After an error, the caller must roll back. [`Error::TooBig`] asks for another attempt with wider limits.
    pub(crate) fn run(&self, connection: &Connection, sandbox: &Sandbox) -> Result<Vec<Outcome>, Error> {
        let limits = self.limits;
        let room = Room::new(RESULT_BYTES_MAX);
        let mut attempt = Attempt { connection, sandbox, limits, room, steps_left: limits.steps() };
        let mut foreign_keys = ForeignKeys::new(connection, sandbox);
        let result = sandbox.run(self.stamp, || {
            let results = self.statements.iter().zip(1..).map(|(statement, number)| {
                let result = match limits.is_legacy {
                    true => attempt.run(statement),
                    false => foreign_keys.run(statement, || attempt.run(statement)),
                };
                result.map_err(|error| match error {
                    Error::Rejected(message) => Error::Rejected(format!("statement {number}: {message}")),
                    other => other,
                })
            });
            results.collect()
        });
        foreign_keys.finish(result)
    }
}

struct Attempt<'a> {
    connection: &'a Connection,
    sandbox: &'a Sandbox,
    limits: Limits,
    room: Room,
    steps_left: i64,
}

impl<'a> Attempt<'a> {
    fn run(&mut self, statement: &Statement) -> Result<Outcome, Error> {
        let changes_schema = statement.check()?;
        let changes_before = self.connection.total_changes();
        let result = match self.limits.is_legacy {
            true => self.run_legacy(statement),
            false => self.run_current(statement),
        };
        if changes_schema {
            // A stale statement takes a few steps more than a new one, and reports some errors in another order.
            self.connection.flush_prepared_statement_cache();
        }
        sql::require(
            self.steps_left >= 0 && !has_code(&result, ErrorCode::OperationInterrupted),
            format_args!("transaction exceeds {} steps; split it or add an index", self.limits.steps()),
        )?;
        Ok(Outcome { changes: self.connection.total_changes() - changes_before, ..result? })
    }

    fn run_current(&mut self, statement: &Statement) -> Result<Outcome, Error> {
        let mut prepared = self.prepare(statement)?;
        let plan = self.sandbox.plan();
        if plan.is_recursive {
            let result = self.narrowed(|this| this.step(statement, &mut prepared, this.limits.value_kib()));
            // The sandbox would not see the plan of a cached statement.
            prepared.discard();
            return result;
        }
        // A schema change cannot be split, and the size of its table bounds its work. `CREATE TABLE AS` has no bound.
        let is_free = statement.changes_schema() && !(statement.starts_with("create") && plan.selects);
        self.step(statement, &mut prepared, if is_free { 0 } else { 1 }).map_err(|error| match error {
            Error::TooBig => Error::Rejected(error.to_string()),
            other => other,
        })
    }

    fn run_legacy(&mut self, statement: &Statement) -> Result<Outcome, Error> {
        let mut prepared = self.narrowed(|this| Ok(this.prepare(statement)))?;
        if has_code(&prepared, ErrorCode::OutOfMemory) {
            // A default exceeds the limit on values. Continue like a replica that has the statement in its cache.
            prepared = self.prepare(statement);
        }
        let mut prepared = prepared?;
        self.narrowed(|this| this.step(statement, &mut prepared, 1))
    }

    fn prepare(&self, statement: &Statement) -> Result<CachedStatement<'a>, Error> {
        self.sandbox.start(PREPARE_STEPS_MAX);
        Ok(self.connection.prepare_cached(&statement.sql)?)
    }

    /// Runs a statement, and counts each of its steps `cost` times.
    fn step(&mut self, statement: &Statement, prepared: &mut CachedStatement<'_>, cost: i64) -> Result<Outcome, Error> {
        self.sandbox.start(self.steps_left.checked_div(cost).map_or(i64::MAX, |steps| steps + INTERRUPT_MARGIN_STEPS));
        let result = statement.run(prepared, &mut self.room);
        self.steps_left -= cost * i64::from(prepared.reset_status(StatementStatus::VmStep));
        result
    }

    /// Runs `work` under the lower limit on values.
    fn narrowed<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        self.connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, self.limits.value_bytes)?;
        let result = work(self);
        self.connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX)?;
        // SQLite reports some texts above the limit as a failed allocation.
        if self.limits.value_bytes < VALUE_BYTES_MAX && has_code(&result, ErrorCode::OutOfMemory) {
            return Err(Error::TooBig);
        }
        result
    }
}
