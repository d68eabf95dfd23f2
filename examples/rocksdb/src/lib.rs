//! A replicated RocksDB database over HTTP. Start reading at `adapter.rs`, which makes [`Store`] a state machine.

mod adapter;
mod command;
mod http;
mod reads;
mod verify;

pub use adapter::{Database, Store};
pub use command::{Answer, Command, Rejection};
pub use http::routes;
pub use reads::Replica;
