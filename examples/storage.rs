//! A store of append-only objects. On any node, `POST /NAME` appends and `GET /NAME` reads.
//!
//! Create the group once with `bequest init --zk ZK --group objects --voters 1,2`. To make retries safe, open a session
//! with `POST /`, and add `?session=ID&sequence=N` to each append. `docs/guides/embedding.md` has a client.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::routing::{get, post};
use axum::{Router, body::Bytes, http::StatusCode};
use bequest::limits::LARGE_PROPOSAL_BYTES_MAX;
use bequest::session::SessionRequest;
use bequest::{Node, TypedClient, TypedStateMachine, http::HttpError};
use serde_bytes::ByteBuf;
use tokio::signal::unix::{SignalKind, signal};

/// The default state limit of a group. It must be the same on every node.
const STATE_BYTES_MAX: usize = 512 << 20;

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
#[serde(transparent)]
struct Objects {
    by_name: BTreeMap<String, ByteBuf>,
    /// The size of all names and data. It is counted again after a restore.
    #[serde(skip)]
    bytes: Option<usize>,
}

impl TypedStateMachine for Objects {
    type Command = (String, ByteBuf);
    /// Why the append was rejected, if it was.
    type Answer = Option<String>;
    type Query = String;
    type QueryAnswer = Option<ByteBuf>;

    fn apply(&mut self, (name, data): Self::Command) -> Option<String> {
        let count = || self.by_name.iter().map(|(name, data)| name.len() + data.len()).sum();
        let bytes = self.bytes.get_or_insert_with(count);
        let growth = data.len() + if self.by_name.contains_key(&name) { 0 } else { name.len() };
        if *bytes + growth > STATE_BYTES_MAX {
            return Some(format!("the store is full: bytes={bytes} limit={STATE_BYTES_MAX}"));
        }
        *bytes += growth;
        self.by_name.entry(name).or_default().extend_from_slice(&data);
        None
    }

    fn query(&self, name: String) -> Option<ByteBuf> {
        self.by_name.get(&name).cloned()
    }
}

type Handle = State<TypedClient<Objects>>;
type Reply<T> = Result<T, HttpError>;

#[derive(serde::Deserialize)]
struct Numbers {
    session: Option<u64>,
    sequence: Option<u64>,
}

async fn open_session(objects: Handle) -> Reply<String> {
    Ok(objects.open_session().await?.id().to_string())
}

async fn append(objects: Handle, name: Path<String>, numbers: Query<Numbers>, data: Bytes) -> Reply<String> {
    let command = (name.0, ByteBuf::from(data));
    let written = match (numbers.session, numbers.sequence) {
        (Some(session), Some(sequence)) => {
            objects.propose_in_session(SessionRequest { session, sequence, lowest_open: sequence }, command).await?
        }
        (None, None) => objects.propose(command).await?,
        _ => return Err(HttpError::new(StatusCode::BAD_REQUEST, "give both session and sequence")),
    };
    let full = |cause| Err(HttpError::new(StatusCode::INSUFFICIENT_STORAGE, cause));
    written.answer.map_or(Ok(written.index.to_string()), full)
}

async fn read(objects: Handle, Path(name): Path<String>) -> Reply<Vec<u8>> {
    objects.read(name).await?.map(ByteBuf::into_vec).ok_or(HttpError::new(StatusCode::NOT_FOUND, "no such object"))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [zk, id, peer, http, dir] = &arguments[..] else { return Err("usage: storage ZK ID PEER HTTP DIR".into()) };

    let listener = tokio::net::TcpListener::bind(http).await?;
    let builder = Node::builder(id.parse()?).zookeeper(zk).listen(peer).data_dir(dir);
    let node = builder.fast_failover(Duration::from_millis(60)).open().await?;
    let objects = node.join_typed("objects", Objects::default()).await?;
    println!("listening on {}", listener.local_addr()?);

    let routes = Router::new().route("/", post(open_session)).route("/{name}", get(read).post(append));
    let routes = routes.layer(DefaultBodyLimit::max(LARGE_PROPOSAL_BYTES_MAX)).with_state(objects.clone());
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        () = bequest::http::serve(listener, routes) => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        Some(cause) = objects.client().ended() => return Err(cause.into()),
    }
    Ok(node.shutdown().await?)
}
