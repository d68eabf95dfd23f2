//! A seat reservation service. `docs/tutorial.md` explains it and runs it on two nodes.
use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::{Router, routing::get};
use bequest::{Node, TypedClient, TypedStateMachine, http::HttpError};
use tokio::signal::unix::{SignalKind, signal};

/// The holder of each reserved seat.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Seats(BTreeMap<String, String>);

#[derive(serde::Serialize, serde::Deserialize)]
struct Reserve {
    seat: String,
    guest: String,
}

impl TypedStateMachine for Seats {
    type Command = Reserve;
    type Answer = String;
    type Query = String;
    type QueryAnswer = Option<String>;

    /// Gives the seat to the first guest who asks, and returns its holder.
    fn apply(&mut self, Reserve { seat, guest }: Reserve) -> String {
        self.0.entry(seat).or_insert(guest).clone()
    }

    fn query(&self, seat: String) -> Option<String> {
        self.0.get(&seat).cloned()
    }
}

type Reply = Result<String, HttpError>;

async fn reserve(State(seats): State<TypedClient<Seats>>, Path(seat): Path<String>, guest: String) -> Reply {
    let holder = seats.propose(Reserve { seat, guest }).await?.answer;
    Ok(format!("reserved for {holder}\n"))
}

async fn look_up(State(seats): State<TypedClient<Seats>>, Path(seat): Path<String>) -> Reply {
    let holder = seats.read(seat).await?;
    Ok(holder.map_or("free\n".to_owned(), |holder| format!("reserved for {holder}\n")))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [zk, id, http] = &arguments[..] else { return Err("usage: tutorial ZK ID HTTP".into()) };

    let node = Node::builder(id.parse()?).zookeeper(zk).listen("127.0.0.1:0").data_dir(format!("node-{id}"));
    let node = node.open().await?;
    let seats = node.join_typed("seats", Seats::default()).await?;

    let routes = Router::new().route("/{seat}", get(look_up).put(reserve)).with_state(seats.clone());
    let listener = tokio::net::TcpListener::bind(http).await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        () = bequest::http::serve(listener, routes) => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        Some(cause) = seats.client().ended() => return Err(cause.into()),
    }
    Ok(node.shutdown().await?)
}
