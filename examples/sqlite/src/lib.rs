//! A replicated SQLite database over HTTP. `adapter.rs` makes [`Database`] a state machine, and [`sql_routes`] serves it.

mod adapter;
mod database;
mod digest;
mod foreign_keys;
mod http;
mod import;
mod limits;
mod live;
mod pages;
mod progress;
mod readers;
mod sandbox;
mod sql;
mod transaction;
mod verify;
mod wal;

pub use database::{Database, Settings};
pub use http::{Replica, sql_routes};
pub use import::import;
pub use readers::Readers;
pub use sql::{Error, Outcome, Statement};
