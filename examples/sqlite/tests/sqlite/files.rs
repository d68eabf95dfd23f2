//! Verifying, restoring and importing database files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bequest::durable::{CouldNotCheck, DurableStateMachine};
use bequest_sqlite::{Database, import};
use rusqlite::Connection;
use serde_json::json;
use tempfile::tempdir;

use crate::replica::{FILE, NUMBERS, Replica, settings};

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = dir.read_dir().unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

fn filled() -> Replica {
    let insert = format!("{NUMBERS} INSERT INTO t SELECT hex(randomblob(50)) FROM n LIMIT 200");
    Replica::new(&["CREATE TABLE t (v UNIQUE)", &insert])
}

#[test]
fn verification_finds_every_bad_page_and_accepts_what_valid_sql_produces() {
    let oddities: [&[&str]; 6] = [
        &[],
        &["CREATE TABLE u (v CHECK (v > date('now') AND uuid() != ''))", "INSERT INTO u VALUES ('2002')"],
        &["ALTER TABLE t ADD COLUMN w TEXT AS (json(v))"],
        &["ALTER TABLE t ADD COLUMN w TEXT AS (w)"],
        &["ALTER TABLE t ADD COLUMN w TEXT DEFAULT TRUE", "CREATE VIEW broken AS SELECT uuid() FROM missing"],
        &["CREATE INDEX quoted ON t (json_quote(v))", "INSERT INTO t VALUES (json('[1]'))"],
    ];
    for oddity in oddities {
        let mut replica = filled();
        replica.execute(oddity).unwrap();
        let dir = replica.snapshot();
        let path = dir.path().join(FILE);
        let before = contents(dir.path());
        Database::verify_copy(&path).unwrap_or_else(|error| panic!("{oddity:?}: {error}"));
        assert!(contents(dir.path()) == before);
        let good = &before[&path];
        for start in (0..good.len()).step_by(4096) {
            let zeroed = [&good[..start], &[0; 4096], &good[start + 4096..]].concat();
            for bad in [&zeroed, &good[..start], &good[..start + 4000]] {
                fs::write(&path, bad).unwrap();
                let place = format!("{oddity:?}: start={start} bytes={}", bad.len());
                let error = Database::verify_copy(&path).expect_err(&place);
                assert!(!error.is::<CouldNotCheck>(), "{place}: {error:?}");
            }
        }
        assert_eq!(contents(dir.path()).len(), 1);
    }
}

#[test]
fn an_index_that_sqlite_computes_in_two_ways_stops_no_replica() {
    let mut replica = filled();
    let steps = [
        "CREATE INDEX quoted ON t (json_quote(v))",
        "INSERT INTO t VALUES (json('[1]'))",
        "DELETE FROM t WHERE v = '[1]'",
    ];
    assert!(replica.execute(&steps).unwrap_err().contains("drop that index"));
    replica.execute(&steps[..2]).unwrap();
    assert!(replica.execute(&steps[2..]).unwrap_err().contains("drop that index"));
    assert_eq!(replica.execute(&["DROP INDEX quoted", steps[2]]).unwrap()[1].changes, 1);
    replica.commit();
}

#[test]
fn a_restore_frees_the_wal() {
    let mut replica = Replica::new(&[]);
    replica.restore(&mut filled());
    assert_eq!(replica.wal_bytes(), 0);
    assert_eq!(replica.rows("SELECT count(*) FROM t"), json!([[200]]));
}

const EXISTING: &str = r#"
    CREATE TABLE "a ""b" (rowid, v, twice AS (v || v) STORED);
    CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT, at DEFAULT CURRENT_DATE);
    CREATE TABLE log (id PRIMARY KEY REFERENCES counted ON DELETE CASCADE) WITHOUT ROWID;
    CREATE TRIGGER logs AFTER INSERT ON counted BEGIN INSERT INTO log VALUES (new.id); END;
    CREATE INDEX by_v ON "a ""b" (v);
    CREATE VIEW everything AS SELECT oid, * FROM "a ""b" WHERE v = 'é';
    INSERT INTO "a ""b" (oid, rowid, v) VALUES (7, x'00ff', 'é');
    INSERT INTO counted (id) VALUES (1), (50);
    DELETE FROM counted WHERE id = 50;
    ANALYZE;"#;

