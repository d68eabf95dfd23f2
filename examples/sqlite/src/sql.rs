//! Statements and their results, and the rules that all SQL from callers must follow.

use base64::prelude::{BASE64_STANDARD, Engine};
use rusqlite::config::DbConfig;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, ErrorCode, ffi, params_from_iter};
use serde::{Deserialize, Serialize};
use serde_json::{Number, Value as Json, json};

/// The maximum size of a string, a blob or a row.
pub(crate) const VALUE_BYTES_MAX: i32 = 1 << 20;
const SQL_BYTES_MAX: usize = 64 << 10;
/// rusqlite recurses once for each statement in a text, before it rejects the text.
const SEMICOLONS_MAX: usize = 100;
/// What each value, column name and statement adds to the size of a result.
const OVERHEAD_BYTES: usize = 32;

const DATA_KEYWORDS: [&str; 7] = ["select", "values", "with", "insert", "replace", "update", "delete"];
const SCHEMA_KEYWORDS: [&str; 3] = ["create", "alter", "drop"];

/// One SQL statement.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Statement {
    /// Its text.
    pub sql: String,
    /// The values of its parameters. A blob is `{"base64": "..."}`.
    #[serde(default)]
    pub params: Vec<Json>,
}

/// The result of a statement.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// The names of the columns.
    pub columns: Vec<String>,
    /// The rows that it returned.
    pub rows: Vec<Vec<Json>>,
    /// The number of rows that it changed, including those changed by triggers and foreign keys.
    pub changes: u64,
}

/// Why a statement failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The statement is at fault, so every replica gives the same answer.
    #[error("{0}")]
    Rejected(String),
    /// A value or a row is larger than the connection's limit. Every replica gives the same answer.
    #[error("a value or row exceeds {VALUE_BYTES_MAX} bytes; split it")]
    TooBig,
    /// This node is at fault, for example its disk.
    #[error(transparent)]
    Local(rusqlite::Error),
}

impl From<rusqlite::Error> for Error {
    /// Treats an error as local unless it is known to depend only on the statement and the data.
    fn from(error: rusqlite::Error) -> Self {
        use rusqlite::Error::{InvalidParameterCount, MultipleStatement, SqlInputError, SqliteFailure};
        let (code, message) = match &error {
            MultipleStatement | InvalidParameterCount(..) => return Self::Rejected(error.to_string()),
            SqlInputError { error, msg, .. } => (error.extended_code, msg.clone()),
            SqliteFailure(failure, _) => (failure.extended_code, error.to_string()),
            _ => return Self::Local(error),
        };
        match code & 0xff {
            ffi::SQLITE_ERROR | ffi::SQLITE_CONSTRAINT | ffi::SQLITE_MISMATCH | ffi::SQLITE_AUTH => {
                Self::Rejected(message.chars().take(1000).collect())
            }
            ffi::SQLITE_TOOBIG => Self::TooBig,
            _ => Self::Local(error),
        }
    }
}

/// Turns a rejection into an answer for the caller. Only a local fault remains an error.
pub(crate) fn answer<T>(result: Result<T, Error>) -> rusqlite::Result<Result<T, String>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Error::Local(error)) => Err(error),
        Err(rejection) => Ok(Err(rejection.to_string())),
    }
}

pub(crate) fn has_code<T>(result: &Result<T, Error>, code: ErrorCode) -> bool {
    matches!(result, Err(Error::Local(error)) if error.sqlite_error_code() == Some(code))
}

/// Fails with `message` unless `condition` holds.
pub(crate) fn require(condition: bool, message: std::fmt::Arguments<'_>) -> Result<(), Error> {
    condition.then_some(()).ok_or_else(|| Error::Rejected(message.to_string()))
}

/// Sets the limits that the writer and the readers share.
pub(crate) fn restrict(connection: &Connection) -> rusqlite::Result<()> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    // A cached statement then has the same plan as a new one, whatever parameters it had before.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX)?;
    connection.set_limit(Limit::SQLITE_LIMIT_COLUMN, 200)?;
    connection.set_limit(Limit::SQLITE_LIMIT_EXPR_DEPTH, 200)?;
    connection.set_limit(Limit::SQLITE_LIMIT_TRIGGER_DEPTH, 32).map(drop)
}

/// Denies what lives outside the replicated file, or differs between replicas.
pub(crate) fn authorize(context: AuthContext<'_>) -> Authorization {
    let is_allowed = match context.action {
        // `ALTER TABLE` uses `quick_check`.
        AuthAction::Pragma { pragma_name, .. } => ["table_info", "quick_check"].contains(&pragma_name),
        // Creating any temporary object inserts into the temporary schema.
        AuthAction::Insert { .. } => context.database_name != Some("temp"),
        AuthAction::Read { table_name, .. } => !table_name.eq_ignore_ascii_case("dbstat"),
        // Virtual tables buffer their writes until the commit, and replicas commit different batches.
        AuthAction::CreateVtable { .. } => false,
        _ => true,
    };
    if is_allowed { Authorization::Allow } else { Authorization::Deny }
}

/// Returns whether SQL in lower case defines a deferred foreign key.
pub(crate) fn is_deferred(sql: &str) -> bool {
    ["deferrable", "initially", "deferred"].iter().all(|word| sql.contains(word))
}

