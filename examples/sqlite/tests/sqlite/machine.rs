//! The state machine and the readers, without a node.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use bequest::durable::{Durable, DurableStateMachine};
use bequest::testkit::check_state_machine;
use bequest_sqlite::{Database, Error, Readers, Statement};
use serde_json::{Value, json};

use crate::replica::{FILE, NUMBERS, Replica, settings, stamp, statement};

#[test]
fn the_state_machine_conforms() {
    let transactions: [&[&str]; 9] = [
        &["CREATE TABLE t (id INTEGER PRIMARY KEY, v, at DEFAULT CURRENT_TIMESTAMP)"],
        &["INSERT INTO t (v) VALUES (random()), (randomblob(20)), (julianday('now')) RETURNING *"],
        &["SELECT last_insert_rowid(), changes()"],
        &["INSERT INTO t (v) VALUES ('undone')", "INSERT OR ROLLBACK INTO t (id) VALUES (1)"],
        &["UPDATE t SET v = datetime() WHERE id = 1", "CREATE INDEX by_v ON t (v)"],
        &["not sql"],
        &["INSERT INTO t (v) VALUES (last_insert_rowid())"],
        &["DELETE FROM t WHERE id = 2"],
        &["ALTER TABLE t ADD COLUMN extra DEFAULT 5"],
    ];
    let encode = |sql: &[&str]| Durable::<Database>::encode_command(&sql.iter().copied().map(statement).collect());
    let commands = transactions.map(|sql| encode(sql).unwrap());
    let queries = ["SELECT * FROM t", "SELECT name, sql FROM sqlite_schema"]
        .map(|sql| Durable::<Database>::encode_query(&statement(sql)).unwrap());
    let open = |dir: &Path| Durable::new(Database::open(&dir.join(FILE), settings()).unwrap(), dir);
    assert!(check_state_machine(open, &commands, &queries).unwrap().is_durable);
}

#[test]
fn parameters_and_results_keep_their_types() {
    let mut replica = Replica::new(&["CREATE TABLE t (a, b, c, d, e, f)"]);
    let mut insert = |params: Value| {
        let sql = "-- one\n /* two */ INSERT INTO t VALUES (?, ?, ?, ?, ?, ?) RETURNING *, 9e999 AS g;".into();
        let transaction = vec![Statement { sql, params: serde_json::from_value(params).unwrap() }];
        replica.database.apply(1, transaction, stamp(1)).unwrap()
    };
    let written = insert(json!([null, true, i64::MIN, 0.5, "'; DROP TABLE t; é", { "base64": "AP8=" }])).unwrap();
    let row = json!([null, 1, i64::MIN, 0.5, "'; DROP TABLE t; é", { "base64": "AP8=" }, "inf"]);
    assert_eq!(
        json!(written),
        json!([{ "columns": ["a", "b", "c", "d", "e", "f", "g"], "rows": [row], "changes": 1 }])
    );
    for bad in [json!([1]), json!({ "base64": "?" }), json!({})] {
        assert!(insert(json!([1, 2, 3, 4, 5, bad])).unwrap_err().contains("a parameter must be"));
    }
}

#[test]
fn bad_sql_is_rejected_whole_and_keeps_the_rest_of_its_batch() {
    [1, 3].into_iter().for_each(reject_bad_sql);
}

