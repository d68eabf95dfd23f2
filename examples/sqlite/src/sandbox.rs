//! Makes a caller's SQL deterministic. The time and all random values come from the command's [`Stamp`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;

use bequest::Stamp;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::hooks::{Action, AuthAction, AuthContext, Authorization};
use rusqlite::types::{ToSqlOutput, Value, ValueRef};
use rusqlite::{Connection, params_from_iter};
use twox_hash::XxHash3_128;

use crate::sql::{self, Error, VALUE_BYTES_MAX, require};

const STEPS_PER_PROGRESS_CALL: i32 = 1000;
/// `randomblob` and `zeroblob` take one step for any size, so their results have their own limit per transaction.
const BLOB_BYTES_MAX: usize = 64 << 20;

const DATE_FUNCTIONS: [&str; 7] = ["date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff"];
const DATE_KEYWORDS: [(&str, &str); 3] =
    [("current_date", "date"), ("current_time", "time"), ("current_timestamp", "datetime")];
/// Their results depend on the connection or the build.
const REFUSED_FUNCTIONS: [&str; 8] = [
    "total_changes",
    "sqlite_version",
    "sqlite_source_id",
    "sqlite_compileoption_get",
    "sqlite_compileoption_used",
    "fts3_tokenizer",
    "fts5_locale",
    "fts5_source_id",
];

/// Replaces functions of a connection, and watches it while it runs a caller's transaction.
pub(crate) struct Sandbox(Arc<Mutex<Option<Run>>>);

/// What the functions and hooks know about the running transaction.
struct Run {
    stamp: Stamp,
    draws: u64,
    blob_bytes: usize,
    steps_left: i64,
    used_last_rowid: bool,
    plan: Plan,
}

/// What SQLite has compiled for a statement, including its views and triggers.
#[derive(Clone, Copy, Default)]
pub(crate) struct Plan {
    pub(crate) selects: bool,
    pub(crate) is_recursive: bool,
}

impl Sandbox {
    pub(crate) fn install(connection: &Connection) -> rusqlite::Result<Self> {
        let sandbox = Self(Arc::default());
        sandbox.install_hooks(connection)?;
        sandbox.define(connection, "random", 0, |run, _| Ok((run.random() as i64).into()))?;
        sandbox.define(connection, "randomblob", 1, |run, call| {
            let bytes = run.blob_size(call)?.max(1);
            Ok(Value::Blob(std::iter::repeat_with(|| run.random().to_le_bytes()).flatten().take(bytes).collect()))
        })?;
        sandbox.define(connection, "zeroblob", 1, |run, call| Ok(Value::Blob(vec![0; run.blob_size(call)?])))?;
        for name in DATE_FUNCTIONS {
            sandbox.define_date(connection, name, name)?;
        }
        for (keyword, function) in DATE_KEYWORDS {
            sandbox.define_date(connection, keyword, function)?;
        }
        for name in ["printf", "format"] {
            // SQLite's own returns NULL for a text above the connection's limit, where other functions fail.
            sandbox.wrap(connection, name, |original, _, arguments| {
                let has_format = arguments
                    .first()
                    .and_then(|format| format.as_bytes().ok())
                    .is_some_and(|format| !format.is_empty());
                match call_original(original, "printf", arguments)? {
                    Value::Null if has_format => Err(Error::TooBig),
                    text => Ok(text),
                }
            })?;
        }
        // Replaced rather than denied, because the authorizer does not see the calls in a column's default.
        for (name, arguments) in REFUSED_FUNCTIONS.into_iter().flat_map(|name| [(name, 0), (name, 1), (name, 2)]) {
            let refusal = move || Error::Rejected(format!("{name}() differs between replicas; use it in a query"));
            sandbox.define(connection, name, arguments, move |_, _| Err(refusal()))?;
        }
        Ok(sandbox)
    }