impl Statement {
    /// Checks the rules that the authorizer cannot, and returns whether the statement changes the schema.
    pub(crate) fn check(&self) -> Result<bool, Error> {
        let sql = self.sql.to_ascii_lowercase();
        require(
            sql.len() <= SQL_BYTES_MAX && sql.matches(';').count() <= SEMICOLONS_MAX && !sql.contains('\0'),
            format_args!("SQL has over {SQL_BYTES_MAX} bytes, over {SEMICOLONS_MAX} semicolons or a NUL; use params"),
        )?;
        require(!sql.contains("_bequest"), format_args!("names that contain _bequest are reserved"))?;
        // SQLite would check such a key only when the whole batch commits, which is too late to answer the caller.
        require(
            !is_deferred(&sql),
            format_args!("deferred foreign keys are not supported; insert the parent row first"),
        )?;
        let keyword = first_keyword(&sql);
        let changes_schema = SCHEMA_KEYWORDS.contains(&keyword);
        require(
            changes_schema || DATA_KEYWORDS.contains(&keyword),
            format_args!("{keyword:?} is not supported; start with one of {DATA_KEYWORDS:?} or {SCHEMA_KEYWORDS:?}"),
        )?;
        Ok(changes_schema)
    }

    pub(crate) fn starts_with(&self, keyword: &str) -> bool {
        first_keyword(&self.sql).eq_ignore_ascii_case(keyword)
    }

    pub(crate) fn changes_schema(&self) -> bool {
        SCHEMA_KEYWORDS.iter().any(|keyword| self.starts_with(keyword))
    }

    /// The size of its text and parameters, as an estimate of its largest row.
    pub(crate) fn bytes(&self) -> usize {
        let text = |param: &Json| param.as_str().or(param["base64"].as_str()).map_or(0, str::len);
        self.sql.len() + self.params.iter().map(text).sum::<usize>()
    }

    /// Runs `prepared` with the parameters, and collects its rows within `room`.
    pub(crate) fn run(&self, prepared: &mut rusqlite::Statement<'_>, room: &mut Room) -> Result<Outcome, Error> {
        let params = self.params.iter().map(from_json).collect::<Result<Vec<_>, _>>()?;
        let mut outcome = Outcome::default();
        let mut rows = prepared.query(params_from_iter(params))?;
        while let Some(row) = rows.next()? {
            let values = (0..row.as_ref().column_count()).map(|column| {
                let value = row.get_ref(column)?;
                room.take(value.as_bytes().map_or(0, <[u8]>::len))?;
                Ok(to_json(value))
            });
            outcome.rows.push(values.collect::<Result<_, Error>>()?);
        }
        drop(rows);
        // Only now, because running a statement prepares it again if the schema has changed.
        outcome.columns = prepared.column_names().into_iter().map(String::from).collect();
        room.take(outcome.columns.iter().map(|name| name.len() + OVERHEAD_BYTES).sum())?;
        Ok(outcome)
    }
}

/// Bounds the size of a request's results.
pub(crate) struct Room {
    bytes: usize,
    bytes_max: usize,
}

impl Room {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes: 0, bytes_max }
    }

    fn take(&mut self, bytes: usize) -> Result<(), Error> {
        self.bytes += bytes + OVERHEAD_BYTES;
        require(self.bytes <= self.bytes_max, format_args!("result exceeds {} bytes; return less", self.bytes_max))
    }
}

fn first_keyword(sql: &str) -> &str {
    skip_comments(sql).split(|letter: char| !letter.is_ascii_alphabetic()).next().unwrap_or_default()
}

pub(crate) fn skip_comments(mut sql: &str) -> &str {
    loop {
        sql = sql.trim_ascii_start();
        let end_of_comment = match sql.get(..2) {
            Some("--") => "\n",
            Some("/*") => "*/",
            _ => return sql,
        };
        sql = sql[2..].split_once(end_of_comment).unwrap_or_default().1;
    }
}

fn from_json(value: &Json) -> Result<Value, Error> {
    let converted = match value {
        Json::Null => Some(Value::Null),
        Json::Bool(flag) => Some((*flag).into()),
        Json::Number(number) => number.as_i64().map(Value::Integer).or(number.as_f64().map(Value::Real)),
        Json::String(text) => Some(text.clone().into()),
        _ => value["base64"].as_str().and_then(|text| BASE64_STANDARD.decode(text).ok()).map(Value::Blob),
    };
    let expected = r#"a parameter must be null, a boolean, a number, a string or {"base64": "..."}"#;
    converted.ok_or_else(|| Error::Rejected(expected.into()))
}

fn to_json(value: ValueRef<'_>) -> Json {
    match value {
        ValueRef::Null => Json::Null,
        ValueRef::Integer(number) => number.into(),
        // JSON has no infinity.
        ValueRef::Real(number) => Number::from_f64(number).map_or_else(|| number.to_string().into(), Json::Number),
        ValueRef::Text(text) => String::from_utf8_lossy(text).into(),
        ValueRef::Blob(bytes) => json!({ "base64": BASE64_STANDARD.encode(bytes) }),
    }
}
