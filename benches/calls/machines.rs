//! A typed and a durable state machine. Each keeps one record for every number that is written.

#[path = "../../examples/append_log/store.rs"]
mod store;

use std::collections::BTreeMap;

use bequest::durable::{self, Durable};
use bequest::session::Messages;
use bequest::{Node, Typed, TypedClient, TypedStateMachine};
use serde::{Deserialize, Serialize};

use self::store::Append;
pub(crate) use self::store::Log;

const RECORD_BYTES: usize = 100;

pub(crate) trait Machine {
    const KIND: &str;
    type Messages: Messages<Query = usize>;

    fn write(number: usize) -> <Self::Messages as Messages>::Command;

    async fn open(node: &Node, name: &str) -> TypedClient<Self::Messages>;

    /// Joins a group, and waits until the replica has caught up.
    async fn join(node: &Node, name: &str) -> TypedClient<Self::Messages> {
        let client = Box::pin(Self::open(node, name)).await;
        client.barrier().await.unwrap();
        client
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Table(BTreeMap<usize, String>);

impl TypedStateMachine for Table {
    type Command = (usize, String);
    type Answer = bool;
    type Query = usize;
    type QueryAnswer = Option<String>;

    fn apply(&mut self, (number, record): Self::Command) -> bool {
        self.0.insert(number, record).is_none()
    }

    fn query(&self, number: usize) -> Option<String> {
        self.0.get(&number).cloned()
    }
}

impl Machine for Table {
    const KIND: &str = "typed";
    type Messages = Self;

    fn write(number: usize) -> (usize, String) {
        (number, "x".repeat(RECORD_BYTES))
    }

    async fn open(node: &Node, name: &str) -> TypedClient<Self> {
        let group = node.join_api(name, "calls", |_| Ok(Typed::new(Self::default()))).await.unwrap();
        TypedClient::new(group.client()).await.unwrap()
    }
}

impl Machine for Log {
    const KIND: &str = "durable";
    type Messages = Durable<Self>;

    fn write(number: usize) -> Append {
        Append { producer: number.to_string(), sequence: 0, record: vec![b'x'; RECORD_BYTES].into() }
    }

    async fn open(node: &Node, name: &str) -> TypedClient<Durable<Self>> {
        durable::join(node, name, "calls", |context| Self::open(&context.dir().join("log"))).await.unwrap()
    }
}
