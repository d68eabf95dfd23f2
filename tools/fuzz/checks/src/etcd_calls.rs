//! Calls to the etcd server, in gRPC and in JSON, as far as they are judged without a log or a store.

use std::future::{Future, ready};
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use bequest_etcd::proto::{Member, path};
use bequest_etcd::store::{Reader, Store};
use bequest_etcd::{Backend, BackendError, BackendStatus, Server, ServerConfig};
use bytes::Bytes;
use tower::ServiceExt;

use crate::source::Source;

const PATHS: [&str; 8] = [
    path::TXN,
    path::PUT,
    path::RANGE,
    path::WATCH,
    path::LEASE_KEEP_ALIVE,
    path::LEASE_GRANT,
    path::ALARM,
    path::RESIGN,
];

/// The reader of a closed store, since opening RocksDB for each input would take most of the time.
static READER: LazyLock<Reader> = LazyLock::new(|| {
    let directory = tempfile::tempdir().expect("a directory");
    Store::open(directory.path(), 1 << 20).expect("a store").reader()
});

type Call<T> = Pin<Box<dyn Future<Output = Result<T, BackendError>> + Send>>;

struct Leaderless;

impl Backend for Leaderless {
    fn propose(&self, _: Bytes) -> Call<Bytes> {
        Box::pin(ready(Err(BackendError::NoLeader)))
    }

    fn barrier(&self) -> Call<()> {
        Box::pin(ready(Err(BackendError::NoLeader)))
    }

    fn status(&self) -> BackendStatus {
        BackendStatus::default()
    }

    fn members(&self) -> Call<Vec<Member>> {
        Box::pin(ready(Err(BackendError::NoLeader)))
    }

    fn transfer_leadership(&self, _: u64) -> Call<()> {
        Box::pin(ready(Err(BackendError::NoLeader)))
    }
}

/// Whether the call was valid: then it fails only because there is no leader.
pub fn etcd_calls(data: &[u8]) -> bool {
    let mut source = Source::new(data);
    let path = PATHS[usize::from(source.pick(PATHS.len() as u8))];
    let (kind, body) = match (source.pick(3), source.rest()) {
        (0, text) => ("application/json", text.to_vec()),
        (1, message) => ("application/grpc", [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat()),
        (_, frames) => ("application/grpc", frames.to_vec()),
    };
    // The end of the body doubles as the timeout, if it is valid in a header.
    let timeout = body[body.len() - body.len() % 11..].try_into().ok();
    let request = Request::post(path).header("content-type", kind);
    let mut request = request.body(Body::from(body)).expect("a request");
    timeout.map(|timeout| request.headers_mut().insert("grpc-timeout", timeout));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(async {
        // A server that has never reached a leader makes each call wait for this long.
        let config = ServerConfig::default().request_timeout(Duration::from_millis(1));
        let server = Server::new(Arc::new(Leaderless), READER.clone(), config);
        let call = async {
            let (response, body) = server.router().oneshot(request).await.expect("the router answers").into_parts();
            axum::body::to_bytes(body, usize::MAX).await.expect("the body is complete");
            response
        };
        // A watch stream without a valid request stays open.
        let Ok(response) = tokio::time::timeout(Duration::from_millis(50), call).await else { return false };
        let code = response.headers.get("grpc-status");
        assert!(code.is_none_or(|code| code != "13"), "{response:?}");
        response.status == StatusCode::SERVICE_UNAVAILABLE || code.is_some_and(|code| code == "14")
    })
}

/// Valid calls in each protocol, and invalid ones.
pub fn etcd_call_seeds() -> Vec<Vec<u8>> {
    let seeds: [(u8, u8, &[u8]); 8] = [
        (0, 0, br#"{"compare":[{"key":"YQ==","target":"MOD","modRevision":1}],"success":[{"request_txn":{}}]}"#),
        (0, 1, b"\x0a\x05\x1a\x01a\x10\x02\x12\x09\x22\x07\x12\x05\x12\x03\x0a\x01a"),
        (1, 0, br#"{"key":"YQ","value":"-_8=","lease":"7","other":["\"}"]}"#),
        (1, 0, br#"{"key":7}"#),
        (2, 2, b"\0\0\0\0\x03\x0a\x01a"),
        (3, 0, br#"{"create_request":{"key":"YQ==","filters":["NOPUT",1]}} {"progress_request":{}}"#),
        (4, 2, b"\0\0\0\0\x02\x08\x01\0\0\0\0\x02\x08"),
        (5, 1, b"\x08\xff"),
    ];
    seeds.iter().map(|(path, protocol, body)| [&[*path, *protocol], *body].concat()).collect()
}
