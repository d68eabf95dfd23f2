//! Seeded transactions on plain SQLite and on two replicas, which differ in their batches, restarts and restores.

use bequest::durable::DurableStateMachine;
use bequest_sqlite::{Settings, Statement};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rusqlite::Connection;
use rusqlite::types::Value;
use serde_json::{Value as Json, json};

use crate::replica::{NUMBERS, Replica, stamp, statement};

const TABLES: [&str; 3] = ["t0", "t1", "t2"];
const SCHEMA: &str = "SELECT type, name, sql FROM sqlite_schema WHERE name NOT GLOB '?bequest*'";

#[test]
fn replicas_answer_as_plain_sqlite_does() {
    (0..8).for_each(|seed| compare(seed, 3));
}

#[test]
fn earlier_versions_never_stop() {
    (0..4).for_each(|seed| compare(seed, 2));
}

#[test]
#[ignore = "many more seeds"]
fn replicas_answer_as_plain_sqlite_does_for_many_seeds() {
    (8..150).for_each(|seed| compare(seed, 3));
    (4..50).for_each(|seed| compare(seed, 2));
}

fn compare(seed: u64, version: u32) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut plain = Connection::open_in_memory().unwrap();
    let [mut steady, mut restarted] = [(); 2].map(|()| Replica::at(version, Settings::new(64 << 20), &[]));
    let mut log = Vec::<Vec<Statement>>::new();
    let mut accepted = 0;
    for index in 0..300 {
        // Repeats find their statements in the cache.
        let repeat = log.choose(&mut rng).filter(|_| rng.random_ratio(1, 4)).cloned();
        let transaction = repeat.unwrap_or_else(|| (0..rng.random_range(1..3)).map(|_| generate(&mut rng)).collect());
        let texts: Vec<_> = transaction.iter().map(|statement| format!("{:.120}", statement.sql)).collect();
        let place = format!("seed={seed} version={version} index={index} {texts:?}");
        let [answer, other] = [&mut steady, &mut restarted]
            .map(|replica| replica.database.apply(index, transaction.clone(), stamp(index)).expect(&place));
        assert!(answer == other, "{place}: {:.300} != {:.300}", json!(answer).to_string(), json!(other).to_string());
        accepted += u32::from(answer.is_ok());
        // Earlier versions reject more than SQLite does.
        if version >= 3 || answer.is_ok() {
            let rows = answer.map(|outcomes| outcomes.iter().map(|outcome| json!(outcome.rows)).collect::<Vec<_>>());
            match (rows, run_plain(&mut plain, &transaction)) {
                (Ok(ours), Ok(theirs)) => assert!(ours == theirs, "{place}: the rows differ"),
                (Err(ours), Err(theirs)) if theirs.to_string().contains(ours.split_once(": ").unwrap().1) => {}
                (ours, theirs) => panic!("{place}: {:?} != {:?}", ours.err(), theirs.err()),
            }
        }
        log.push(transaction);
        match rng.random_range(0..40) {
            0 => restarted.restore(&mut steady),
            1..4 => steady.commit(),
            4..10 => {
                restarted.commit();
                restarted = restarted.reopen();
            }
            _ => {}
        }
    }
    assert!(accepted > 40, "seed={seed} accepted={accepted}");
    assert_eq!(steady.database.state_size_bytes(), restarted.database.state_size_bytes(), "seed={seed}");
    for mut replica in [steady, restarted] {
        replica.commit();
        assert!(dump(&mut Connection::open(replica.path()).unwrap()) == dump(&mut plain), "seed={seed}");
    }
}

