//! Finds corruption in the structure of a database file.
//!
//! Constraints, types and the keys of indexes are not checked, because valid SQL can break each of them on every replica.
//!
//! A corrupt copy has its node rebuilt, so an error that says nothing about the copy must be a [`CouldNotCheck`].

use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bequest::durable::{self, CouldNotCheck};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use rusqlite::{Connection, ErrorCode, OpenFlags};

use crate::database::PAGE_BYTES;
use crate::live;
use crate::sql::{self, Error};

/// `quick_check` lists a page that it could not read among its findings, in these words.
const UNREAD_PAGE: [&str; 2] = ["unable to get the page", "failed to get page"];

/// Checks a closed copy of the state, without writing to it or beside it.
pub(crate) fn copy(path: &Path) -> durable::Result<()> {
    let Err(fault) = confirm(|| check_copy(path)) else { return Ok(()) };
    if !fault.is::<CouldNotCheck>() {
        read_pages(path).map_err(CouldNotCheck::new)?;
    }
    Err(fault)
}

/// Repeats a check that finds corruption, because SQLite reports a read that fails with `EIO` in the same way.
fn confirm(check: impl Fn() -> durable::Result<()>) -> durable::Result<()> {
    match check().map_err(classify) {
        Err(fault) if !fault.is::<CouldNotCheck>() => check().map_err(classify),
        result => result,
    }
}

/// Only the errors that describe the file's contents count against it. A missing table has the code `Unknown`.
fn classify(error: durable::Error) -> durable::Error {
    match error.downcast_ref().and_then(rusqlite::Error::sqlite_error_code) {
        None | Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase | ErrorCode::Unknown) => error,
        Some(_) => CouldNotCheck::new(error).into(),
    }
}

/// Finds a read that keeps failing. Never use it on a database that is open: closing the file would drop its locks.
fn read_pages(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    let mut page = [0; PAGE_BYTES as usize];
    for number in 0..file.metadata()?.len() / PAGE_BYTES {
        file.read_exact_at(&mut page, number * PAGE_BYTES)?;
    }
    Ok(())
}

fn check_copy(path: &Path) -> durable::Result<()> {
    let bytes = path.metadata().map_err(CouldNotCheck::new)?.len();
    if !bytes.is_multiple_of(PAGE_BYTES) {
        return Err(format!("database is corrupt: its last page is incomplete: bytes={bytes}").into());
    }
    let connection = open_closed(path)?;
    sql::restrict(&connection)?;
    connection.query_row("SELECT version FROM _bequest_version", [], |row| row.get::<_, u32>(0))?;
    structure(&connection)
}

/// Opens a database that has no journal and no writer, without writing to it or beside it.
pub(crate) fn open_closed(path: &Path) -> rusqlite::Result<Connection> {
    // Errors quote the URI, so it should stay readable.
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');
    let escaped = percent_encode(path.as_os_str().as_bytes(), ESCAPED);
    // Without an empty authority, a second slash at the path's start would begin a host name.
    let authority = if path.is_absolute() { "//" } else { "" };
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
    Connection::open_with_flags(format!("file:{authority}{escaped}?immutable=1"), flags)
}

/// Returns the first fault of a database that is in use. A check that fails for another reason finds none.
pub(crate) fn live(path: &Path) -> Option<String> {
    let began_in = live::generation();
    let check = || {
        let connection = live::connect(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        sql::restrict(&connection)?;
        structure(&connection)
    };
    let fault = confirm(check).err().filter(|fault| !fault.is::<CouldNotCheck>())?;
    // A restore may have replaced the file meanwhile.
    let is_current = live::generation() == began_in;
    (is_current && fault.downcast_ref().is_none_or(is_corruption)).then(|| fault.to_string())
}

pub(crate) fn is_corruption(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase))
}

pub(crate) fn structure(connection: &Connection) -> durable::Result<()> {
    let fault = match sql::answer(first_fault(connection))? {
        Ok(fault) => fault,
        // A generated column cannot be computed. This weaker check evaluates no expression.
        Err(_) => {
            let bad_page = "SELECT 'page ' || min(pageno) FROM dbstat('main') WHERE pagetype = 'corrupted'";
            connection.query_row(bad_page, [], |row| row.get(0))?
        }
    };
    let Some(fault) = fault else { return Ok(()) };
    let summary = format!("{:.300}", fault.replace('\n', " "));
    if UNREAD_PAGE.iter().any(|words| fault.contains(words)) {
        return Err(CouldNotCheck::new(summary).into());
    }
    Err(format!("database is corrupt: {summary}").into())
}

fn first_fault(connection: &Connection) -> Result<Option<String>, Error> {
    let mut check = connection.prepare("PRAGMA quick_check")?;
    let mut findings = check.query([])?;
    while let Some(row) = findings.next()? {
        let finding: String = row.get(0)?;
        if finding.starts_with("*** in database") || finding.starts_with("wrong # of entries") {
            return Ok(Some(finding));
        }
    }
    Ok(None)
}
