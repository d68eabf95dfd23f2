//! Logs of earlier versions.

use bequest::durable::DurableStateMachine;
use bequest_sqlite::Settings;
use serde_json::{Value, json};

use crate::replica::{NUMBERS, Replica, settings};

/// Each line has a transaction, and the answer that the release gave at this version. A `~` stands for 100 letters.
const LOGS: [(u32, &str); 2] =
    [(2, include_str!("../fixtures/a15843c.jsonl")), (3, include_str!("../fixtures/b40c3b9.jsonl"))];

#[test]
fn a_released_log_replays_to_the_answers_that_its_callers_saw() {
    let changed = ["too big", "20000 steps"];
    assert!(changed.iter().all(|outcome| LOGS[0].1.contains(outcome)), "the log has outcomes that version 3 changes");
    for ((version, log), restarts) in LOGS.into_iter().flat_map(|log| [(log, false), (log, true)]) {
        let mut replica = Replica::at(version, Settings::new(512 << 20), &[]);
        for line in log.lines() {
            let (sql, expected): (Vec<String>, Value) =
                serde_json::from_str(&line.replace('~', &"x".repeat(100))).unwrap();
            assert_eq!(json!(replica.execute(&Vec::from_iter(sql.iter().map(String::as_str)))), expected, "{line}");
            if restarts {
                replica.commit();
                replica = replica.reopen();
            }
        }
    }
}

#[test]
fn a_long_default_stops_no_version() {
    for (version, bytes) in (1..=3).flat_map(|version| [1500, 5000, 60_000].map(|bytes| (version, bytes))) {
        let create = format!("CREATE TABLE t (a, b DEFAULT '{}')", "x".repeat(bytes));
        let mut replica = Replica::at(version, settings(), &[&create, "INSERT INTO t (a) VALUES (1)"]).reopen();
        assert_eq!(replica.rows("UPDATE t SET a = 2 RETURNING a, length(b)"), json!([[2, bytes]]));
        assert_eq!(replica.rows(&format!("{NUMBERS} SELECT length(b) FROM n, t LIMIT 1")), json!([[bytes]]));
    }
}

#[test]
fn a_batch_that_runs_again_after_an_upgrade_keeps_its_earlier_outcomes() {
    let schema = ["CREATE TABLE p (id PRIMARY KEY)", "CREATE TABLE c (p NOT NULL REFERENCES p ON DELETE CASCADE)"];
    let mut replica = Replica::at(2, settings(), &schema);
    replica.execute(&["INSERT INTO p VALUES (1)", "INSERT INTO c VALUES (1)", "DROP TABLE p", schema[0]]).unwrap();
    replica.database.upgrade_to(3).unwrap();
    assert!(replica.execute(&["INSERT OR ROLLBACK INTO c VALUES (NULL)"]).unwrap_err().contains("NOT NULL"));
    assert_eq!(replica.rows("SELECT count(*) FROM c"), json!([[0]]));
}
