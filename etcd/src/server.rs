//! etcd's API over gRPC and the JSON gateway, as an axum router.
//!
//! `call` decodes a request with `wire` and passes it to the module of its service. The services reach the log and
//! the store through `replica`.

mod answer;
mod auth;
mod budget;
mod call;
mod caller;
mod cluster;
mod config;
mod election;
mod errors;
mod health;
mod hub;
mod kv;
mod lane;
mod lease;
mod lock;
mod maintenance;
mod memory;
mod owners;
mod queue;
mod read;
mod replica;
mod rounds;
mod stats;
mod watch;
mod wire;

use std::fmt;
use std::future::Future;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::{get, post};
use http::HeaderMap;
use http::header::CONTENT_TYPE;

pub use self::caller::Access;
pub use self::config::ServerConfig;
pub use self::memory::Connection;
use self::replica::Replica;
pub use self::stats::ServerStats;
use self::wire::Wire;
use crate::Backend;
use crate::store::Reader;

/// The gRPC services and the gateway's prefixes. Calls under them that are not supported answer Unimplemented.
const PREFIXES: [&str; 11] = [
    "etcdserverpb.KV",
    "etcdserverpb.Watch",
    "etcdserverpb.Lease",
    "etcdserverpb.Cluster",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Auth",
    "v3lockpb.Lock",
    "v3electionpb.Election",
    "grpc.health.v1.Health",
    "v3",
    "v3beta",
];

/// Serves etcd's API from one node's replica of the store. Clones share the server.
#[derive(Clone)]
pub struct Server {
    replica: Arc<Replica>,
}

impl Server {
    /// Starts the server's background work, which ends when the server and its routers are dropped.
    ///
    /// `reader` must read the store to which `backend` applies commands.
    ///
    /// # Panics
    /// Outside a Tokio runtime, or if the operating system cannot create a thread.
    #[doc(hidden)]
    pub fn new(backend: Arc<dyn Backend>, reader: Reader, config: ServerConfig) -> Self {
        Self { replica: Arc::new(Replica::start(backend, reader, config)) }
    }

    /// The routes of gRPC, the JSON gateway and `/version`, without a fallback.
    ///
    /// gRPC needs a listener that speaks HTTP/2. Every watch stream occupies one HTTP/2 stream, so the listener
    /// should allow thousands on a connection. It should also give each request its [`Connection`].
    pub fn router(&self) -> Router {
        let version = format!(r#"{{"etcdserver":"{}","etcdcluster":"3.5.0"}}"#, cluster::VERSION);
        let router = Router::new().route("/version", get(([(CONTENT_TYPE, "application/json")], version)));
        let serve = |State(replica), request: Request| call::serve(replica, request);
        let router =
            PREFIXES.iter().fold(router, |router, name| router.route(&format!("/{name}/{{*call}}"), post(serve)));
        router.with_state(self.replica.clone())
    }

    /// Completes when this node has caught up with a leader for the first time, or the server shuts down.
    ///
    /// Calls wait until then. A listener that also delays its HTTP/2 handshake keeps gRPC clients on the other nodes.
    pub fn ready(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.replica.health.startup()
    }

    /// Whether the store refuses reads and writes, as it does under a `CORRUPT` alarm.
    #[doc(hidden)]
    pub fn is_store_unusable(&self) -> bool {
        self.replica.health.is_store_unusable()
    }

    /// Ends all current and later streams and waits for locks with Unavailable, so that clients move to another node.
    ///
    /// The health service reports `NOT_SERVING`. Other calls work for as long as the backend does, which lets the
    /// listener drain its connections.
    pub fn shutdown(&self) {
        if self.replica.reader.trimmed() > 0 {
            self.replica.watches.remind_all();
        }
        self.replica.health.stop();
    }

    /// The current counters. Reading them does not block.
    pub fn stats(&self) -> ServerStats {
        self.replica.counters.read(&self.replica.reader)
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("config", &self.replica.config).finish_non_exhaustive()
    }
}

/// The response that refuses a missing or wrong token, in the protocol of the request with these headers.
pub fn unauthenticated(headers: &HeaderMap) -> Response {
    Wire::of(headers).failure(&errors::invalid_token())
}

/// Whether `path` is that of a call that [`Server::router`] serves or refuses according to the caller's
/// [`Access`].
pub fn is_call(path: &str) -> bool {
    let first = path.strip_prefix('/').and_then(|path| path.split_once('/'));
    first.is_some_and(|(prefix, _)| PREFIXES.contains(&prefix)) && call::method(path).is_some()
}

/// Whether `path` is that of the Authenticate call, which clients make before they have a token.
pub fn is_login(path: &str) -> bool {
    call::method(path) == Some(crate::proto::path::AUTHENTICATE)
}
