//! One hiqlite node behind the routes of the example, as far as the benchmark uses them.

use std::net::SocketAddr;

use anyhow::Result;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::serve::ListenerExt;
use axum::{Json, Router};
use hiqlite::{Client, LogSync, Node, NodeConfig, Param};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;

/// hiqlite requires one. Its ports are on loopback.
const SECRET: &str = "for the benchmark only";

#[derive(clap::Args)]
pub struct Options {
    #[arg(long)]
    id: u64,
    #[arg(long)]
    dir: String,
    #[arg(long)]
    http: SocketAddr,
    /// The Raft address and then the API address of each node.
    #[arg(long, value_delimiter = ',')]
    peers: Vec<String>,
    #[arg(long)]
    sync: bool,
}

#[derive(Deserialize)]
struct Statement {
    sql: String,
    #[serde(default)]
    params: Vec<Parameter>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Parameter {
    Integer(i64),
    Text(String),
}

impl From<Parameter> for Param {
    fn from(parameter: Parameter) -> Self {
        match parameter {
            Parameter::Integer(integer) => Self::Integer(integer),
            Parameter::Text(text) => Self::Text(text),
        }
    }
}

type Response = Result<Json<Value>, (StatusCode, String)>;

pub async fn serve(options: Options) -> Result<()> {
    let node = |(pair, id): (&[String; 2], u64)| Node { id, addr_raft: pair[0].clone(), addr_api: pair[1].clone() };
    let mut config = NodeConfig {
        node_id: options.id,
        nodes: options.peers.as_chunks().0.iter().zip(1..).map(node).collect(),
        listen_addr_api: "127.0.0.1".into(),
        listen_addr_raft: "127.0.0.1".into(),
        data_dir: options.dir.into(),
        secret_raft: SECRET.to_owned(),
        secret_api: SECRET.to_owned(),
        ..NodeConfig::default()
    };
    if options.sync {
        config.wal_sync = LogSync::Immediate;
    }
    let client = Box::pin(hiqlite::start_node(config)).await?;
    let router = Router::new().route("/execute", post(execute)).route("/query", post(query));
    let listener = TcpListener::bind(options.http).await?.tap_io(|stream| drop(stream.set_nodelay(true)));
    Ok(axum::serve(listener, router.route("/status", get(status)).with_state(client)).await?)
}

/// Takes one statement, for which `execute` is hiqlite's cheapest call.
async fn execute(State(client): State<Client>, Json([statement]): Json<[Statement; 1]>) -> Response {
    let params = statement.params.into_iter().map(Param::from).collect();
    let changes = client.execute(statement.sql, params).await.map_err(unavailable)?;
    Ok(Json(json!({ "results": [{ "changes": changes }] })))
}

/// Runs a linearizable query with one integer column, named `n`.
async fn query(State(client): State<Client>, Json(statement): Json<Statement>) -> Response {
    let params = statement.params.into_iter().map(Param::from).collect();
    let rows = client.query_consistent(statement.sql, params).await.map_err(unavailable)?;
    let rows: Result<Vec<[i64; 1]>, _> = rows.into_iter().map(|mut row| row.try_get("n").map(|n| [n])).collect();
    Ok(Json(json!({ "rows": rows.map_err(unavailable)? })))
}

async fn status(State(client): State<Client>) -> Response {
    client.is_healthy_db().await.map_err(unavailable)?;
    let metrics = client.metrics_db().await.map_err(unavailable)?;
    if metrics.membership_config.voter_ids().count() < 3 {
        return Err(unavailable("a node does not vote yet"));
    }
    let role = if metrics.state.is_leader() { "leader" } else { "follower" };
    Ok(Json(json!({ "healthy": true, "role": role, "applied": metrics.last_applied.map(|last| last.index) })))
}

fn unavailable(error: impl ToString) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}
