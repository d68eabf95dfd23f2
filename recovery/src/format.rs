//! The stored format: znode names and contents. Every later release must be able to read it.

pub mod access;
pub mod catalog;
pub mod claims;
pub mod compression;
pub mod configuration;
pub mod entry;
pub mod epoch;
pub mod history;
mod holds;
pub mod kind;
pub mod notes;
pub mod pack;
pub mod path;
pub mod priority;
pub mod record;
mod registration;
pub mod replay;
pub mod replicas;
pub mod segment;
