//! A replicated SQLite database over HTTP.

fn main() {}