fn reject_bad_sql(version: u32) {
    let mut replica = Replica::at(
        version,
        settings(),
        &[
            "CREATE TABLE t (id INTEGER PRIMARY KEY, v)",
            "CREATE TABLE child (parent REFERENCES t, n CHECK (n > 0))",
            "CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT, v NOT NULL)",
            "CREATE TRIGGER veto BEFORE INSERT ON t WHEN new.v = 'veto' BEGIN SELECT RAISE(ROLLBACK, 'vetoed'); END",
            "CREATE TABLE leaky (v DEFAULT (total_changes()))",
            "INSERT INTO t VALUES (1, 'first')",
        ],
    );
    let endless = [
        format!("{NUMBERS} SELECT count(*) FROM n"),
        format!("{NUMBERS} UPDATE t SET v = (SELECT count(*) FROM n)"),
        format!("{NUMBERS} SELECT i, i, i, i, i, i, i, i FROM n"),
        format!("{NUMBERS} INSERT INTO counted (v) SELECT zeroblob(500000) FROM n LIMIT 1000"),
        // The trigger makes SQLite collect these rows in a temporary file first.
        format!("{NUMBERS} INSERT INTO t (v) SELECT zeroblob(500000) FROM n LIMIT 1000"),
    ];
    let many = "SELECT 1;".repeat(5000);
    let long = format!("SELECT '{}'", "x".repeat(70_000));
    let blobs = format!("SELECT max(length(zeroblob(1000000))) FROM json_each('{:?}')", [0; 100]);
    let deep = format!("SELECT {}1", "1 + ".repeat(5000));
    let too_long = if version < 3 { "exceeds 100000 steps" } else { "exceeds 500000 steps" };
    let cases = [
        ("SELECT FROM", "syntax error"),
        ("", "not supported"),
        ("/* open", "not supported"),
        ("SELECT * FROM missing", "no such table"),
        ("SELECT ?", "number of parameters"),
        ("SELECT abs(-9223372036854775808)", "integer overflow"),
        ("SELECT json('{')", "malformed JSON"),
        ("INSERT INTO t VALUES ('text', 1)", "datatype mismatch"),
        ("INSERT INTO t VALUES (1, 'again')", "UNIQUE"),
        ("INSERT OR FAIL INTO t VALUES (-1, 'new'), (1, 'again')", "UNIQUE"),
        ("INSERT OR ROLLBACK INTO t VALUES (1, 'again')", "UNIQUE"),
        ("INSERT INTO t (v) VALUES ('veto')", "vetoed"),
        ("INSERT INTO child VALUES (-1, 1)", "FOREIGN KEY"),
        ("INSERT INTO child VALUES (1, 0)", "CHECK"),
        ("CREATE TABLE late (p REFERENCES t DEFERRABLE /**/ INITIALLY DEFERRED)", "deferred foreign keys"),
        ("BEGIN", "not supported"),
        ("COMMIT", "not supported"),
        ("/**/ END", "not supported"),
        ("ROLLBACK", "not supported"),
        ("SAVEPOINT caller", "not supported"),
        ("RELEASE caller", "not supported"),
        ("ATTACH ':memory:' AS other", "not supported"),
        ("PRAGMA defer_foreign_keys = ON", "not supported"),
        ("VACUUM", "not supported"),
        ("ANALYZE", "not supported"),
        ("SELECT 1; COMMIT", "Multiple statements"),
        ("SELECT 1; PRAGMA ignore_check_constraints = ON", "not authorized"),
        ("INSERT INTO child VALUES (1, 0)", "CHECK"),
        ("SELECT * FROM pragma_database_list", "not authorized"),
        ("SELECT count(*) FROM dbstat", "not authorized"),
        ("CREATE TEMP TABLE scratch (v)", "not authorized"),
        ("CREATE VIEW temp.scratch AS SELECT 1", "not authorized"),
        ("CREATE TEMP TRIGGER scratch AFTER INSERT ON t BEGIN SELECT 1; END", "not authorized"),
        ("CREATE VIRTUAL TABLE words USING fts5 (v)", "not authorized"),
        ("DELETE FROM sqlite_schema", "may not be modified"),
        ("SELECT * FROM \"_BEQUEST_rows\"", "reserved"),
        ("DROP TABLE _bequest_rows", "reserved"),
        ("CREATE TABLE tied (key REFERENCES _bequest_rows)", "reserved"),
        ("DELETE FROM t\0 WHERE false", "NUL"),
        ("SELECT load_extension('missing')", "not authorized"),
        ("SELECT datetime('now', 'LocalTime')", "depend on the node"),
        ("SELECT strftime('%H', '2000-01-01', 'utc')", "depend on the node"),
        ("SELECT sqlite_version()", "differs between replicas"),
        ("INSERT INTO leaky DEFAULT VALUES", "differs between replicas"),
        ("CREATE INDEX by_age ON t (julianday(v))", "non-deterministic"),
        ("INSERT INTO t VALUES (9223372036854775807, 1), (NULL, 2)", "a rowid must be less"),
        ("INSERT OR IGNORE INTO counted VALUES (9223372036854775807, NULL), (NULL, 2)", "AUTOINCREMENT"),
        ("SELECT zeroblob(2000000000)", "at most 1048576"),
        ("SELECT hex(zeroblob(1000000))", "exceeds 1048576 bytes"),
        ("SELECT randomblob(2000000000)", "at most 1048576"),
        ("SELECT zeroblob(1000000)", "result exceeds"),
        (&endless[0], too_long),
        (&endless[1], too_long),
        (&endless[2], "result exceeds"),
        (&endless[3], "beyond 4194304 bytes"),
        (&endless[4], if version < 3 { "bytes of blobs" } else { too_long }),
        (&blobs, "bytes of blobs"),
        (&many, "semicolons"),
        (&long, "over 65536 bytes"),
        (&deep, "too large"),
    ];
    let mut kept = vec![json!([1, "first"])];
    let mut wrong = Vec::new();
    for (number, (sql, expected)) in cases.into_iter().enumerate() {
        kept.push(replica.rows("INSERT INTO t (v) VALUES (random()) RETURNING *")[0].take());
        match replica.execute(&["INSERT INTO t (v) VALUES ('undone')", "CREATE TABLE undone (v)", sql]) {
            Err(message) if message.contains(expected) => {}
            other => wrong.push(format!("{sql:.100}: {other:?}")),
        }
        assert_eq!(replica.rows("SELECT * FROM t"), json!(kept), "after {sql:.100}");
        if number % 7 == 0 {
            replica.commit();
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    replica.commit();
    assert_eq!(replica.reopen().rows("SELECT * FROM t"), json!(kept));
}

#[test]
fn large_values_work_but_endless_recursion_on_them_ends() {
    [1, 3].into_iter().for_each(recurse_with_large_values);
}

fn recurse_with_large_values(version: u32) {
    let mut replica =
        Replica::at(version, settings(), &["CREATE TABLE t (v)", "INSERT INTO t VALUES (printf('%.*c', 300000, 'x'))"]);
    let lengths = "SELECT length(v || 'y'), length(format('%s%s', v, v)), printf('%d', 7), printf(NULL) FROM t";
    assert_eq!(replica.rows(lengths), json!([[300_001, 600_000, "7", null]]));
    for (sql, expected) in [
        ("SELECT printf('%.*c', 2000000, 'x')".to_owned(), "exceeds 1048576 bytes"),
        (
            format!("{NUMBERS} SELECT max(v || i) FROM n, t"),
            if version < 3 { "exceeds 20000 steps" } else { "exceeds 500000 steps" },
        ),
        (
            "WITH RECURSIVE s(x) AS (VALUES ('') UNION SELECT x || 'x' FROM s) SELECT count(*) FROM s".into(),
            if version < 3 { "exceeds 25000 steps" } else { "exceeds 500000 steps" },
        ),
    ] {
        let error = replica.execute(&[&sql]).unwrap_err();
        assert!(error.contains(expected), "{sql}: {error}");
    }
}

#[test]
fn ordinary_schema_changes_are_allowed() {
    Replica::new(&[
        "CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT, v TEXT CHECK (v != '')) STRICT",
        "INSERT INTO a (v) SELECT value FROM json_each('[\"x\", \"y\"]')",
        "ALTER TABLE a ADD COLUMN w INTEGER",
        "CREATE VIEW names AS SELECT name FROM pragma_table_info('a')",
        "SELECT * FROM names",
        "ALTER TABLE a RENAME COLUMN w TO x",
        "ALTER TABLE a DROP COLUMN x",
        "ALTER TABLE a RENAME TO b",
        "DROP TABLE b",
    ]);
}

#[test]
fn the_step_limit_is_the_same_with_a_warm_cache_and_after_a_restart() {
    [1, 3].into_iter().for_each(find_the_step_limit);
}

fn find_the_step_limit(version: u32) {
    let mut replica = Replica::at(version, settings(), &["CREATE TABLE t (v CHECK (v < date('2100-01-01')))"]);
    let fits = |replica: &mut Replica, rows: u32| {
        let sql = format!("{NUMBERS} INSERT INTO t SELECT i FROM n LIMIT ?");
        let transaction = vec![Statement { sql, params: vec![rows.into()] }, statement("DELETE FROM t")];
        replica.database.apply(1, transaction, stamp(1)).unwrap().is_ok()
    };
    let candidates: Vec<u32> = (1..20_000).collect();
    let most = candidates.partition_point(|rows| fits(&mut replica, *rows)) as u32;
    assert!((1000..19_000).contains(&most), "{most}");
    for round in 0..4 {
        assert!(fits(&mut replica, most) && fits(&mut replica, most) && !fits(&mut replica, most + 1), "round {round}");
        assert!(fits(&mut replica, 1));
        replica.execute(&[&format!("CREATE TABLE other_{round} (v)")]).unwrap();
        replica.commit();
        if round % 2 == 1 {
            replica = replica.reopen();
        }
    }
}

#[test]
fn the_time_and_random_values_come_from_the_stamp() {
    let mut replica = Replica::new(&["CREATE TABLE t (at DEFAULT CURRENT_TIMESTAMP)"]);
    for (expression, expected) in [
        ("CURRENT_DATE || CURRENT_TIME", json!("2001-02-0304:05:06")),
        ("datetime()", json!("2001-02-03 04:05:06")),
        ("date('NOW', '+1 day')", json!("2001-02-04")),
        ("date(CAST('now' || char(0) || 'x' AS BLOB))", json!("2001-02-03")),
        ("time('subsec')", json!("04:05:06.789")),
        ("unixepoch('now')", json!(981_173_106)),
        ("floor_of_day", json!(2_451_943)),
        ("strftime('%Y') || strftime('now', 'now')", json!("2001now")),
        ("timediff('2001-02-04 04:05:06.789', 'now')", json!("+0000-00-01 00:00:00.000")),
        ("date(0, 'unixepoch')", json!("1970-01-01")),
        ("date('nonsense')", json!(null)),
    ] {
        let sql = format!("SELECT {expression} FROM (SELECT CAST(julianday() AS INTEGER) AS floor_of_day)");
        assert_eq!(replica.rows(&sql), json!([[expected]]), "{expression}");
    }
    assert_eq!(replica.rows("INSERT INTO t DEFAULT VALUES RETURNING at"), json!([["2001-02-03 04:05:06"]]));
    assert_eq!(replica.rows("SELECT last_insert_rowid(), changes()"), json!([[0, 0]]));
    let within = replica.execute(&["INSERT INTO t VALUES (1), (2)", "SELECT last_insert_rowid(), changes()"]).unwrap();
    assert_eq!(json!(within[1].rows), json!([[3, 2]]));

    let mut draw = |seed| {
        let transaction = vec![statement("SELECT random(), random(), randomblob(40)")];
        replica.database.apply(1, transaction, stamp(seed)).unwrap().unwrap().remove(0).rows.remove(0)
    };
    let first = draw(1);
    let again = draw(1);
    let other = draw(2);
    assert_eq!(first, again);
    assert!(first[0] != first[1] && first.iter().zip(&other).all(|(a, b)| a != b), "{first:?} {other:?}");
}

#[test]
fn version_2_adds_uuid_and_survives_a_rollback_and_a_restart() {
    let mut replica =
        Replica::at(1, settings(), &["CREATE TABLE t (id INTEGER PRIMARY KEY)", "INSERT INTO t VALUES (1)"]);
    assert!(replica.execute(&["SELECT uuid()"]).unwrap_err().contains("no such function"));
    replica.database.upgrade_to(2).unwrap();
    assert!(replica.execute(&["INSERT OR ROLLBACK INTO t VALUES (1)"]).unwrap_err().contains("UNIQUE"));
    replica.commit();
    let matches = replica.reopen().rows("SELECT uuid() GLOB '????????-????-4???-[89ab]???-????????????'");
    assert_eq!(matches, json!([[1]]));
}

#[test]
fn a_corrupt_file_stops_the_replica_instead_of_becoming_an_answer() {
    let mut replica = Replica::new(&["CREATE TABLE t (v)"]);
    let page = replica.rows("SELECT rootpage FROM sqlite_schema WHERE name = 't'")[0][0].as_u64().unwrap();
    let replica = replica.reopen();
    let file = std::fs::OpenOptions::new().write(true).open(replica.path()).unwrap();
    file.write_all_at(&[0xff; 4096], (page - 1) * 4096).unwrap();
    let error = replica.reopen().try_execute(&["INSERT INTO t VALUES (1)"]).unwrap_err();
    assert!(error.to_string().contains("malformed"), "{error}");
}

#[test]
fn the_digest_tells_different_rows_apart() {
    let digests = |value: u32| {
        let insert = format!("INSERT INTO b VALUES ({value})");
        let replica = Replica::new(&["CREATE TABLE a (v PRIMARY KEY) WITHOUT ROWID", "CREATE TABLE b (v)", &insert]);
        (1..=512).filter_map(|index| replica.database.state_digest(index)).collect::<Vec<_>>()
    };
    assert_eq!(digests(1).len(), 2);
    assert_eq!(digests(1), digests(1));
    assert_ne!(digests(1), digests(2));
}

#[tokio::test]
async fn readers_reject_writes_and_large_results() {
    let replica = Replica::new(&["CREATE TABLE t (v)"]);
    let readers = Readers::new(replica.path(), 1, Duration::MAX);
    for (sql, expected) in [
        ("INSERT INTO t VALUES (1)", "cannot write"),
        ("WITH one AS (SELECT 1) DELETE FROM t RETURNING *", "cannot write"),
        ("DROP TABLE t", "cannot write"),
        ("CREATE TEMP TABLE t (v)", "not authorized"),
        ("BEGIN", "not supported"),
        ("SELECT * FROM _bequest_rows", "reserved"),
        (&format!("{NUMBERS} SELECT zeroblob(100000) FROM n"), "result exceeds"),
    ] {
        let result = readers.clone().query(statement(sql)).await;
        assert!(matches!(&result, Err(Error::Rejected(message)) if message.contains(expected)), "{sql}: {result:?}");
    }
}

#[tokio::test]
async fn an_endless_query_blocks_no_write_and_ends_when_abandoned_or_timed_out() {
    let mut replica = Replica::new(&["CREATE TABLE t (v)", "INSERT INTO t VALUES (1)"]);
    let endless = statement(&format!("{NUMBERS} SELECT count(*) FROM t, n"));
    let readers = Readers::new(replica.path(), 1, Duration::MAX);
    let mut running = Box::pin(readers.clone().query(endless.clone()));
    for _ in 0..10 {
        assert!(tokio::time::timeout(Duration::from_millis(10), &mut running).await.is_err());
        replica.execute(&["INSERT INTO t VALUES (1)"]).unwrap();
        replica.commit();
    }
    drop(running);
    let next = tokio::time::timeout(Duration::from_secs(60), readers.query(statement("SELECT count(*) FROM t"))).await;
    assert_eq!(json!(next.expect("the only reader is free again").unwrap().rows), json!([[11]]));

    let error = Readers::new(replica.path(), 1, Duration::from_millis(10)).query(endless).await.unwrap_err();
    assert!(matches!(&error, Error::Rejected(message) if message.contains("ran for over 10ms")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_wal_stays_bounded_under_overlapping_readers() {
    let mut replica = Replica::new(&["CREATE TABLE t (v)", "INSERT INTO t VALUES (1)"]);
    let readers = Readers::new(replica.path(), 8, Duration::MAX);
    let endless = statement(&format!("{NUMBERS} SELECT count(*) FROM t, n"));
    let mut running = std::collections::VecDeque::new();
    let mut peak = 0;
    // Each round writes 1 MB, and each long query lasts for three rounds.
    for round in 0..150 {
        running.push_back(tokio::spawn(readers.clone().query(endless.clone())));
        replica.execute(&[&format!("UPDATE t SET v = printf('%.*c', 1000000, {})", round % 10)]).unwrap();
        replica.commit();
        peak = peak.max(replica.wal_bytes());
        let short = readers.clone().query(statement("SELECT 0 + substr(v, 1, 1) FROM t")).await;
        assert_eq!(json!(short.unwrap().rows), json!([[round % 10]]));
        if running.len() == 3 {
            let oldest = running.pop_front().unwrap();
            oldest.abort();
            assert!(oldest.await.unwrap_err().is_cancelled());
        }
    }
    assert!(peak < 64 << 20, "the WAL reached {peak} bytes");
}