#[test]
fn an_import_keeps_the_committed_data_of_any_format_and_leaves_the_source_alone() {
    for format in [
        "PRAGMA page_size = 512; PRAGMA auto_vacuum = FULL",
        "PRAGMA page_size = 65536; PRAGMA encoding = 'UTF-16be'; PRAGMA journal_mode = WAL",
        "PRAGMA encoding = 'UTF-16le'; PRAGMA journal_mode = PERSIST",
    ] {
        let source = tempdir().unwrap();
        let target = tempdir().unwrap();
        // The open transaction spills to disk, so the files are as a crash would leave them.
        let writer = Connection::open(source.path().join(FILE)).unwrap();
        let unfinished = "PRAGMA cache_size = 1; BEGIN; DELETE FROM log; UPDATE counted SET at = zeroblob(3000000)";
        writer.execute_batch(&format!("{format}; {EXISTING} {unfinished}")).unwrap();
        let before = contents(source.path());
        import(&source.path().join(FILE), &target.path().join(FILE)).unwrap();
        assert!(before.len() > 1 && contents(source.path()) == before);
        assert_eq!(contents(target.path()).len(), 1);
        Database::verify_copy(&target.path().join(FILE)).unwrap();

        let mut replica = Replica::new(&[]);
        replica.restore(&mut Replica::open(target, settings()));
        assert_eq!(replica.rows("SELECT * FROM everything"), json!([[7, { "base64": "AP8=" }, "é", "éé"]]));
        assert_eq!(replica.rows("INSERT INTO counted DEFAULT VALUES RETURNING *"), json!([[51, "2001-02-03"]]));
        assert_eq!(replica.rows("SELECT * FROM log"), json!([[1], [51]]));
        assert_eq!(replica.rows("SELECT name FROM sqlite_schema WHERE name GLOB 'sqlite_stat*'"), json!([]));
    }
}

#[test]
fn an_import_reads_a_closed_file_in_place_and_creates_nothing_beside_it() {
    for mode in ["WAL", "DELETE"] {
        let source = tempfile::TempDir::with_prefix("a name ?#%41").unwrap();
        let target = tempdir().unwrap();
        let setup = format!("PRAGMA journal_mode = {mode}; {EXISTING}");
        Connection::open(source.path().join(FILE)).unwrap().execute_batch(&setup).unwrap();
        let before = contents(source.path());
        import(&source.path().join(FILE), &target.path().join(FILE)).unwrap();
        assert!(before.len() == 1 && contents(source.path()) == before);
        assert_eq!(Replica::open(target, settings()).rows("SELECT * FROM log"), json!([[1]]));
    }
}

#[test]
fn an_import_of_a_replica_drops_the_rows_of_its_group_and_overwrites_nothing() {
    let mut source = filled();
    let target = tempdir().unwrap();
    source.database.commit(&[("group".into(), Some("old".into()))]).unwrap();
    import(&source.path(), &target.path().join(FILE)).unwrap();
    let error = import(&source.path(), &target.path().join(FILE)).unwrap_err();
    assert!(format!("{error:#}").contains("already exists"), "{error:#}");
    let mut replica = Replica::open(target, settings());
    assert_eq!(replica.database.rows().unwrap(), []);
    assert_eq!(replica.rows("SELECT count(*) FROM t"), json!([[200]]));
}

#[test]
fn an_import_refuses_a_file_that_the_service_could_not_run() {
    let dir = tempdir().unwrap();
    let target = tempdir().unwrap();
    let source = dir.path().join(FILE);
    let refuses = |source: &Path, expected: &str| {
        let error = format!("{:#}", import(source, &target.path().join(FILE)).expect_err(expected));
        assert!(error.contains(expected) && contents(target.path()).is_empty(), "{expected}: {error}");
    };
    refuses(&source, "No such file");
    refuses(dir.path(), "not a regular file");
    let mut corrupt = fs::read(filled().snapshot().path().join(FILE)).unwrap();
    corrupt[8 * 4096..9 * 4096].fill(0);
    for (bytes, expected) in [
        (&[][..], "not a database"),
        (&[b'x'; 5000], "not a database"),
        (b"CREATE TABLE t (v);", "< dump.sql"),
        (&corrupt, "corrupt"),
    ] {
        fs::write(&source, bytes).unwrap();
        refuses(&source, expected);
    }
    let redefine = "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql =";
    for (sql, expected) in [
        ("CREATE VIRTUAL TABLE words USING fts5 (v)", "words is a virtual table"),
        (
            "CREATE TABLE late (p REFERENCES t DEFERRABLE INITIALLY DEFERRED)",
            "deferred foreign keys are not supported; run `sqlite3",
        ),
        ("CREATE INDEX by_day ON t (date(v))", "index by_day"),
        ("CREATE TABLE my_bequest (v)", "reserved"),
        ("INSERT INTO t (rowid) VALUES (9223372036854775807)", "table t: a rowid must be less"),
        ("INSERT INTO t VALUES (zeroblob(2000000))", "table t: a value or row exceeds"),
        (&format!("{redefine} 'CREATE TABLE t (v COLLATE custom)'"), "no such collation"),
        (&format!("{redefine} 'CREATE TABLE t (v CHECK (custom(v)))'"), "no such function"),
    ] {
        fs::remove_file(&source).unwrap();
        Connection::open(&source).unwrap().execute_batch(&format!("CREATE TABLE t (v); {sql}")).unwrap();
        refuses(&source, expected);
    }
}
