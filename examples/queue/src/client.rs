//! Exactly-once commands from any process, over HTTP.

use std::io::{Error, ErrorKind};

use bequest::{Bytes, durable::Durable, security::ClientCredentials, session::Producer};
use http_body_util::{BodyExt, Full};
use hyper::{Request, StatusCode, client::conn::http1};

use crate::queue::Queue;

/// Returns a client of the queue `name` on the nodes at these `HOST:PORT`.
pub fn connect(nodes: &[String], name: &str, credentials: ClientCredentials) -> Producer<Durable<Queue>> {
    let path = format!("/queues/{name}");
    Producer::new(nodes, move |node, request| post(credentials.clone(), node, path.clone(), request))
}

async fn post(credentials: ClientCredentials, node: String, path: String, body: Bytes) -> Result<Bytes, Error> {
    let token = format!("Bearer {}", credentials.current_token().unwrap_or_default());
    let request = Request::post(path).header("host", &node).header("authorization", token).body(Full::new(body));
    let request = request.map_err(|error| Error::new(ErrorKind::InvalidInput, error))?;
    let stream = credentials.connect(&node, b"http/1.1").await;
    let stream = stream.map_err(|error| Error::new(ErrorKind::ConnectionRefused, error))?;
    let (mut sender, connection) =
        http1::handshake(hyper_util::rt::TokioIo::new(stream)).await.map_err(Error::other)?;
    tokio::spawn(connection);
    let response = sender.send_request(request).await.map_err(Error::other)?;
    match response.status() {
        StatusCode::OK => Ok(response.collect().await.map_err(Error::other)?.to_bytes()),
        status if status.is_client_error() => Err(Error::new(ErrorKind::InvalidInput, status.to_string())),
        status => Err(Error::other(status.to_string())),
    }
}
