//! A sampled digest of the database, which the replicas compare.

use rusqlite::Connection;
use rusqlite::types::ValueRef;
use twox_hash::XxHash3_128;

use crate::sql;

const ENTRIES_PER_DIGEST: u64 = 256;
const SAMPLE_BYTES: usize = 16 << 10;

/// At every 256th index, hashes the definition and the last rows of one table. The tables take turns.
pub(crate) fn sample(connection: &Connection, index: u64) -> Option<u64> {
    index.is_multiple_of(ENTRIES_PER_DIGEST).then(|| hash_table(connection, index / ENTRIES_PER_DIGEST).ok())?
}

fn hash_table(connection: &Connection, turn: u64) -> rusqlite::Result<u64> {
    let (name, definition): (String, String) = connection.query_row(
        "WITH tables AS (SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB '_bequest*')
         SELECT * FROM tables ORDER BY name LIMIT 1 OFFSET ? % max(1, (SELECT count(*) FROM tables))",
        [turn as i64],
        |row| row.try_into(),
    )?;
    let all = format!(r#"SELECT * FROM "{0}""#, name.replace('"', r#""""#));
    let mut select = match sql::answer(connection.prepare(&format!("{all} ORDER BY _rowid_ DESC")).map_err(Into::into))?
    {
        Ok(select) => select,
        // A table without rowids is read from its start.
        Err(_) => connection.prepare(&all)?,
    };
    let mut rows = select.query([])?;
    let mut sample = definition.into_bytes();
    while let Some(row) = rows.next()?.filter(|_| sample.len() < SAMPLE_BYTES) {
        for column in 0..row.as_ref().column_count() {
            match row.get_ref(column)? {
                ValueRef::Null => sample.push(0),
                ValueRef::Integer(number) => sample.extend(number.to_le_bytes()),
                ValueRef::Real(number) => sample.extend(number.to_le_bytes()),
                ValueRef::Text(bytes) | ValueRef::Blob(bytes) => sample.extend(bytes),
            }
        }
    }
    Ok(XxHash3_128::oneshot(&sample) as u64)
}
