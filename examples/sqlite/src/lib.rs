//! A replicated SQLite database over HTTP. `adapter.rs` makes [`Database`] a state machine, and [`routes`] serves it.

mod adapter;
mod database;
mod digest;

mod http;
mod readers;
mod sandbox;
mod sql;

pub use database::{Database, Settings};
pub use http::routes;
pub use readers::Readers;
pub use sql::{Error, Outcome, Statement};
