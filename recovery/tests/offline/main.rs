//! Formats, and protocols on the in-memory ZooKeeper model. These tests need no server.

mod admin;
mod formats;
mod location;
mod wal;
