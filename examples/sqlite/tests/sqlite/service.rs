//! The routes and the life of the program, with real processes.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bequest_harness::StoreKind;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::deployment::{Api, Deployment, until};

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_serve_sql_repair_a_divergence_and_exit_with_the_cause() {
    let mut deployment = Deployment::start(StoreKind::File, 1, 3).await;
    deployment.api.execute(0, "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, v)").await.unwrap();
    each_node_reads_what_the_other_wrote(&deployment).await;
    floats_come_back_unchanged(&deployment).await;
    bad_requests_stop_nothing(&deployment).await;
    endless_queries_block_no_write_and_end_with_their_callers(&deployment).await;
    a_rebuild_repairs_a_divergence(&deployment).await;

    // The group is at version 3, so a node that is capped at version 1 exits.
    deployment.process(0).terminate().unwrap();
    assert!(deployment.exit(0).await);
    deployment.spawn(0, 1);
    assert!(!deployment.exit(0).await);
    assert!(exit_message(&deployment, 0).contains("version"));

    // So does a node whose replica stops, here because its file has lost the library's table.
    deployment.api.execute(1, "SELECT 1").await.unwrap();
    edit_file(&deployment, 1, "DROP TABLE _bequest_rows");
    assert_ne!(deployment.api.call(1, "/execute", json!([{ "sql": "SELECT 1" }])).await.0, 400);
    assert!(!deployment.exit(1).await);
    assert!(exit_message(&deployment, 1).contains("no such table: _bequest_rows"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_query_finds_a_corrupt_page_is_rebuilt() {
    let mut deployment = Deployment::start(StoreKind::File, 16, 3).await;
    let fill = "CREATE TABLE IF NOT EXISTS t AS WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 60) \
                SELECT zeroblob(3000) AS v FROM n";
    let sum = json!({ "sql": "SELECT sum(length(v)) FROM t" });
    deployment.api.execute(0, fill).await.unwrap();
    for leads in [false, true] {
        let node = 1 - deployment.leader().await;
        assert_eq!(deployment.api.settled(node, "/query", sum.clone()).await.0, 200);
        deployment.process(node).terminate().unwrap();
        assert!(deployment.exit(node).await);
        let path = find_database(&deployment.data_dir(node)).unwrap();
        rusqlite::Connection::open(&path).unwrap().execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        let page = bytes.len() - 4096 * 10;
        bytes[page..page + 4096].fill(0);
        std::fs::write(path, bytes).unwrap();
        deployment.spawn(node, 3);
        deployment.api.execute(node, "SELECT 1").await.unwrap();
        if leads {
            deployment.process(1 - node).terminate().unwrap();
            assert!(deployment.exit(1 - node).await);
            deployment.spawn(1 - node, 3);
        }
        assert_eq!(deployment.api.settled(node, "/query", sum.clone()).await.0, 500);
        until("the rebuilt state", || async {
            let (_, body) = deployment.api.call(node, "/query", sum.clone()).await;
            (body["rows"] == json!([[180_000]])).then_some(()).ok_or(body)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_existing_database_is_imported_by_init_and_refused_by_a_node() {
    let old = tempfile::NamedTempFile::new().unwrap();
    rusqlite::Connection::open(old.path()).unwrap().execute_batch("CREATE TABLE t AS SELECT 7 AS v").unwrap();
    let mut deployment = Deployment::start_with(StoreKind::File, 1, 3, &["--from", old.path().to_str().unwrap()]).await;
    deployment.api.execute(1, "REPLACE INTO t (rowid, v) VALUES (2, length(uuid()))").await.unwrap();
    for node in 0..2 {
        deployment.process(node).terminate().unwrap();
        assert!(deployment.exit(node).await);
    }
    let place = find_database(&deployment.data_dir(0)).unwrap();
    drop(std::fs::remove_file(place.with_extension("sqlite-wal")));
    std::fs::copy(old.path(), place).unwrap();
    deployment.spawn(0, 3);
    assert!(!deployment.exit(0).await && exit_message(&deployment, 0).contains("init --from"));
    for node in 0..2 {
        std::fs::remove_dir_all(deployment.data_dir(node)).unwrap();
        deployment.spawn(node, 3);
        assert_eq!(deployment.api.query(node, "SELECT v FROM t", json!([])).await, json!([[7], [36]]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_warns_of_each_definition_that_would_make_writes_fail() {
    let old = tempfile::NamedTempFile::new().unwrap();
    let schema = "
        CREATE TABLE a (at DEFAULT (DATETIME('now', 'LocalTime')));
        CREATE TABLE b (v DEFAULT (sqlite_version()));
        CREATE TRIGGER c AFTER INSERT ON b BEGIN UPDATE a SET at = date(at,'utc'); END;
        CREATE TABLE harmless (zone DEFAULT 'UTC', at DEFAULT (date('now')));
        CREATE VIEW harmless_too AS SELECT date(at, 'localtime') FROM a;";
    rusqlite::Connection::open(old.path()).unwrap().execute_batch(schema).unwrap();
    let deployment = Deployment::without_group(StoreKind::File, 1).await;
    let init = deployment.command("init").arg("--from").arg(old.path());
    let (status, output) = init.run(Duration::from_secs(120)).await.unwrap();
    assert!(status.success() && !output.contains("harmless"), "{output}");
    for warning in ["table a uses 'localtime'", "table b uses sqlite_version", "trigger c uses 'utc'"] {
        assert!(output.contains(warning), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_names_each_of_its_steps() {
    let old = tempfile::NamedTempFile::new().unwrap();
    rusqlite::Connection::open(old.path()).unwrap().execute_batch("CREATE TABLE t AS SELECT 7 AS v").unwrap();
    let deployment = Deployment::without_group(StoreKind::File, 1).await;
    let init = deployment.command("init").arg("--from").arg(old.path()).env("RUST_LOG", "bequest=info");
    let (status, output) = init.run(Duration::from_secs(120)).await.unwrap();
    assert!(status.success(), "{output}");
    let steps =
        ["checking its pages", "copying its rows", "\"copying\"", "\"writing\"", "\"verifying\"", "\"uploading\""];
    let positions = steps.map(|step| output.find(step).unwrap_or_else(|| panic!("{step} is missing: {output}")));
    assert!(positions.is_sorted(), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_import_succeeds_only_with_the_same_rows() {
    let old = tempfile::NamedTempFile::new().unwrap();
    let deployment = Deployment::without_group(StoreKind::File, 1).await;
    let swap = "UPDATE accounts SET balance = 100 - balance";
    for (sql, expected) in [
        ("CREATE TABLE accounts (name, balance); INSERT INTO accounts VALUES ('ann', 70), ('bob', 30)", "is ready"),
        (swap, "never overwritten"),
        (swap, "is ready"),
    ] {
        rusqlite::Connection::open(old.path()).unwrap().execute_batch(sql).unwrap();
        let init = deployment.command("init").arg("--from").arg(old.path());
        let (status, output) = init.run(Duration::from_secs(120)).await.unwrap();
        assert!(output.contains(expected) && status.success() == (expected == "is ready"), "{output}");
    }
}

async fn each_node_reads_what_the_other_wrote(deployment: &Deployment) {
    for round in 0..20 {
        let write = format!("REPLACE INTO t VALUES (1, random()) RETURNING v -- {round}");
        let written = deployment.api.execute(round % 2, &write).await.unwrap();
        assert_eq!(deployment.api.query(1 - round % 2, "SELECT v FROM t WHERE id = ?", json!([1])).await, written);
    }
}

async fn floats_come_back_unchanged(deployment: &Deployment) {
    let floats = (1..190).map(|number| f64::from(number).sqrt() * 7.0).chain([f64::MAX, 5e-324, 1e23]);
    let floats: Vec<_> = floats.collect();
    let sql = format!("SELECT {}", vec!["?"; floats.len()].join(","));
    let (_, written) = deployment.api.settled(1, "/execute", json!([{ "sql": sql, "params": floats }])).await;
    assert_eq!(written["results"][0]["rows"], json!([floats]));
    assert_eq!(deployment.api.query(0, &sql, json!(floats)).await, json!([floats]));
}

async fn bad_requests_stop_nothing(deployment: &Deployment) {
    let nested = (0..100).fold(json!(1), |inner, _| json!([inner]));
    for (path, body, status, expected) in [
        ("/execute", json!([{ "sql": "DELETE FROM t" }, { "sql": "SELECT FROM" }]), 400, "statement 2: near"),
        ("/execute", json!({ "sql": "SELECT 1" }), 400, "expected a sequence"),
        ("/execute", json!([{ "sql": "SELECT ?", "param": [1] }]), 400, "unknown field"),
        ("/execute", json!([{ "sql": "SELECT ?", "params": [nested] }]), 400, ""),
        ("/execute", json!([{ "sql": "SELECT ?", "params": ["x".repeat(1 << 20)] }]), 413, "too large"),
        ("/query", json!({ "sql": "DELETE FROM t" }), 400, "cannot write"),
    ] {
        let reply = deployment.api.settled(1, path, body).await;
        assert!(reply.0 == status && reply.1["error"].as_str().unwrap().contains(expected), "{expected}: {reply:?}");
    }
    for node in 0..2 {
        assert_eq!(deployment.api.query(node, "SELECT count(*) FROM t", json!([])).await, json!([[1]]));
    }
}

async fn endless_queries_block_no_write_and_end_with_their_callers(deployment: &Deployment) {
    let started = Instant::now();
    let api = &deployment.api;
    let sql = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i FROM n) SELECT count(*) FROM t, n";
    let call = |api: Api| async move { api.settled(0, "/query", json!({ "sql": sql })).await };
    // One for each of the node's reader threads.
    let mut queries = JoinSet::from_iter((0..8).map(|_| call(api.clone())));
    for _ in 0..5 {
        api.execute(0, "UPDATE t SET v = random()").await.unwrap();
    }
    assert!(queries.try_join_next().is_none());
    queries.shutdown().await;
    api.query(0, "SELECT 1", json!([])).await;
    assert!(started.elapsed() < Duration::from_secs(30), "only the query timeout freed a reader");
}

async fn a_rebuild_repairs_a_divergence(deployment: &Deployment) {
    let api = &deployment.api;
    let follower = 1 - deployment.leader().await;
    let select = "SELECT v FROM t";
    let right = api.query(follower, select, json!([])).await;
    edit_file(deployment, follower, "UPDATE t SET v = 'edited'");
    assert_eq!(api.query(follower, select, json!([])).await, json!([["edited"]]));
    until("a divergence", || async {
        api.execute(1 - follower, select).await.unwrap();
        let status = api.status(follower).await;
        status["divergence"]["index"].is_string().then_some(()).ok_or(status)
    })
    .await;

    let rebuild = format!("rebuild {}", follower + 1);
    until("the rebuild", || async { deployment.bequest(&rebuild).await.map_err(Into::into) }).await;
    // This reader's connection was opened before the restore.
    assert_eq!(api.query(follower, select, json!([])).await, right);
    for node in 0..2 {
        until("the end of the divergence", || async {
            assert_eq!(api.execute(node, select).await.unwrap(), right);
            let status = api.status(node).await;
            (status.get("divergence") == Some(&Value::Null)).then_some(()).ok_or(status)
        })
        .await;
    }
}

fn exit_message(deployment: &Deployment, node: usize) -> String {
    let log = deployment.process(node).log_tail();
    log.lines().rfind(|line| line.starts_with("error: ")).unwrap_or_else(|| panic!("no error in {log}")).into()
}

/// Changes a node's database without its knowledge.
fn edit_file(deployment: &Deployment, node: usize, sql: &str) {
    let path = find_database(&deployment.data_dir(node)).unwrap();
    rusqlite::Connection::open(path).unwrap().execute_batch(sql).unwrap();
}

fn find_database(path: &Path) -> Option<PathBuf> {
    if path.ends_with("database.sqlite") {
        return Some(path.into());
    }
    path.read_dir().ok()?.flatten().find_map(|entry| find_database(&entry.path()))
}