    /// Defines `uuid()`, which returns a random UUID.
    pub(crate) fn define_uuid(&self, connection: &Connection) -> rusqlite::Result<()> {
        self.define(connection, "uuid", 0, |run, _| {
            let version_4 = 4 << 76;
            let variant_1 = 2 << 62;
            let hex = format!("{:032x}", run.random() & !(0xf << 76 | 3 << 62) | version_4 | variant_1);
            Ok([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-").into())
        })
    }

    /// Starts preparing or running a statement, which is interrupted after roughly this many steps.
    pub(crate) fn start(&self, steps: i64) {
        self.lock().iter_mut().for_each(|run| {
            run.steps_left = steps;
            run.plan = Plan::default();
        });
    }

    /// Returns what has been compiled since [`start`](Self::start).
    pub(crate) fn plan(&self) -> Plan {
        self.lock().as_ref().map(|run| run.plan).unwrap_or_default()
    }

    /// Runs the service's own SQL in the middle of a caller's transaction.
    pub(crate) fn suspend<T>(&self, sql: impl FnOnce() -> T) -> T {
        let run = self.lock().take();
        let result = sql();
        *self.lock() = run;
        result
    }

    /// Runs a caller's transaction.
    pub(crate) fn run<T>(&self, stamp: Stamp, sql: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        *self.lock() =
            Some(Run { stamp, draws: 0, blob_bytes: 0, steps_left: 0, used_last_rowid: false, plan: Plan::default() });
        let result = sql();
        // Once a table has this rowid, SQLite picks the following ones at random.
        let used_last_rowid = self.lock().take().is_some_and(|run| run.used_last_rowid);
        require(!used_last_rowid, format_args!("a rowid must be less than {}", i64::MAX))?;
        result
    }

    fn install_hooks(&self, connection: &Connection) -> rusqlite::Result<()> {
        let sandbox = self.share();
        connection.authorizer(Some(move |context: AuthContext<'_>| match &mut *sandbox.lock() {
            Some(run) => {
                run.plan.selects |= context.action == AuthAction::Select;
                run.plan.is_recursive |= context.action == AuthAction::Recursive;
                sql::authorize(context)
            }
            None => Authorization::Allow,
        }))?;
        let sandbox = self.share();
        connection.update_hook(Some(move |_: Action, _: &str, _: &str, rowid: i64| {
            if let Some(run) = &mut *sandbox.lock() {
                run.used_last_rowid |= rowid == i64::MAX;
            }
        }))?;
        let sandbox = self.share();
        let is_exhausted = move || {
            sandbox.lock().as_mut().is_some_and(|run| {
                run.steps_left -= i64::from(STEPS_PER_PROGRESS_CALL);
                run.steps_left < 0
            })
        };
        connection.progress_handler(STEPS_PER_PROGRESS_CALL, Some(is_exhausted))
    }

    /// Defines `name` as SQLite's own date function `function`, with the stamp's time in place of the clock's.
    fn define_date(&self, connection: &Connection, name: &str, function: &'static str) -> rusqlite::Result<()> {
        self.wrap(connection, name, move |original, stamp, arguments| call_date(original, function, stamp, arguments))
    }

    /// Replaces a function by one that can call SQLite's own on another connection.
    fn wrap(
        &self,
        connection: &Connection,
        name: &str,
        function: impl Fn(&Connection, Stamp, Vec<ValueRef<'_>>) -> Result<Value, Error> + Send + 'static,
    ) -> rusqlite::Result<()> {
        let mut original = None;
        self.define(connection, name, -1, move |run, call| {
            let original = match &mut original {
                Some(original) => original,
                None => {
                    let opened = Connection::open_in_memory()?;
                    sql::restrict(&opened)?;
                    original.insert(opened)
                }
            };
            function(original, run.stamp, (0..call.len()).map(|index| call.get_raw(index)).collect())
        })
    }

    /// Without the flag `SQLITE_DETERMINISTIC`, SQLite keeps a function out of indexes and generated columns.
    fn define(
        &self,
        connection: &Connection,
        name: &str,
        arguments: i32,
        function: impl FnMut(&mut Run, &Context<'_>) -> Result<Value, Error> + Send + 'static,
    ) -> rusqlite::Result<()> {
        let sandbox = self.share();
        let function = std::cell::RefCell::new(function);
        connection.create_scalar_function(name, arguments, FunctionFlags::SQLITE_UTF8, move |call| {
            let result = match &mut *sandbox.lock() {
                Some(run) => function.borrow_mut()(run, call),
                None => Err(Error::Rejected("no transaction is running".into())),
            };
            sql::answer(result)?.map_err(|message| rusqlite::Error::UserFunctionError(message.into()))
        })
    }

    fn share(&self) -> Self {
        Self(self.0.clone())
    }

    fn lock(&self) -> MutexGuard<'_, Option<Run>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Run {
    /// Hashes a counter. Unlike a general random number generator, the hash cannot change in a later release.
    fn random(&mut self) -> u128 {
        self.draws += 1;
        XxHash3_128::oneshot_with_seed(self.stamp.seed, &self.draws.to_le_bytes())
    }

    /// Returns the size that `call` asks for, and counts it.
    fn blob_size(&mut self, call: &Context<'_>) -> Result<usize, Error> {
        let bytes = call.get_raw(0).as_i64().unwrap_or(i64::MAX).max(0);
        let fits = bytes <= VALUE_BYTES_MAX.into();
        require(fits, format_args!("the size of a blob must be an integer of at most {VALUE_BYTES_MAX}"))?;
        self.blob_bytes += bytes as usize;
        let fits = self.blob_bytes <= BLOB_BYTES_MAX;
        require(fits, format_args!("transaction generates over {BLOB_BYTES_MAX} bytes of blobs; split it"))?;
        Ok(bytes as usize)
    }
}

/// Finds what SQL in lower case seems to use, and a transaction would refuse. Only running it could tell for certain.
pub(crate) fn find_refused(sql: &str) -> Option<&'static str> {
    let sql = sql.replace(char::is_whitespace, "").replace('"', "'");
    let calls = |name: &&str| sql.contains(&format!("{name}("));
    let is_modifier = |text: &&str| DATE_FUNCTIONS.iter().any(calls) && sql.contains(&format!(",{text}"));
    ["'localtime'", "'utc'"].into_iter().find(is_modifier).or(REFUSED_FUNCTIONS.into_iter().find(calls))
}

fn call_date(original: &Connection, function: &str, stamp: Stamp, given: Vec<ValueRef<'_>>) -> Result<Value, Error> {
    let seconds = stamp.time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as f64 / 1000.0;
    let mut format_time = original.prepare_cached("SELECT datetime(?, 'unixepoch', 'subsec')")?;
    let now: Option<String> = format_time.query_row([seconds], |row| row.get(0))?;
    let now = ValueRef::from(now.as_deref());
    let mut arguments = given;
    let times = match function {
        "strftime" => 1..2,
        "timediff" => 0..2,
        _ => 0..1,
    };
    if arguments.len() == times.start {
        arguments.push(now);
    }
    for index in times.start..arguments.len() {
        // SQLite reads a text or a blob up to its first NUL.
        let text = arguments[index].as_bytes().unwrap_or_default().split(|byte| *byte == 0).next();
        match (&*text.unwrap_or_default().to_ascii_lowercase(), times.contains(&index)) {
            (b"localtime" | b"utc", false) => {
                return Err(Error::Rejected("'localtime' and 'utc' depend on the node; use them in a query".into()));
            }
            (b"now", true) => arguments[index] = now,
            (b"subsec" | b"subsecond", true) => {
                arguments[index] = now;
                arguments.extend((function != "timediff").then_some(ValueRef::from("subsec")));
            }
            _ => {}
        }
    }
    call_original(original, function, arguments)
}

fn call_original(original: &Connection, function: &str, arguments: Vec<ValueRef<'_>>) -> Result<Value, Error> {
    let mut call = original.prepare_cached(&format!("SELECT {function}({})", vec!["?"; arguments.len()].join(",")))?;
    Ok(call.query_row(params_from_iter(arguments.into_iter().map(ToSqlOutput::Borrowed)), |row| {
        Ok(match row.get_ref(0)? {
            ValueRef::Text(text) => String::from_utf8_lossy(text).into_owned().into(),
            _ => row.get(0)?,
        })
    })?)
}
