//! Finds corruption in the structure of a database file.
//!
//! Constraints, types and the keys of indexes are not checked, because valid SQL can break each of them on every replica.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bequest::durable;
use rusqlite::{Connection, ErrorCode, OpenFlags};

use crate::database::PAGE_BYTES;
use crate::live;
use crate::sql::{self, Error};

/// Checks a closed copy of the state, without writing to it or beside it.
pub(crate) fn copy(path: &Path) -> durable::Result<()> {
    let bytes = path.metadata()?.len();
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
    let escaped: String = path.as_os_str().as_bytes().iter().map(|byte| format!("%{byte:02x}")).collect();
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
    Connection::open_with_flags(format!("file:{escaped}?immutable=1"), flags)
}

/// Returns the first fault of a database that is in use. A check that fails for another reason finds none.
pub(crate) fn live(path: &Path) -> Option<String> {
    let began_in = live::generation();
    let check = || {
        let connection = live::connect(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        sql::restrict(&connection)?;
        structure(&connection)
    };
    let fault = check().err()?;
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
    fault.map_or(Ok(()), |fault| Err(format!("database is corrupt: {:.300}", fault.replace('\n', " ")).into()))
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
