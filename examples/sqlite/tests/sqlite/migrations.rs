//! Schema changes and bulk work at the newest version.

use bequest_sqlite::Settings;
use serde_json::json;

use crate::replica::{NUMBERS, Replica};

const OFF: &str = "PRAGMA foreign_keys = OFF";
const REBUILD: [&str; 4] = [
    "CREATE TABLE new (id INTEGER PRIMARY KEY, name TEXT NOT NULL)",
    "INSERT INTO new SELECT * FROM users",
    "DROP TABLE users",
    "ALTER TABLE new RENAME TO users",
];

fn shop(action: &str) -> Replica {
    Replica::new(&[
        "CREATE TABLE users (id INTEGER PRIMARY KEY, name)",
        &format!("CREATE TABLE orders (user REFERENCES Users ON DELETE {action})"),
        "INSERT INTO users VALUES (1, 'a'), (2, 'b')",
        "INSERT INTO orders VALUES (1), (2)",
    ])
}

fn assert_orders_are_intact(replica: &mut Replica) {
    assert!(replica.execute(&["INSERT INTO orders VALUES (3)"]).unwrap_err().contains("FOREIGN KEY"));
    assert_eq!(replica.rows("SELECT user, name FROM orders JOIN users ON id = user"), json!([[1, "a"], [2, "b"]]));
}

#[test]
fn a_table_rebuild_keeps_the_child_rows_with_or_without_the_pragma() {
    let ending = ["PRAGMA foreign_key_check;", "/**/ pragma FOREIGN_KEYS=1"];
    for action in ["CASCADE", "SET NULL", "SET DEFAULT", "RESTRICT", "NO ACTION"] {
        for (before, after) in [(&[][..], &[][..]), (&[OFF], &[]), (&[OFF], &ending)] {
            let mut replica = shop(action);
            replica.execute(&[before, &REBUILD, after].concat()).unwrap();
            // This makes the batch run again.
            assert!(replica.execute(&["INSERT OR ROLLBACK INTO users VALUES (3, NULL)"]).unwrap_err().contains("NULL"));
            assert_orders_are_intact(&mut replica);
        }
    }
}

#[test]
fn a_migration_that_leaves_orphans_is_rejected() {
    let mut replica = shop("CASCADE");
    for (transaction, expected) in [
        (&["DROP TABLE users"][..], "rows of orders have no parent"),
        (&[REBUILD[0], REBUILD[2], REBUILD[3]], "no parent"),
        (&["ALTER TABLE users RENAME TO old", REBUILD[0], REBUILD[3], "DROP TABLE old"], "no parent in old"),
        (&[OFF, "DELETE FROM users", "PRAGMA foreign_keys = ON"], "no parent"),
        (&[OFF, "INSERT INTO orders VALUES (3)"], "no parent"),
        (&[OFF, "SELECT FROM"], "syntax error"),
        (&["DROP TABLE missing"], "no such table"),
        (&[OFF], "ends with its transaction"),
        (&["PRAGMA foreign_keys = OFF; DROP TABLE users"], "not supported"),
    ] {
        let error = replica.execute(transaction).unwrap_err();
        assert!(error.contains(expected), "{transaction:?}: {error}");
        assert_orders_are_intact(&mut replica);
    }
    replica.execute(&["DELETE FROM orders", "DROP TABLE users"]).unwrap();
    shop("RESTRICT").execute(&["DROP TABLE users", "DROP TABLE orders"]).unwrap();
}

#[test]
fn renames_work_beside_definitions_of_any_length() {
    let mut replica = Replica::new(&[]);
    let name = "n".repeat(30);
    for bytes in [1024, 2048, 4096].into_iter().flat_map(|limit| (limit - 100..limit).step_by(4)) {
        for sql in [
            "CREATE TABLE t (a, b)",
            &format!("CREATE VIEW v AS SELECT a, '{}' FROM t", "x".repeat(bytes)),
            &format!("ALTER TABLE t RENAME a TO {name}"),
            "ALTER TABLE t DROP b",
            &format!("ALTER TABLE t RENAME TO {name}"),
            "DROP VIEW v",
            &format!("DROP TABLE {name}"),
        ] {
            replica.execute(&[sql]).unwrap_or_else(|error| panic!("bytes={bytes}: {error}"));
        }
    }
}

#[test]
fn only_unbounded_schema_changes_count_steps_and_a_long_value_costs_none() {
    let mut replica = Replica::new(&["CREATE TABLE t (v, w)", "INSERT INTO t VALUES (0, zeroblob(900000))"]);
    for _ in 0..10 {
        replica.execute(&[&format!("{NUMBERS} INSERT INTO t (v) SELECT i FROM n LIMIT 8000")]).unwrap();
    }
    replica.execute(&["UPDATE t SET v = v + 1 WHERE rowid < 20000"]).unwrap();
    replica.execute(&["CREATE INDEX by_v ON t (v)", "ALTER TABLE t DROP COLUMN w"]).unwrap();
    for select in ["SELECT count(*) FROM t, t AS u".into(), format!("{NUMBERS} SELECT count(*) FROM n")] {
        assert!(replica.execute(&[&format!("CREATE TABLE u AS {select}")]).unwrap_err().contains("500000 steps"));
    }
}

#[test]
#[ignore = "writes 300 MB"]
fn a_table_of_two_million_rows_gets_an_index_and_a_rebuild() {
    let mut replica = Replica::at(3, Settings::new(512 << 20), &["CREATE TABLE users (id INTEGER PRIMARY KEY, name)"]);
    for _ in 0..2 {
        let insert = format!("{NUMBERS} INSERT INTO users (name) SELECT hex(i + 1e15) || hex(i) FROM n LIMIT 1000000");
        replica.execute(&[&insert]).unwrap();
        replica.commit();
    }
    replica.execute(&[&REBUILD[..], &["CREATE INDEX by_name ON users (name)"]].concat()).unwrap();
    assert_eq!(replica.rows("SELECT count(*) FROM users INDEXED BY by_name WHERE name > ''"), json!([[2_000_000]]));
}
