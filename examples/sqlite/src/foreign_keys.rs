//! Suspends foreign keys within one transaction, so that a table can be rebuilt, and checks them at its end.

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OptionalExtension};

use crate::sandbox::Sandbox;
use crate::sql::{self, Error, Outcome, Statement};

const MISSING_PARENTS: &str = r#"
    SELECT 1 FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS reference
    WHERE child.type = 'table'
    AND lower(reference."table") NOT IN (SELECT lower(name) FROM sqlite_schema WHERE type = 'table')"#;
/// Without an argument, the pragma visits the tables in the order of the connection's schema cache.
const ORPHANS: &str = "
    SELECT child.name, orphan.parent FROM sqlite_schema AS child, pragma_foreign_key_check(child.name) AS orphan
    WHERE child.type = 'table'";

pub(crate) struct ForeignKeys<'a> {
    connection: &'a Connection,
    sandbox: &'a Sandbox,
    is_enforced: bool,
    needs_check: bool,
    /// No statement has followed `PRAGMA foreign_keys = OFF`.
    is_pragma_unused: bool,
}

impl<'a> ForeignKeys<'a> {
    pub(crate) fn new(connection: &'a Connection, sandbox: &'a Sandbox) -> Self {
        Self { connection, sandbox, is_enforced: true, needs_check: false, is_pragma_unused: false }
    }

    /// Handles a pragma, and passes any other statement to `run`.
    pub(crate) fn run(
        &mut self,
        statement: &Statement,
        run: impl FnOnce() -> Result<Outcome, Error>,
    ) -> Result<Outcome, Error> {
        self.is_pragma_unused = false;
        if statement.starts_with("pragma") {
            return self.pragma(statement).map(|()| Outcome::default());
        }
        if !(self.is_enforced && statement.starts_with("drop")) {
            return run();
        }
        // SQLite would first delete the table's rows, and with them those of its children.
        self.enforce(false)?;
        let outcome = run()?;
        self.enforce(true)?;
        self.needs_check |= self.sandbox.suspend(|| self.connection.prepare(MISSING_PARENTS)?.exists([]))?;
        Ok(outcome)
    }

    /// Enforces the keys again, and rejects a transaction that leaves one violated.
    pub(crate) fn finish<T>(mut self, result: Result<T, Error>) -> Result<T, Error> {
        self.enforce(true)?;
        let value = result?;
        sql::require(
            !self.is_pragma_unused,
            format_args!("PRAGMA foreign_keys ends with its transaction; send the other statements after it"),
        )?;
        if !self.needs_check {
            return Ok(value);
        }
        match self.connection.query_row(ORPHANS, [], |row| <(String, String)>::try_from(row)).optional()? {
            None => Ok(value),
            Some((child, parent)) => Err(Error::Rejected(format!(
                "FOREIGN KEY constraint failed: rows of {child} have no parent in {parent}; delete them, or restore \
                 their parents in the same transaction"
            ))),
        }
    }

    fn pragma(&mut self, statement: &Statement) -> Result<(), Error> {
        let text = sql::skip_comments(&statement.sql).to_ascii_lowercase();
        let words = text.split(|letter: char| letter.is_ascii_whitespace() || "=()'\";".contains(letter));
        match words.filter(|word| !word.is_empty()).collect::<Vec<_>>()[..] {
            ["pragma", "foreign_keys", "on" | "1" | "true" | "yes"] => self.enforce(true)?,
            ["pragma", "foreign_keys", "off" | "0" | "false" | "no"] => {
                self.needs_check = true;
                self.is_pragma_unused = true;
                self.enforce(false)?;
            }
            ["pragma", "foreign_key_check"] => self.needs_check = true,
            _ => {
                let message = "this PRAGMA is not supported; only foreign_keys = ON or OFF and foreign_key_check are";
                return Err(Error::Rejected(message.into()));
            }
        }
        Ok(())
    }

    /// Unlike SQLite's pragma, this works inside the batch's open transaction.
    fn enforce(&mut self, is_enforced: bool) -> rusqlite::Result<()> {
        if std::mem::replace(&mut self.is_enforced, is_enforced) != is_enforced {
            self.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, is_enforced)?;
            self.connection.flush_prepared_statement_cache();
        }
        Ok(())
    }
}
