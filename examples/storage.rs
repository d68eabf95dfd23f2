//! A durable store of append-only objects. On any node, `POST /NAME` appends and `GET /NAME` reads.
//! Create the group once with `bequest init --zk ZK --group objects --voters 1,2`.
use axum::extract::{Path, State};
use axum::{body::Bytes, http::StatusCode, routing::get, Router};
use bequest::{Node, ProposeError, TypedClient, TypedError, TypedStateMachine};

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Objects(std::collections::BTreeMap<String, Vec<u8>>);

impl TypedStateMachine for Objects {
    type Command = (String, Vec<u8>);
    type Answer = ();
    type Query = String;
    type QueryAnswer = Option<Vec<u8>>;
    fn apply(&mut self, (name, data): Self::Command) {
        self.0.entry(name).or_default().extend(data);
    }
    fn query(&self, name: String) -> Option<Vec<u8>> {
        self.0.get(&name).cloned()
    }
}

type Handle = State<TypedClient<Objects>>;
type Failure = (StatusCode, String);

async fn append(objects: Handle, Path(name): Path<String>, data: Bytes) -> Result<String, Failure> {
    Ok(objects.propose((name, data.into())).await.map_err(failure)?.index.to_string())
}

async fn read(objects: Handle, Path(name): Path<String>) -> Result<Vec<u8>, Failure> {
    objects.read(name).await.map_err(failure)?.ok_or((StatusCode::NOT_FOUND, "no such object".into()))
}

fn failure(error: TypedError) -> Failure {
    let status = match error {
        TypedError::Propose(ProposeError::Unknown) => StatusCode::GATEWAY_TIMEOUT, // It may still take effect.
        TypedError::Propose(ProposeError::ProposalTooLarge { .. }) => StatusCode::PAYLOAD_TOO_LARGE,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, error.to_string())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [zk, id, peer, http, dir] = &arguments[..] else { return Err("usage: storage ZK ID PEER HTTP DIR".into()) };
    let listener = tokio::net::TcpListener::bind(http).await?;
    let node = Node::builder(id.parse()?).zookeeper(zk).listen(peer).data_dir(dir).open().await?;
    let objects = node.join_typed("objects", Objects::default()).await?;
    println!("listening on {}", listener.local_addr()?);
    let routes = Router::new().route("/{name}", get(read).post(append)).with_state(objects.clone());
    tokio::select! {
        served = axum::serve(listener, routes) => Ok(served?),
        Some(cause) = objects.client().ended() => Err(cause.into()),
    }
}
