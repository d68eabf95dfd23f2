//! The SQLite example.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bequest_harness::{HttpClient, Method, Node, Process, ProcessBuilder};
use serde_json::{Value, json};

use super::service::{Records, Service};
use crate::load::Target;
use crate::load::values::Values;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Few enough rows for the service's limit on the time of a query.
const COUNTED_AT_ONCE: usize = 200_000;
const PROBE_ROWS: u64 = 4096;

pub(super) struct Sqlite {
    program: PathBuf,
    client: HttpClient,
}

impl Sqlite {
    pub(super) fn new(program: PathBuf) -> Result<Self> {
        let found = program.canonicalize();
        let program =
            found.with_context(|| format!("cannot find {}; build it, or set --sqlite-program", program.display()))?;
        Ok(Self { program, client: HttpClient::new(TIMEOUT) })
    }

    fn command(&self, name: &str, node: &Node) -> ProcessBuilder {
        Process::builder(&self.program).args([name, "--zk", &node.zk, "--group", &node.group])
    }

    /// Returns the first value of a query's result.
    async fn query(&self, node: SocketAddr, sql: &str, params: Value) -> Result<Value> {
        Ok(post(&self.client, node, "/query", json!({ "sql": sql, "params": params })).await?["rows"][0][0].clone())
    }
}

impl Service for Sqlite {
    const STATE_BYTES: u64 = 8 << 30;

    async fn create_file(&self, records: &Records, file: &Path, _: Duration) -> Result<()> {
        let database = rusqlite::Connection::open(file)?;
        let records = records.clone();
        let fill = move || {
            database.execute_batch(
                "PRAGMA journal_mode = OFF; BEGIN;
                 CREATE TABLE probes (id INTEGER PRIMARY KEY, value); CREATE TABLE records (id INTEGER PRIMARY KEY, value)",
            )?;
            let mut insert = database.prepare("INSERT INTO records VALUES (?, ?)")?;
            for number in 0..records.count {
                insert.execute((number as i64, records.value(number)))?;
            }
            database.execute_batch("COMMIT")
        };
        Ok(tokio::task::spawn_blocking(fill).await??)
    }

    fn import(&self, node: &Node, file: &Path, store_url: &str) -> ProcessBuilder {
        self.command("init", node).args(["--store", store_url, "--from"]).arg(file)
    }

    fn serve(&self, node: &Node) -> ProcessBuilder {
        let [id, listen, http] = [node.id.to_string(), node.listen.to_string(), node.http.to_string()];
        self.command("serve", node)
            .args(["--id", &id, "--listen", &listen, "--http", &http, "--dir"])
            .arg(&node.data_dir)
    }

    fn writer(&self, nodes: &[SocketAddr], values: &Values) -> Arc<impl Target> {
        Arc::new(Writer { client: self.client.clone(), nodes: nodes.to_vec(), values: values.clone() })
    }

    async fn count(&self, node: SocketAddr, records: &Records) -> Result<u64> {
        let mut count = 0;
        for first in (0..records.count).step_by(COUNTED_AT_ONCE) {
            let sql = "SELECT count(*) FROM records WHERE id >= ?1 AND id < ?1 + ?2";
            count += self.query(node, sql, json!([first, COUNTED_AT_ONCE])).await?.as_u64().context("not a count")?;
        }
        Ok(count)
    }

    async fn read(&self, node: SocketAddr, number: u64) -> Result<Vec<u8>> {
        let value = self.query(node, "SELECT value FROM records WHERE id = ?", json!([number])).await?;
        Ok(value.as_str().with_context(|| format!("record {number} is missing"))?.into())
    }
}

struct Writer {
    client: HttpClient,
    nodes: Vec<SocketAddr>,
    values: Values,
}

impl Target for Writer {
    async fn write(&self, route: usize, number: u64, bytes: usize) -> Result<()> {
        let params = json!([number % PROBE_ROWS, self.values.text(number, bytes)]);
        let transaction = json!([{ "sql": "REPLACE INTO probes VALUES (?, ?)", "params": params }]);
        post(&self.client, self.nodes[route], "/execute", transaction).await.map(drop)
    }
}

async fn post(client: &HttpClient, node: SocketAddr, path: &str, body: Value) -> Result<Value> {
    let answer = client.exchange(Method::POST, node, path, body.to_string()).await;
    let answer = answer.map_err(|failure| anyhow!("{path}: {failure:?}"))?;
    ensure!(answer.status.is_success(), "{path}: {}: {}", answer.status, String::from_utf8_lossy(&answer.body));
    Ok(serde_json::from_slice(&answer.body)?)
}
