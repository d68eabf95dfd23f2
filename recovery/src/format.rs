//! The stored format: znode names and contents. Every later release must be able to read it.

pub mod api;
pub mod catalog;
pub(crate) mod compression;
pub mod entry;
pub mod epoch;
pub(crate) mod kind;
pub mod level;
pub mod notes;
pub mod pack;
pub mod path;
pub mod record;
pub mod replay;
pub mod replicas;
pub mod segment;