fn generate(rng: &mut StdRng) -> Statement {
    let [t, other] = [(); 2].map(|()| TABLES.choose(rng).unwrap());
    let [c, d] = [(); 2].map(|()| ["c", "d", "a_column_with_a_much_longer_name"].choose(rng).unwrap());
    let bytes = [0, 10, 450, 850, 950, 1500, 1950, 4000, 20_000].choose(rng).unwrap() + rng.random_range(0..100);
    let text = "x".repeat(bytes);
    let id = rng.random_range(1..6);
    let sql = match rng.random_range(0..30) {
        0..4 => format!("CREATE TABLE IF NOT EXISTS {t} (id INTEGER PRIMARY KEY, a, b DEFAULT '{text}')"),
        4 => format!("CREATE TABLE {t} (id PRIMARY KEY DEFAULT 9, a CHECK (a != '{text}'), b) WITHOUT ROWID"),
        5 => format!("CREATE TABLE {t} (id INTEGER PRIMARY KEY, a, b, up DEFAULT 1 REFERENCES {t} ON DELETE CASCADE)"),
        6 => format!("CREATE TABLE {t} AS {NUMBERS} SELECT i AS id, '{text}' AS a, 0.1 AS b FROM n LIMIT 3"),
        7 => format!("ALTER TABLE {t} ADD COLUMN {c} TEXT NOT NULL DEFAULT '{text}'"),
        8 => format!("ALTER TABLE {t} ADD COLUMN {c} AS (length(a || '{text}')) CHECK ({c} != 3)"),
        9 => format!("ALTER TABLE {t} RENAME COLUMN {c} TO {d}"),
        10 => format!("ALTER TABLE {t} DROP COLUMN {c}"),
        11 => format!("ALTER TABLE {t} RENAME TO {other}"),
        12 => format!("DROP TABLE IF EXISTS {t}"),
        13 => format!("CREATE INDEX i{id} ON {t} (b, a) WHERE a != '{text}'"),
        14 => format!("CREATE UNIQUE INDEX i{id} ON {t} (a)"),
        15 => format!("CREATE TRIGGER g{id} AFTER INSERT ON {t} BEGIN UPDATE {other} SET b = '{text}'; END"),
        16 => format!("CREATE VIEW v AS SELECT id, length(b || '{text}') FROM {t}"),
        17 => ["DROP VIEW v".into(), format!("DROP INDEX i{id}"), format!("DROP TRIGGER g{id}")][id % 3].clone(),
        18 => "SELECT * FROM v ORDER BY 1, 2".into(),
        19..22 => format!("REPLACE INTO {t} (id, a) VALUES ({id}, ?) RETURNING *"),
        22 => format!("INSERT OR ROLLBACK INTO {t} (id, a) VALUES ({id}, '{text}')"),
        23 => format!("{NUMBERS} INSERT INTO {t} (a) SELECT i || substr(?, 1, 3000) FROM n LIMIT {id}"),
        24 => format!("UPDATE {t} SET a = id"),
        25 => format!("UPDATE {t} SET b = ? WHERE id = {id}"),
        26 => format!("DELETE FROM {t} WHERE id >= {id}"),
        27 => format!("SELECT name, dflt_value FROM pragma_table_info('{t}')"),
        28 => format!("SELECT length(printf('%s%s', a, b)), length(json_array(a, quote(b))) FROM {t} ORDER BY 1, 2"),
        _ => format!("SELECT * FROM {t} WHERE id = {id} LIMIT 1"),
    };
    let values = [json!(text), json!(text.repeat(5)), json!(rng.random::<f64>()), json!(id), Json::Null];
    Statement { params: values.choose(rng).filter(|_| sql.contains('?')).into_iter().cloned().collect(), sql }
}

/// Returns the rows of each statement.
fn run_plain(connection: &mut Connection, statements: &[Statement]) -> rusqlite::Result<Vec<Json>> {
    let transaction = connection.transaction()?;
    let mut results = Vec::new();
    for Statement { sql, params } in statements {
        let params = params.iter().map(|param| match param {
            Json::String(text) => Value::Text(text.clone()),
            _ => param.as_i64().map_or(param.as_f64().into(), Value::Integer),
        });
        let mut prepared = transaction.prepare(sql)?;
        let rows = prepared.query_map(rusqlite::params_from_iter(params), |row| {
            Ok(Json::from_iter((0..row.as_ref().column_count()).map(|column| match row.get_unwrap(column) {
                Value::Null => Json::Null,
                Value::Integer(number) => json!(number),
                Value::Real(number) => json!(number),
                Value::Text(text) => json!(text),
                Value::Blob(bytes) => json!(bytes),
            })))
        })?;
        results.push(rows.collect::<Result<_, _>>()?);
    }
    transaction.commit().map(|()| results)
}

fn dump(connection: &mut Connection) -> Vec<Json> {
    let tables = TABLES.iter().filter(|table| connection.table_exists(None, **table).unwrap());
    let selects = tables.map(|table| statement(&format!("SELECT * FROM {table} NOT INDEXED")));
    let selects: Vec<_> = selects.chain([statement(SCHEMA)]).collect();
    run_plain(connection, &selects).unwrap()
}
