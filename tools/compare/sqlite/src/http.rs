//! The client that both systems get.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use axum::body::{Body, Bytes, to_bytes};
use axum::http::Request;
use axum::http::header::CONTENT_TYPE;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};

pub const TIMEOUT: Duration = Duration::from_secs(30);

/// One node's routes, over kept-alive HTTP/1.1 connections.
#[derive(Clone)]
pub struct Endpoint {
    client: Client<HttpConnector, Body>,
    address: SocketAddr,
}

impl Endpoint {
    pub fn new(address: SocketAddr) -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        Self { client: Client::builder(TokioExecutor::new()).build(connector), address }
    }

    pub async fn execute(&self, sql: &str, params: Value) -> Result<()> {
        self.send("POST", "/execute", json!([{ "sql": sql, "params": params }]).to_string()).await.map(drop)
    }

    /// Runs a query whose result is one integer, named `n`.
    pub async fn query(&self, sql: &str, param: u64) -> Result<u64> {
        let body = self.send("POST", "/query", json!({ "sql": sql, "params": [param] }).to_string()).await?;
        let answer: Value = serde_json::from_slice(&body)?;
        answer["rows"][0][0].as_u64().with_context(|| format!("no integer in the answer {answer}"))
    }

    pub async fn status(&self) -> Result<Value> {
        Ok(serde_json::from_slice(&self.send("GET", "/status?group=sql", String::new()).await?)?)
    }

    async fn send(&self, method: &str, path: &str, body: String) -> Result<Bytes> {
        let request = Request::builder().method(method).uri(format!("http://{}{path}", self.address));
        let request = request.header(CONTENT_TYPE, "application/json").body(body.into())?;
        let exchange = async {
            let (head, body) = self.client.request(request).await?.into_parts();
            let body = to_bytes(Body::new(body), 1 << 20).await?;
            ensure!(head.status.is_success(), "{}: {}", head.status, String::from_utf8_lossy(&body));
            Ok(body)
        };
        let answer = tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        answer.with_context(|| format!("{method} {}{path}", self.address))
    }
}
