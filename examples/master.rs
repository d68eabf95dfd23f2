//! An active/standby master that keeps a replicated registry of its agents. See `agent.rs` for the other side.
//!
//! Create the group once with `bequest init --zk ZK --group masters --voters 1,2`.
use std::collections::BTreeSet;

use bequest::{Node, TypedClient, TypedStateMachine};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

type Error = Box<dyn std::error::Error + Send + Sync>;

const LINE_BYTES_MAX: u64 = 256;

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Registry(BTreeSet<String>);

impl TypedStateMachine for Registry {
    type Command = String;
    type Answer = ();
    type Query = ();
    type QueryAnswer = BTreeSet<String>;

    fn apply(&mut self, agent: String) {
        self.0.insert(agent);
    }

    fn query(&self, (): ()) -> BTreeSet<String> {
        self.0.clone()
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [zk, id, peer, listen, dir] = &arguments[..] else { return Err("usage: master ZK ID PEER LISTEN DIR".into()) };
    let listener = TcpListener::bind(listen).await?;
    let builder = Node::builder(id.parse()?).zookeeper(zk).listen(peer).data_dir(dir);
    // Agents learn this address from ZooKeeper.
    let node = builder.client_address(listener.local_addr()?.to_string()).open().await?;
    let registry = node.join_typed("masters", Registry::default()).await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        result = stand_by(listener, registry) => result?,
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(node.shutdown().await?)
}

/// Serves whenever this node leads. Returns an error if its replica stops.
async fn stand_by(listener: TcpListener, registry: TypedClient<Registry>) -> Result<(), Error> {
    loop {
        println!("standby");
        let leadership = registry.client().election().leadership().await?;
        tokio::select! {
            served = serve(&listener, &registry, leadership.token()) => served?,
            () = leadership.lost() => {}
        }
    }
}

/// Serves agents while this master is active. Dropping the future closes their connections.
async fn serve(listener: &TcpListener, registry: &TypedClient<Registry>, token: u64) -> Result<(), Error> {
    // The state has caught up before a leadership begins, so a local read is enough.
    println!("active token={token} agents={:?}", registry.read_at(0, ()).await?);
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                connections.spawn(register(accepted?.0, registry.clone(), token));
            }
            Some(finished) = connections.join_next() => {
                if let Err(error) = finished? {
                    eprintln!("registration failed: {error}");
                }
            }
        }
    }
}

/// Reads an agent's name, and replies with the fencing token once the name is durable.
async fn register(mut stream: TcpStream, registry: TypedClient<Registry>, token: u64) -> Result<(), Error> {
    let mut line = String::new();
    BufReader::new((&mut stream).take(LINE_BYTES_MAX)).read_line(&mut line).await?;
    let name = line.strip_suffix('\n').ok_or("the agent's name is incomplete or too long")?;
    registry.propose(name.to_owned()).await?;
    Ok(stream.write_u64(token).await?)
}
