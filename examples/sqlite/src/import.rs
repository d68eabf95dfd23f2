//! Turns an existing SQLite file into a state of this service.
//!
//! It copies rows rather than pages. The result then has the page size and the encoding of every other replica, and
//! neither auto-vacuum nor planner statistics, whose effects depend on when a replica commits or restarts.

use std::fs::{self, File};
use std::path::Path;
use std::time::UNIX_EPOCH;

use anyhow::{Context, Error, Result, anyhow, ensure};
use bequest::Stamp;
use bequest::durable::{DurableStateMachine, SyncingWriter};
use rusqlite::config::DbConfig;
use rusqlite::limits::Limit;
use rusqlite::types::ToSqlOutput;
use rusqlite::{Connection, ErrorCode};

use crate::progress::step;
use crate::sql::{self, VALUE_BYTES_MAX};
use crate::wal::beside;
use crate::{Database, Settings, Statement, sandbox, verify};

/// The database itself, and its journals.
const SUFFIXES: [&str; 3] = ["", "-wal", "-journal"];
const LOAD: &str = "load it with `sqlite3 new.db < dump.sql`, and import new.db";

/// Copies the SQLite database at `source` to the new file `target`, which [`Database::open`] can open.
///
/// `source` and its journal are only read. The directory of `target` needs room for a copy, or for two if there is a journal. A table or
/// trigger that would make some writes fail is imported, with a warning on stderr. The progress goes there too.
///
/// # Errors
/// If `source` is missing, corrupt, not a database or being written, or has a definition or a row that a transaction
/// could not create. `target` is then not created.
pub fn import(source: &Path, target: &Path) -> Result<()> {
    convert(source, target).with_context(|| format!("cannot import {}", source.display()))
}

fn convert(source: &Path, target: &Path) -> Result<()> {
    ensure!(!target.exists(), "{} already exists; choose a new path", target.display());
    let scratch = tempfile::tempdir_in(std::path::absolute(target)?.with_file_name(""))?;
    let new_path = scratch.path().join("new");
    let source = source.canonicalize()?;
    ensure!(source.is_file(), "not a regular file");
    let state = |suffix| beside(&source, suffix).metadata().ok().map(|file| (file.len(), file.modified().ok()));
    let before = SUFFIXES.map(state);
    let copied = open_source(&source, scratch.path()).and_then(|old| copy_database(&old, &new_path));
    // A writer also explains any other error.
    ensure!(before == SUFFIXES.map(state), "the file changed while it was read; stop the program that writes it");
    copied?;
    File::open(&new_path)?.sync_all()?;
    Ok(fs::rename(new_path, target)?)
}

/// A source with a journal is copied, because SQLite would write to it, or beside it, to recover that journal.
fn open_source(source: &Path, scratch: &Path) -> Result<Connection> {
    let mut found = Vec::new();
    for suffix in SUFFIXES {
        if beside(source, suffix).try_exists()? {
            found.push(suffix);
        }
    }
    if found == [""] {
        return Ok(verify::open_closed(source)?);
    }
    let copy = scratch.join("old");
    let copy_file = |suffix| {
        let from = File::open(beside(source, suffix))?;
        SyncingWriter::new(File::create(beside(&copy, suffix))?).copy_from(from).map(drop)
    };
    step("copying the file and its journal", Some(&copy), || found.into_iter().try_for_each(copy_file))?;
    Ok(Connection::open(copy)?)
}

fn copy_database(old: &Connection, new_path: &Path) -> Result<()> {
    let pages: u32 = match old.query_row("PRAGMA page_count", [], |row| row.get(0)) {
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::NotADatabase) => 0,
        pages => pages?,
    };
    ensure!(pages > 0, "file is not a database; decompress or decrypt it, or if it is an SQL dump, {LOAD}");
    old.execute_batch("PRAGMA ignore_check_constraints = ON")?;
    step("checking its pages", None, || verify::structure(old)).map_err(Error::from_boxed)?;
    copy_schema(old, new_path)?;
    step("copying its rows", Some(new_path), || copy_tables(old, new_path))
}

/// Runs each definition as a caller's transaction, so that the same rules apply.
fn copy_schema(old: &Connection, path: &Path) -> Result<()> {
    let settings = Settings::new(u64::MAX);
    let mut database = Database::open(path, settings)?;
    database.set_version(settings.version_max)?;
    let mut definitions = old.prepare(
        "SELECT type, name, sql FROM sqlite_schema
         WHERE name NOT GLOB 'sqlite_*' AND name NOT IN ('_bequest_rows', '_bequest_version') ORDER BY rowid",
    )?;
    for definition in definitions.query_map([], |row| row.try_into())? {
        let (kind, name, sql): (String, String, String) = definition?;
        ensure!(!sql.starts_with("CREATE VIRTUAL"), "{name} is a virtual table, which is not supported; drop it");
        let lower = sql.to_ascii_lowercase();
        ensure!(
            !sql::is_deferred(&lower),
            "{kind} {name}: deferred foreign keys are not supported; run `sqlite3 FILE .dump > dump.sql`, remove \
             DEFERRABLE INITIALLY DEFERRED from the dump, {LOAD}"
        );
        // Queries may use all of it, so a view is useful as it is.
        if let Some(refused) = sandbox::find_refused(&lower).filter(|_| kind != "view") {
            eprintln!(
                "warning: the {kind} {name} uses {refused}, which differs between nodes, so every write that \
                 evaluates it will fail; create the {kind} again without it, as \"Rebuild a table\" in the README shows"
            );
        }
        let answer = database.execute(vec![Statement { sql, params: Vec::new() }], Stamp::new(UNIX_EPOCH, 0));
        answer.map_err(Error::from_boxed)?.map_err(|cause| anyhow!("change or drop the {kind} {name}: {cause}"))?;
    }
    database.commit(&[]).map_err(Error::from_boxed)
}

fn copy_tables(old: &Connection, path: &Path) -> Result<()> {
    // Closing any descriptor of a file drops SQLite's locks on it, so this one outlives the connection.
    let mut file = SyncingWriter::new(File::options().write(true).open(path)?);
    let new = Connection::open(path)?;
    new.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
    new.set_limit(Limit::SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX)?;
    new.execute_batch(
        "PRAGMA journal_mode = MEMORY; PRAGMA cache_size = -262144;
         PRAGMA foreign_keys = OFF; PRAGMA ignore_check_constraints = ON; BEGIN",
    )?;
    // Inserts into the other tables change `sqlite_sequence`, so it comes last.
    let tables = "SELECT name, NOT wr FROM pragma_table_list WHERE schema = 'main' AND type = 'table'
                  AND name != 'sqlite_schema' AND name NOT GLOB '_bequest*' ORDER BY name = 'sqlite_sequence', name";
    let tables: Vec<(String, bool)> =
        new.prepare(tables)?.query_map([], |row| row.try_into())?.collect::<Result<_, _>>()?;
    for (table, has_rowid) in tables {
        copy_rows(old, &new, &mut file, &table, has_rowid).with_context(|| format!("table {table}"))?;
    }
    new.execute_batch("COMMIT; PRAGMA journal_mode = WAL")?;
    Ok(new.close().map_err(|(_, error)| error)?)
}

fn copy_rows(old: &Connection, new: &Connection, file: &mut SyncingWriter, table: &str, has_rowid: bool) -> Result<()> {
    let quote = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    let mut columns = new.prepare("SELECT lower(name), hidden = 0 FROM pragma_table_xinfo(?)")?;
    let columns: Vec<(String, bool)> = columns.query_map([table], |row| row.try_into())?.collect::<Result<_, _>>()?;
    let is_rowid = |alias: &&str| has_rowid && columns.iter().all(|(name, _)| name != alias);
    let rowid = ["rowid", "_rowid_", "oid"].into_iter().find(is_rowid);
    let writable = columns.iter().filter(|(_, is_writable)| *is_writable).map(|(name, _)| name.as_str());
    let names: Vec<_> = rowid.into_iter().chain(writable).map(quote).collect();
    let table = quote(table);
    let list = names.join(",");
    let values = vec!["?"; names.len()].join(",");

    new.execute(&format!("DELETE FROM {table}"), [])?;
    let mut insert = new.prepare(&format!("INSERT OR ABORT INTO {table} ({list}) VALUES ({values})"))?;
    let mut select = old.prepare(&format!("SELECT {list} FROM {table} NOT INDEXED"))?;
    let mut rows = select.query([])?;
    while let Some(row) = rows.next()? {
        for column in 0..names.len() {
            let value = row.get_ref(column)?;
            file.add_written(value.as_bytes().map_or(size_of::<i64>(), <[u8]>::len) as u64)?;
            insert.raw_bind_parameter(column + 1, ToSqlOutput::Borrowed(value)).map_err(sql::Error::from)?;
        }
        insert.raw_execute().map_err(sql::Error::from)?;
        sql::require(new.last_insert_rowid() < i64::MAX, format_args!("a rowid must be less than {}", i64::MAX))?;
    }
    Ok(())
}
